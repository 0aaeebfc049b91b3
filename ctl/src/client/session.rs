//! Connection to the operator API of one node.

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use muster_pki::leaf::CONTROL_PLANE_NAME;
use muster_pki::operator::OperatorIdentity;
use muster_pki::tls::{operator_client_config, undated_operator_client_config};
use muster_services::operator::operator_client::OperatorClient;
use muster_types::error::chain;
use muster_types::limits::MAX_OPERATOR_REPLY;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tower::service_fn;

use super::endpoint::resolve;
use super::error::{AttemptFailureKind, FailedAttempt};
use super::node_guard::NodeGuard;
use super::stagger::first_success;
use crate::clock;
use crate::context::TrustAnchor;

/// Timeout of the connection to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time to wait for the server's first bytes before ours are sent.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(1);

/// Reason for a connection that the node closed before its first byte.
const CLOSED: &str = "closed the connection; perhaps it has no room for another one, or stops";

/// Generated gRPC client over one connection.
pub(crate) type GrpcClient = OperatorClient<InterceptedService<Channel, NodeGuard>>;

/// An established connection. When it breaks it is replaced, not repaired. Clones share it.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) client: GrpcClient,
    endpoint: String,
    /// The cluster has replaced its machine authority, or is doing so.
    pub(super) has_cross_certificate: bool,
}

/// Failure to open a session at one address.
enum SessionError {
    /// The node does not know this operator's key.
    UnknownKey,
    /// The peer answers, but does not prove that it belongs to the pinned cluster.
    Untrusted(String),
    /// The node closed the connection after the handshake.
    Closed,
    Failed(String),
}

impl Session {
    /// Endpoint of this session, as it was given.
    pub(super) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    pub(super) async fn open(
        endpoint: &str,
        identity: &OperatorIdentity,
        anchor: &TrustAnchor,
        deadline: Instant,
    ) -> Result<Self, FailedAttempt> {
        let silent = |why| FailedAttempt {
            endpoint: endpoint.to_owned(),
            why,
            failure: AttemptFailureKind::NoAnswer,
        };
        let addresses = resolve(endpoint).await.map_err(silent)?;
        Self::open_one_of(&addresses, endpoint, identity, anchor, deadline).await
    }

    /// Opens a session at the first of an endpoint's addresses that works. If none does, returns
    /// the most informative failure.
    async fn open_one_of(
        addresses: &[SocketAddr],
        endpoint: &str,
        identity: &OperatorIdentity,
        anchor: &TrustAnchor,
        deadline: Instant,
    ) -> Result<Self, FailedAttempt> {
        let attempt = |failure, why| FailedAttempt { endpoint: endpoint.to_owned(), why, failure };
        let open = async |address: &SocketAddr| {
            let stream = connect(*address, identity, anchor, deadline).await?;
            let has_cross_certificate =
                stream.get_ref().1.peer_certificates().is_some_and(|chain| chain.len() > 1);
            let client = grpc_client(channel(stream).await?);
            Ok(Self { client, endpoint: endpoint.to_owned(), has_cross_certificate })
        };
        let (mut addresses, mut errors) = (addresses.to_vec(), Vec::new());
        if let Some(session) = first_success(&mut addresses, &mut errors, deadline, open).await {
            return Ok(session);
        }
        let attempts = errors.into_iter().map(|error| match error {
            SessionError::Failed(why) => attempt(AttemptFailureKind::NoAnswer, why),
            SessionError::Closed => attempt(AttemptFailureKind::Closed, CLOSED.to_owned()),
            SessionError::Untrusted(why) => attempt(AttemptFailureKind::Untrusted, why),
            SessionError::UnknownKey => {
                let why = "it does not know this operator's key; another operator can compare \
                           `musterctl operator list` with your `musterctl operator keygen`";
                attempt(AttemptFailureKind::Rejected, why.to_owned())
            }
        });
        let best = attempts.max_by_key(|attempt| attempt.failure);
        Err(best
            .unwrap_or_else(|| attempt(AttemptFailureKind::NoAnswer, "has no address".to_owned())))
    }
}

fn grpc_client(channel: Channel) -> GrpcClient {
    OperatorClient::with_interceptor(channel, NodeGuard)
        .max_decoding_message_size(MAX_OPERATOR_REPLY)
}

