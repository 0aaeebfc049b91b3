//! HTTP/2 over one bidirectional QUIC stream, either end: gRPC for tonic without tonic's transport.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::Limited;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use muster_types::error::chain;
use tokio::io::{AsyncRead, AsyncWrite, Join};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tower::Service as _;
use tower::util::BoxCloneSyncService;

use super::deadline::RpcDeadline;
use crate::cooperative::CooperativeStream;
use crate::endpoint::close::DisconnectReason;

/// Sending half of a client connection: cheap to clone, one per lane.
pub(crate) type Http2Sender = hyper::client::conn::http2::SendRequest<Body>;

/// Returns one stream in the form that HTTP/2 needs.
fn stream<W: AsyncWrite + Unpin, R: AsyncRead + Unpin>(
    (send, receive): (W, R),
    limits: Http2Limits,
) -> TokioIo<CooperativeStream<Join<R, W>>> {
    TokioIo::new(CooperativeStream::new(tokio::io::join(receive, send), limits.quantum))
}

/// Runs the background tasks of HTTP/2 and ends them with the connection.
#[derive(Debug, Clone)]
pub(crate) struct Http2Executor {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Http2Executor {
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { tracker: TaskTracker::new(), stop }
    }
}

impl<F> hyper::rt::Executor<F> for Http2Executor
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, task: F) {
        // The handle is not needed: the token ends the task.
        drop(self.tracker.spawn(self.stop.clone().run_until_cancelled_owned(task)));
    }
}

/// Limits that HTTP/2 grants the peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Http2Limits {
    /// Concurrent calls on one stream.
    calls: u32,
    /// Bytes of one call that may wait unread.
    window: u32,
    /// Bytes of all calls of a stream that may wait unread.
    total_window: u32,
    /// Bytes of a reply that may wait unsent.
    unsent: usize,
    /// Bytes that are parsed before other tasks run. Strangers may have hundreds of streams.
    quantum: u64,
}

impl Http2Limits {
    pub(crate) const HELLO: Self =
        Self { calls: 4, window: 64 << 10, total_window: 64 << 10, unsent: 64 << 10, quantum: 256 };
    pub(crate) const NODE: Self = Self {
        calls: 128,
        window: 1 << 20,
        total_window: 1 << 20,
        unsent: 1 << 20,
        quantum: 16 << 10,
    };
    /// For replies that are read as slowly as an operator reads: 32 of them may stand still, and the
    /// next call still gets its reply.
    pub(crate) const OPERATORS: Self =
        Self { window: 128 << 10, total_window: 4 << 20, ..Self::NODE };
}

/// Maximum header size of one call, in bytes: gRPC needs a few hundred.
const MAX_HEADERS: u32 = 8 << 10;

/// Time to read a reply that has arrived before its connection ended.
const LAST_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Authorises a call before its body is read.
pub(crate) trait AuthorizeCall: Clone + Send + Sync + 'static {
    /// Returns the call with its extensions filled in, or the error that rejects it.
    fn authorize<B>(&self, request: http::Request<B>) -> Result<http::Request<B>, Box<Status>>;

    /// Returns the maximum request size in bytes, if it is lower than the service's own limit.
    fn max_request(&self) -> Option<usize> {
        None
    }
}

/// Serves one stream until the peer closes it or the connection is lost.
pub(crate) async fn serve<A: AuthorizeCall>(
    halves: (impl AsyncWrite + Unpin, impl AsyncRead + Unpin),
    service: GuardedService<A>,
    limits: Http2Limits,
    tasks: Http2Executor,
) -> Result<(), hyper::Error> {
    hyper::server::conn::http2::Builder::new(tasks)
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.calls)
        .initial_stream_window_size(limits.window)
        .initial_connection_window_size(limits.total_window)
        .max_send_buf_size(limits.unsent)
        .max_header_list_size(MAX_HEADERS)
        .max_frame_size(16 << 10)
        .serve_connection(stream(halves, limits), service)
        .await
}

/// Opens the client end. The connection runs in `tasks` and ends when the last sender is dropped.
pub(crate) async fn connect(
    halves: (quinn::SendStream, quinn::RecvStream),
    limits: Http2Limits,
    tasks: Http2Executor,
) -> hyper::Result<Http2Sender> {
    let (sender, connection) = hyper::client::conn::http2::Builder::new(tasks.clone())
        .timer(TokioTimer::new())
        .initial_stream_window_size(limits.window)
        .initial_connection_window_size(limits.total_window)
        .max_send_buf_size(limits.unsent)
        .max_header_list_size(MAX_HEADERS)
        .max_frame_size(16 << 10)
        .handshake(stream(halves, limits))
        .await?;
    hyper::rt::Executor::execute(&tasks, connection);
    Ok(sender)
}

/// Handler of an ALPN's calls: a generated gRPC server.
pub type GrpcHandler = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

/// Wraps a generated gRPC server, with its message limits set, for [`crate::endpoint::EndpointTask::run`].
pub fn service<S>(server: S) -> GrpcHandler
where
    S: tower::Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    BoxCloneSyncService::new(server)
}

/// Service of an ALPN behind the authorisation of each call.
#[derive(Debug, Clone)]
pub(crate) struct GuardedService<A> {
    pub(crate) service: GrpcHandler,
    pub(crate) guard: A,
    /// Maximum time of one call until its reply begins.
    pub(crate) timeout: Option<Duration>,
}

type ResponseFuture<E> = Pin<Box<dyn Future<Output = Result<http::Response<Body>, E>> + Send>>;

