//! The TCP port of a control-plane node: mutual TLS, then gRPC. A client must prove an operator's
//! key during the handshake. Handshakes are bounded in number and time, connections in number: in
//! total, per operator, and with a reserve for admins.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use muster_pki::operator::operator_key_of;
use muster_pki::tls::PeerError;
use muster_state::OperatorOrigin;
use muster_transport::cooperative::CooperativeStream;
use muster_transport::limits::{ConcurrencyLimiter, ConcurrencyPermit, SourceAddress};
use muster_types::error::chain;
use muster_types::{OperatorKey, OperatorRole};
use rustls::{CertificateError, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;
use tracing::debug;

use super::accept::accept;
use super::denials::Denials;
use super::revocation::RevocationCheck;
use super::unproven::UnprovenConnections;

/// Maximum number of operators' connections: some tens of people and their tools. Those that are not
/// admins leave the rest to admins, who must be able to act against a stolen key.
const MAX_CONNECTIONS: usize = 256;
const MAX_CONNECTIONS_WITHOUT_ADMINS: usize = 192;

/// Maximum number of connections of one operator.
const MAX_CONNECTIONS_PER_OPERATOR: usize = 64;

/// Maximum number of concurrent handshakes, in total and per source. A worker that relays is one
/// source.
const MAX_HANDSHAKES: usize = 256;
const MAX_HANDSHAKES_PER_SOURCE: usize = 128;

/// Time limit for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of a connection that are parsed before other tasks run: one read of rustls.
const READ_QUANTUM: u64 = 4 << 10;

/// An operator's connection.
#[derive(Debug)]
pub struct OperatorStream {
    stream: CooperativeStream<TlsStream<TcpStream>>,
    peer: OperatorPeer,
    revocation: RevocationCheck,
    _permit: OperatorPermit,
}

/// Limits operators' connections.
#[derive(Debug, Clone)]
struct OperatorLimiter {
    by_key: ConcurrencyLimiter<OperatorKey>,
    without_admins: ConcurrencyLimiter<()>,
}

/// Place of one operator's connection, released on drop.
#[derive(Debug)]
struct OperatorPermit {
    _by_key: ConcurrencyPermit<OperatorKey>,
    _without_admins: Option<ConcurrencyPermit<()>>,
}

impl OperatorLimiter {
    fn new() -> Self {
        Self {
            by_key: ConcurrencyLimiter::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_OPERATOR),
            without_admins: ConcurrencyLimiter::per_key(MAX_CONNECTIONS_WITHOUT_ADMINS),
        }
    }

    fn try_acquire(&self, key: OperatorKey, role: OperatorRole) -> Option<OperatorPermit> {
        let without_admins = match role {
            OperatorRole::Admin => None,
            _ => Some(self.without_admins.try_acquire(())?),
        };
        let by_key = self.by_key.try_acquire(key)?;
        Some(OperatorPermit { _by_key: by_key, _without_admins: without_admins })
    }
}

/// The operator at the other end. Stored in the extensions of every request.
#[derive(Debug, Clone)]
pub struct OperatorPeer {
    /// Key proven in the TLS handshake. Its role is looked up for every call.
    pub key: OperatorKey,
    /// Address of the client, or of the worker that relays it.
    pub remote: SocketAddr,
}

impl OperatorPeer {
    /// The origin of its calls, for the audit log.
    pub fn origin(&self) -> OperatorOrigin {
        OperatorOrigin { key: self.key, address: self.remote.ip() }
    }
}

impl Connected for OperatorStream {
    type ConnectInfo = OperatorPeer;

    fn connect_info(&self) -> OperatorPeer {
        self.peer.clone()
    }
}

/// Admission of clients to the port.
#[derive(Clone)]
pub(super) struct Admission<F> {
    pub(super) tls: Arc<ServerConfig>,
    /// Returns the role of an operator's key.
    pub(super) role_of: F,
    pub(super) denials: Denials,
}

