//! One request on a connection of its own. It may take any time while bytes move. Progress is measured at the socket,
//! which reqwest does not give away: its buffers hold megabytes, and so hide both a slow line and a dead one.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, future, io};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{TryFutureExt as _, stream};
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use object_store::client::{HttpError, HttpErrorKind, HttpResponse, HttpResponseBody};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::io::{InspectReader, InspectWriter};
use tower::Service as _;

use super::error::RequestFailure;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// Bytes that the kernel takes beyond those that it has sent.
const UNSENT: u32 = 32 << 10;

/// Most time that a slow request gets beyond the patience.
const MAX_CREDIT: Duration = Duration::from_mins(10);

type BoxError = Box<dyn Error + Send + Sync>;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Opens connections, through the proxies of the environment.
pub(super) struct Connector {
    tls: TlsConnector,
    proxies: Matcher,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    pub(super) fn new(tls: ClientConfig) -> Self {
        Self { tls: Arc::new(tls).into(), proxies: Matcher::from_env() }
    }

    /// Fails once nothing has moved for the time `patience`. So does the body of the answer.
    pub(super) async fn send(
        &self,
        request: Request<Bytes>,
        patience: Duration,
    ) -> Result<HttpResponse, RequestFailure> {
        let proxy = self.proxies.intercept(request.uri());
        let name = |uri: &Uri| uri.authority().map_or_default(ToString::to_string);
        let through =
            proxy.as_ref().map_or_default(|it| format!(" by the proxy {}", name(it.uri())));
        let (host, begun) = (name(request.uri()) + &through, Instant::now());
        let (moved, mut driver) = (Arc::new(Notify::new()), JoinSet::new());
        let response = {
            let mut answered = pin!(self.exchange(request, proxy, &moved, &mut driver));
            loop {
                // The buffers of the other side are not visible. The slower it reads, the longer they last.
                let limit = patience + begun.elapsed().min(MAX_CREDIT);
                tokio::select! {
                    biased;
                    response = &mut answered => break response,
                    waited = timeout(limit, moved.notified()) => {
                        waited.map_err(|_| RequestFailure::Stalled(limit.as_secs()))?;
                    }
                }
            }
        };
        let response = response.map_err(|error| RequestFailure::of_connection(&host, &*error))?;
        Ok(response.map(|body| watched(body, driver, host, patience)))
    }

    async fn exchange(
        &self,
        mut request: Request<Bytes>,
        proxy: Option<Intercept>,
        moved: &Arc<Notify>,
        driver: &mut JoinSet<hyper::Result<()>>,
    ) -> Result<Response<Incoming>, BoxError> {
        let uri = request.uri().clone();
        let mut stream = self.dial(proxy.as_ref().map_or(&uri, Intercept::uri), moved).await?;
        request.headers_mut().insert(HOST, uri.authority().ok_or("no host")?.as_str().parse()?);
        match proxy {
            Some(proxy) if !is_https(&uri) => {
                let login = proxy.basic_auth().map(|login| (PROXY_AUTHORIZATION, login.clone()));
                request.headers_mut().extend(login);
            }
            proxy => {
                if let Some(proxy) = proxy {
                    stream = self.secure(&uri, tunnel(stream, &proxy, uri.clone()).await?).await?;
                }
                *request.uri_mut() = uri.path_and_query().cloned().ok_or("no path")?.into();
            }
        }
        let (mut sender, connection) =
            http1::Builder::new().writev(true).handshake(TokioIo::new(stream)).await?;
        // Its errors are also those of the request, or of the answer's body.
        driver.spawn(connection);
        Ok(sender.send_request(request.map(Full::new)).await?)
    }

    async fn dial(&self, uri: &Uri, moved: &Arc<Notify>) -> Result<Box<dyn Stream>, BoxError> {
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let socket = connector.call(uri.clone()).await?.into_inner();
        SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT)?;
        let [on_write, on_read] =
            [moved, moved].map(Arc::clone).map(|moved| move |_: &[u8]| moved.notify_one());
        let stream = InspectReader::new(InspectWriter::new(socket, on_write), on_read);
        self.secure(uri, Box::new(stream)).await
    }

    async fn secure(&self, uri: &Uri, plain: Box<dyn Stream>) -> Result<Box<dyn Stream>, BoxError> {
        if !is_https(uri) {
            return Ok(plain);
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        Ok(Box::new(self.tls.connect(ServerName::try_from(host.to_owned())?, plain).await?))
    }
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

/// Asks the proxy at the other end of `stream` for a connection to `target`.
fn tunnel(
    stream: Box<dyn Stream>,
    proxy: &Intercept,
    target: Uri,
) -> BoxFuture<'static, Result<Box<dyn Stream>, BoxError>> {
    let mut stream = Some(TokioIo::new(stream));
    let dialled = tower::service_fn(move |_: Uri| {
        future::ready(stream.take().ok_or(io::Error::from(io::ErrorKind::NotConnected)))
    });
    let mut tunnel = Tunnel::new(proxy.uri().clone(), dialled);
    if let Some(login) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(login.clone());
    }
    Box::pin(tunnel.call(target).map_ok(TokioIo::into_inner).err_into())
}

/// Returns a body that keeps its connection.
fn watched(
    body: Incoming,
    driver: JoinSet<hyper::Result<()>>,
    host: String,
    patience: Duration,
) -> HttpResponseBody {
    let frames = stream::try_unfold((body, driver, host), move |mut all| async move {
        let failure = match timeout(patience, all.0.frame()).await {
            Ok(None) => return Ok(None),
            Ok(Some(Ok(frame))) => return Ok(Some((frame, all))),
            Ok(Some(Err(error))) => RequestFailure::of_connection(&all.2, &error),
            Err(_) => RequestFailure::Stalled(patience.as_secs()),
        };
        Err(HttpError::new(HttpErrorKind::Unknown, failure))
    });
    HttpResponseBody::new(StreamBody::new(frames))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpSocket;

    use super::*;

    const SIZE: usize = 3 << 20;
    const PATIENCE: Duration = Duration::from_secs(2);

    /// Sends to a server that reads so many bytes at 512 KiB a second, and answers if they are all.
    async fn upload(reads: usize) -> Result<HttpResponse, RequestFailure> {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(64 << 10).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("http://{}/", socket.local_addr().unwrap());
        let listener = socket.listen(1).unwrap();
        let server = async {
            let (mut client, mut buffer) = (listener.accept().await.unwrap().0, vec![0; 64 << 10]);
            for _ in 0..reads / buffer.len() {
                client.read_exact(&mut buffer).await.unwrap();
                tokio::time::sleep(Duration::from_millis(125)).await;
            }
            if reads == SIZE {
                client.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            }
            future::pending().await
        };
        let tls = Arc::new(super::super::trust::client_config(None).unwrap()).into();
        let connector = Connector { tls, proxies: Matcher::builder().build_lossy() };
        let request = Request::put(url).body(vec![0; SIZE].into()).unwrap();
        tokio::select! {
            answer = connector.send(request, PATIENCE) => answer,
            never = server => never,
        }
    }

    /// The bug: a limit for the whole request. The kernel's usual buffer would take all of this one at once.
    #[tokio::test]
    async fn a_request_lasts_as_long_as_the_server_takes_bytes() {
        upload(SIZE).await.unwrap();
    }

    #[tokio::test]
    async fn a_request_ends_once_the_server_takes_nothing() {
        let failure = upload(128 << 10).await.unwrap_err();
        assert!(matches!(failure, RequestFailure::Stalled(_)), "{failure}");
    }
}