impl<A: AuthorizeCall> hyper::service::Service<http::Request<Incoming>> for GuardedService<A> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture<Infallible>;

    fn call(&self, request: http::Request<Incoming>) -> Self::Future {
        let request = match self.guard.authorize(request) {
            Ok(request) => request,
            Err(status) => return Box::pin(std::future::ready(Ok(status.into_http()))),
        };
        let max_request = self.guard.max_request();
        let request = request.map(|body| match max_request {
            Some(max) => Body::new(Limited::new(body, max)),
            None => Body::new(body),
        });
        let answer = self.service.clone().call(request);
        let Some(timeout) = self.timeout else { return Box::pin(answer) };
        Box::pin(async move {
            tokio::time::timeout(timeout, answer)
                .await
                .unwrap_or_else(|_| Ok(Status::deadline_exceeded("").into_http()))
        })
    }
}

/// Session as a tower service, for generated clients. Its errors are statuses; a lost session is
/// UNAVAILABLE.
#[derive(Debug, Clone)]
pub struct StreamChannel {
    pub(crate) sender: Http2Sender,
    pub(crate) connection: quinn::Connection,
}

impl StreamChannel {
    /// Sends a call without a deadline.
    pub(crate) async fn send(
        mut self,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Incoming>, Status> {
        make_absolute(&mut request);
        // hyper never answers a request that is queued in the instant in which its connection ends
        // (https://github.com/hyperium/hyper/issues/4122).
        let closed = async {
            let reason = self.connection.closed().await;
            tokio::time::sleep(LAST_REPLY_TIMEOUT).await;
            DisconnectReason::of(&reason).status(self.connection.remote_address())
        };
        tokio::select! {
            biased;
            reply = self.sender.send_request(request) => reply.map_err(|e| Self::failed(&self.connection, &e)),
            status = closed => Err(status),
        }
    }

    /// Returns the reason for which the connection ended, as a status.
    fn failed(connection: &quinn::Connection, error: &hyper::Error) -> Status {
        connection
            .close_reason()
            .map_or_else(
                || DisconnectReason::new(chain(error)),
                |reason| DisconnectReason::of(&reason),
            )
            .status(connection.remote_address())
    }
}

/// Sets the scheme and authority that HTTP/2 requires.
fn make_absolute(request: &mut http::Request<Body>) {
    let mut parts = http::uri::Parts::default();
    parts.scheme = Some(http::uri::Scheme::HTTPS);
    parts.authority = Some(http::uri::Authority::from_static("muster.internal"));
    parts.path_and_query = request.uri().path_and_query().cloned();
    if let Ok(uri) = http::Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
}

impl tower::Service<http::Request<Body>> for StreamChannel {
    type Response = http::Response<Incoming>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        // A lost connection shows in the call, which can report why.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let deadline = RpcDeadline::of(request.headers());
        let remote = self.connection.remote_address();
        Box::pin(deadline.enforce(remote, self.clone().send(request)))
    }
}

#[cfg(test)]
mod tests {
    use muster_pki::identity::IdentityKey;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[derive(Clone)]
    struct AllowAll;

    impl AuthorizeCall for AllowAll {
        fn authorize<B>(&self, request: http::Request<B>) -> Result<http::Request<B>, Box<Status>> {
            Ok(request)
        }
    }

    /// The bug: such floods of strangers held both threads of a leader until it was deposed.
    #[tokio::test]
    async fn other_tasks_run_during_a_flood_of_pings() {
        const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0muster!!";
        let (mut stranger, node) = tokio::io::duplex(1 << 20);
        stranger.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        let mut flood = PING.repeat(5_000);
        stranger.write_all(&flood).await.unwrap();
        let empty = tower::service_fn(|_| async { Ok(http::Response::new(Body::empty())) });
        let service = GuardedService { service: service(empty), guard: AllowAll, timeout: None };
        let (receive, send) = tokio::io::split(node);
        let tasks = Http2Executor::new(CancellationToken::new());
        let mut served = Box::pin(serve((send, receive), service, Http2Limits::HELLO, tasks));
        let mut polls = 0;
        let counted = std::future::poll_fn(|context| {
            polls += 1;
            served.as_mut().poll(context)
        });
        // The answers are as long as the pings.
        tokio::select! {
            biased;
            answers = stranger.read_exact(&mut flood) => answers.unwrap(),
            ended = counted => panic!("the server ended: {ended:?}"),
        };
        assert!(polls > 250, "5,000 pings were answered in {polls} polls");
    }

    #[tokio::test]
    async fn a_call_that_hyper_never_answers_ends_with_its_connection() {
        let node = muster_kit::TestNode::start("127.0.0.1:0");
        let (quic, config) =
            muster_kit::raw_client::raw_client(b"muster-hello/1", Some(&IdentityKey::generate()));
        let connection =
            quic.connect_with(config, node.address, "muster.internal").unwrap().await.unwrap();
        let io = stream(connection.open_bi().await.unwrap(), Http2Limits::HELLO);
        let tasks = Http2Executor::new(CancellationToken::new());
        let opened = hyper::client::conn::http2::handshake(tasks, io);
        let (sender, _never_polled) = opened.await.unwrap();
        connection.close(0u32.into(), b"");
        let call = StreamChannel { sender, connection }.send(http::Request::new(Body::empty()));
        let ended =
            tokio::time::timeout(Duration::from_secs(30), call).await.expect("the call hangs");
        assert_eq!(ended.unwrap_err().code(), tonic::Code::Unavailable);
    }
}