async fn connect(
    address: SocketAddr,
    identity: &OperatorIdentity,
    anchor: &TrustAnchor,
    deadline: Instant,
) -> Result<TlsStream<TcpStream>, SessionError> {
    let deadline = deadline.min(Instant::now() + CONNECT_TIMEOUT);
    let failed = |step: &str, error: io::Error| {
        SessionError::Failed(format!("{step} TCP {address}: {error}"))
    };
    let stream = timeout_at(deadline, TcpStream::connect(address))
        .await
        .map_err(|_| SessionError::Failed(format!("connect to TCP {address}: no answer in time")))?
        .map_err(|error| failed("connect to", error))?;
    stream.set_nodelay(true).map_err(|error| failed("set up", error))?;
    let configure =
        if anchor.ignores_dates { undated_operator_client_config } else { operator_client_config };
    let config = configure(identity.self_signed(clock::now()), &anchor.authorities);
    let name = ServerName::try_from(CONTROL_PLANE_NAME).expect("a constant DNS name");
    timeout_at(deadline, TlsConnector::from(Arc::new(config)).connect(name, stream))
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|error| classify_handshake_error(address, &error))
}

/// Returns true if the peer closed the connection. rustls reports that in its own words.
fn is_end(error: &io::Error) -> bool {
    [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset].contains(&error.kind())
}

/// Returns the rustls error inside an I/O error, if there is one.
fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}

/// Classifies a failed handshake. The server checks our certificate only after the handshake, so
/// the server's part failed: its certificate is not of the pinned cluster, is missing, or came too
/// late. A machine that is not a member yet has no certificate and closes the connection. So does a
/// worker that reaches no control-plane node.
fn classify_handshake_error(address: SocketAddr, error: &io::Error) -> SessionError {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    match rustls_error(error) {
        // rustls checks the time before the issuer.
        Some(rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        )) => SessionError::Failed(format!(
            "{address} shows a certificate that is not valid at this time ({error}); compare the \
             clocks of both machines (`musterctl time set` corrects a cluster of Muster OS), or it is \
             another cluster's"
        )),
        Some(rustls::Error::InvalidCertificate(_)) => SessionError::Untrusted(format!(
            "{address} shows a certificate that is not from a control-plane node of this context's \
             cluster ({error})"
        )),
        None if error.kind() == io::ErrorKind::TimedOut => SessionError::Failed(format!(
            "{address} accepts the connection but gives no answer in time"
        )),
        _ => SessionError::Untrusted(format!(
            "{address} accepts the connection but shows no certificate ({error})"
        )),
    }
}

/// Opens gRPC over this one stream, once the server has accepted the operator's certificate.
///
/// In TLS 1.3 the server checks the client's certificate after the client has finished its
/// handshake. If we had sent data by then, a reset might arrive before the server's alert. So we
/// first wait for the server's first bytes: the HTTP/2 settings, or the alert.
async fn channel(mut stream: TlsStream<TcpStream>) -> Result<Channel, SessionError> {
    let mut first_bytes = vec![0; 1024];
    let length = match timeout(FIRST_BYTES_TIMEOUT, stream.read(&mut first_bytes)).await {
        Ok(Ok(0)) => return Err(SessionError::Closed),
        Ok(Ok(length)) => length,
        Ok(Err(error)) => {
            return Err(match rustls_error(&error) {
                Some(rustls::Error::AlertReceived(_)) => SessionError::UnknownKey,
                _ if is_end(&error) => SessionError::Closed,
                _ => SessionError::Failed(error.to_string()),
            });
        }
        // HTTP/2 allows a server to wait for the client's first bytes.
        Err(_) => 0,
    };
    first_bytes.truncate(length);
    let (read, write) = tokio::io::split(stream);
    channel_over(tokio::io::join(Cursor::new(first_bytes).chain(read), write)).await
}