/// Accepts connections until `stop` and passes on those that completed their handshake.
pub(super) async fn listen(
    listener: TcpListener,
    admission: Admission<impl Fn(&OperatorKey) -> Option<OperatorRole> + Clone + Send + 'static>,
    ready: mpsc::Sender<io::Result<OperatorStream>>,
    stop: CancellationToken,
) {
    let limiter = OperatorLimiter::new();
    let handshakes = UnprovenConnections::new(MAX_HANDSHAKES, MAX_HANDSHAKES_PER_SOURCE);
    let serve = |stream, remote| {
        let Admission { tls, role_of, denials } = admission.clone();
        let (ready, limiter) = (ready.clone(), limiter.clone());
        let unproven = handshakes.add(SourceAddress::from(remote));
        async move {
            let handshake = timeout(HANDSHAKE_TIMEOUT, handshake(stream, tls));
            let (stream, key) = tokio::select! {
                biased;
                () = unproven.replaced() => {
                    return debug!(%remote, "operator handshake replaced by a newer one");
                }
                done = handshake => match done {
                    Ok(Ok(done)) => done,
                    Ok(Err(error)) => {
                        if let Some(key) = unknown_key(&error) {
                            denials.report_stranger(key, remote);
                        }
                        return debug!(%remote, error = chain(&error), "operator handshake failed");
                    }
                    Err(_) => return debug!(%remote, "operator handshake timed out"),
                },
            };
            drop(unproven);
            let role = role_of(&key);
            let Some(permit) = role.and_then(|role| limiter.try_acquire(key, role)) else {
                return debug!(%remote, %key, "too many connections of operators");
            };
            let stream = CooperativeStream::new(stream, READ_QUANTUM);
            let revocation =
                RevocationCheck::new(role == Some(OperatorRole::Admin), move || role_of(&key));
            let peer = OperatorPeer { key, remote };
            let stream = OperatorStream { stream, peer, revocation, _permit: permit };
            ready.send(Ok(stream)).await.ok(); // the server has stopped
        }
    };
    accept(listener, serve, stop).await;
}

/// Returns the key of a client that was rejected because its key is no operator's.
fn unknown_key(error: &io::Error) -> Option<OperatorKey> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => {
            match other.0.downcast_ref()? {
                PeerError::NotAnOperator { key } => Some(*key),
                _ => None,
            }
        }
        _ => None,
    }
}

async fn handshake(
    stream: TcpStream,
    config: Arc<ServerConfig>,
) -> io::Result<(TlsStream<TcpStream>, OperatorKey)> {
    stream.set_nodelay(true)?;
    let stream = TlsAcceptor::from(config).accept(stream).await?;
    let (_, session) = stream.get_ref();
    let certificate = session
        .peer_certificates()
        .and_then(<[_]>::first)
        .ok_or_else(|| io::Error::other("no client certificate"))?;
    let key = operator_key_of(certificate).map_err(io::Error::other)?;
    Ok((stream, key))
}

impl AsyncRead for OperatorStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.revocation.check(Instant::now())?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for OperatorStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use muster_types::PublicKey;

    use super::*;

    /// The bug: 256 idle connections of a stolen reader's key locked every operator out.
    #[test]
    fn no_key_takes_the_connections_of_others_and_admins_have_a_reserve() {
        let limiter = OperatorLimiter::new();
        let key = |number: u8| PublicKey::from_bytes([number; 32]).into();
        let take = |number, role| -> Vec<_> {
            (0..1000).map_while(|_| limiter.try_acquire(key(number), role)).collect()
        };
        let stolen = take(1, OperatorRole::Reader);
        assert_eq!(stolen.len(), MAX_CONNECTIONS_PER_OPERATOR);
        let others: Vec<_> = (2..9).map(|number| take(number, OperatorRole::Backup)).collect();
        assert_eq!(others.iter().map(Vec::len).sum::<usize>(), 128);
        assert_eq!(take(9, OperatorRole::Admin).len(), 64);
        drop(stolen);
        assert_eq!(take(1, OperatorRole::Reader).len(), 64);
    }
}