async fn channel_over<S>(stream: S) -> Result<Channel, SessionError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let stream = Mutex::new(Some(TokioIo::new(stream)));
    let connector = service_fn(move |_| {
        let taken = stream.lock().ok().and_then(|mut stream| stream.take());
        async move { taken.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)) }
    });
    tonic::transport::Endpoint::from_static("http://control-plane.muster.internal")
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .connect_with_connector(connector)
        .await
        .map_err(|error| SessionError::Failed(chain(&error)))
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};
    use muster_messages::operator::Idempotency;
    use muster_messages::operator::{
        EtcdDefragRequest, NodeStatusReply, StatusReply, StatusRequest, VersionReply,
        VersionRequest,
    };
    use muster_pki::authority::{Authority, AuthorityKind};
    use muster_pki::bundle::TrustBundle;
    use muster_services::operator::operator_server::{Operator, OperatorServer};
    use muster_types::ClusterId;
    use muster_types::limits::MAX_MEMBERS;
    use tokio::net::TcpListener;
    use tonic::{Code, Request, Response, Status};

    use super::super::classify::{NextStep, classify};

    use super::*;

    /// Regression: a call on a connection that an earlier call had found broken was reported as
    /// possibly done.
    #[tokio::test]
    async fn a_call_on_a_connection_that_is_gone_was_never_sent() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let Ok(channel) = channel_over(ours).await else { panic!("a connection takes both sides") };
        let mut client = grpc_client(channel);
        drop(theirs);
        client.version(Request::new(VersionRequest {})).await.unwrap_err();
        let status = client.etcd_defrag(Request::new(EtcdDefragRequest {})).await.unwrap_err();
        assert!(
            matches!(
                classify(&status, Idempotency::NonIdempotent, "do it", "cp-1"),
                NextStep::TryNext(_)
            ),
            "{status}"
        );
    }

    /// Answers `Status` for the largest cluster.
    struct LargestCluster;

    #[tonic::async_trait]
    impl Operator for LargestCluster {
        async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
            let node =
                NodeStatusReply { waiting_for: "w".repeat(1000), ..NodeStatusReply::default() };
            Ok(Response::new(StatusReply {
                nodes: vec![node; MAX_MEMBERS],
                ..StatusReply::default()
            }))
        }
    }

    /// Regression: the limit of a reply left 419 bytes for each node.
    #[tokio::test]
    async fn the_status_of_ten_thousand_members_is_read() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let incoming = stream::iter([io::Result::Ok(theirs)]).chain(stream::pending());
        let mut server = tonic::transport::Server::builder();
        let mut tasks = tokio::task::JoinSet::new();
        let running =
            server.add_service(OperatorServer::new(LargestCluster)).serve_with_incoming(incoming);
        tasks.spawn(async { drop(running.await) });
        let Ok(channel) = channel_over(ours).await else { panic!("a connection takes both sides") };
        let reply = grpc_client(channel).status(StatusRequest {}).await.unwrap();
        assert_eq!(reply.into_inner().nodes.len(), MAX_MEMBERS);
    }

    /// Answers `Version` never, and has no other call.
    struct Busy;

    #[tonic::async_trait]
    impl Operator for Busy {
        async fn version(
            &self,
            _: Request<VersionRequest>,
        ) -> Result<Response<VersionReply>, Status> {
            std::future::pending().await
        }
    }

    /// Regression: `os config -n NODE` replaced the file of the node that answered.
    #[tokio::test]
    async fn a_call_about_one_node_is_not_sent_without_the_selected_node() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let incoming = stream::iter([io::Result::Ok(theirs)]).chain(stream::pending());
        let mut server = tonic::transport::Server::builder();
        let mut tasks = tokio::task::JoinSet::new();
        let running = server.add_service(OperatorServer::new(Busy)).serve_with_incoming(incoming);
        tasks.spawn(async { drop(running.await) });
        let Ok(channel) = channel_over(ours).await else { panic!("a connection takes both sides") };
        let mut client = grpc_client(channel);
        for (has_selection, names_node, arrives) in
            [(true, false, false), (true, true, true), (false, false, true)]
        {
            let mut request = Request::new(EtcdDefragRequest {});
            if has_selection {
                request.extensions_mut().insert(super::super::node_guard::HasSelection);
            }
            if names_node {
                let node = "cp-2".parse().unwrap();
                request.metadata_mut().insert(muster_types::wire::NODE_METADATA, node);
            }
            let status = client.etcd_defrag(request).await.unwrap_err();
            assert_eq!(status.code() == Code::Unimplemented, arrives, "{status}");
        }
    }

    /// `debug -i` sends its input next to the stream of its output.
    #[tokio::test]
    async fn a_call_on_an_old_connection_that_a_stream_keeps_open_was_never_sent() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let incoming = stream::iter([io::Result::Ok(theirs)]).chain(stream::pending());
        let age = Duration::from_millis(500);
        let mut server = tonic::transport::Server::builder().max_connection_age(age);
        let mut tasks = tokio::task::JoinSet::new();
        let running = server.add_service(OperatorServer::new(Busy)).serve_with_incoming(incoming);
        tasks.spawn(async { drop(running.await) });
        let Ok(channel) = channel_over(ours).await else { panic!("a connection takes both sides") };
        let mut client = grpc_client(channel);
        let mut streaming = client.clone();
        tasks.spawn(async move { drop(streaming.version(VersionRequest {}).await) });
        let status = loop {
            tokio::time::sleep(age * 2).await;
            let status = client.etcd_defrag(EtcdDefragRequest {}).await.unwrap_err();
            if status.code() != Code::Unimplemented {
                break status;
            }
        };
        let step = classify(&status, Idempotency::NonIdempotent, "do it", "cp-1");
        assert!(matches!(step, NextStep::TryNext(_)), "{status}");
    }

    #[test]
    fn a_certificate_out_of_its_time_is_no_foreign_one() {
        let address = "127.0.0.1:7".parse().unwrap();
        let shown = |error: rustls::CertificateError| {
            classify_handshake_error(address, &io::Error::other(rustls::Error::from(error)))
        };
        let expired = shown(rustls::CertificateError::Expired);
        assert!(matches!(expired, SessionError::Failed(why) if why.contains("compare the clocks")));
        let unknown = shown(rustls::CertificateError::UnknownIssuer);
        assert!(
            matches!(unknown, SessionError::Untrusted(why) if why.contains("is not from a control-plane"))
        );
        let mute = classify_handshake_error(address, &io::ErrorKind::UnexpectedEof.into());
        assert!(
            matches!(mute, SessionError::Untrusted(why) if why.contains("shows no certificate"))
        );
        let frozen = classify_handshake_error(address, &io::ErrorKind::TimedOut.into());
        assert!(matches!(frozen, SessionError::Failed(why) if why.contains("no answer in time")));
    }

    /// Regression: the text was that of the TLS library, with a link to its documentation.
    #[test]
    fn a_node_that_closes_the_connection_is_reported_in_plain_words() {
        let end = io::Error::new(io::ErrorKind::UnexpectedEof, "without sending TLS close_notify");
        assert!(is_end(&end) && is_end(&io::ErrorKind::ConnectionReset.into()));
        assert!(!is_end(&io::ErrorKind::TimedOut.into()));
    }

    /// Regression: the last address was reported, though it did not answer and another one did.
    #[tokio::test]
    async fn the_most_informative_failure_of_an_endpoint_is_reported() {
        let cluster_id = ClusterId::from_bytes([1; 32]);
        let authority =
            Authority::create(AuthorityKind::Machine, "demo", &cluster_id, clock::now());
        let authorities = TrustBundle::new(vec![authority.certificate().clone()]).unwrap();
        let anchor = TrustAnchor { cluster_id, authorities, ignores_dates: false };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mute = listener.local_addr().unwrap();
        let closing = async {
            while let Ok((stream, _)) = listener.accept().await {
                drop(stream);
            }
        };
        let unused = {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            listener.local_addr().unwrap()
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        let identity = OperatorIdentity::generate();
        let open = async |addresses: &[SocketAddr]| {
            let opening = Session::open_one_of(addresses, "cp-1", &identity, &anchor, deadline);
            opening.await.err().map(|attempt| attempt.failure)
        };
        tokio::select! {
            () = closing => unreachable!("it listens on"),
            () = async {
                assert_eq!(open(&[mute, unused]).await, Some(AttemptFailureKind::Untrusted));
                assert_eq!(open(&[unused, mute]).await, Some(AttemptFailureKind::Untrusted));
                assert_eq!(open(&[unused]).await, Some(AttemptFailureKind::NoAnswer));
            } => {}
        }
    }
}
