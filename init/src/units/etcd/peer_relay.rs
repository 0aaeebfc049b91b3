//! Relay from this node's etcd to the other members.
//!
//! The host of a peer URL is the name of a member, in the form of an address that no machine has.
//! etcd asks the relay, as its HTTPS proxy, for a connection to that name, and the relay connects to
//! the address at which the member is now. So a peer URL never changes, and members find each other
//! after any change of addresses. TLS is between the members: the relay can neither read nor change
//! anything, and a member that has another's former address is rejected by its certificate.
//!
//! The relay has a thread of its own: etcd keeps its peers while the rest of the process hangs.
//! etcd calls no proxy for a loopback address, so tests may use those as peer URLs.

mod history;
mod request;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::thread;
use std::time::Duration;

use muster_types::error::chain;
use muster_types::{NodeId, NodeName};
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error};

pub use history::HistoryChecks;
use request::{MAX_REQUEST, Password, Refusal};

/// Maximum number of connections. etcd has about ten to each other member.
const MAX_CONNECTIONS: usize = 512;

/// Time limit for a program to send its request: etcd sends it at once.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for a member to accept: etcd's own at default timing.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after which a member that acknowledges nothing counts as gone. etcd gives up its streams
/// after 5 s, but waits for the kernel (15 minutes) with its other connections.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before the next accept if the machine is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Addresses of etcd's members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EtcdPeerRoutes {
    /// This node's address. The other members accept its certificate from there only.
    pub source: Option<IpAddr>,
    /// By the host and port of the member's peer URL.
    pub members: BTreeMap<SocketAddr, EtcdPeerRoute>,
}

/// A member and its current address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdPeerRoute {
    pub name: NodeName,
    pub address: SocketAddr,
    /// Its node, for [`HistoryChecks`]. Without one, nothing is checked.
    pub node: Option<NodeId>,
}

/// Handle to the relay.
#[derive(Clone)]
pub(super) struct PeerRelay {
    url: String,
    routes: watch::Sender<EtcdPeerRoutes>,
    pub(super) checks: HistoryChecks,
}

/// The relay itself.
pub(super) struct PeerRelayTask {
    listener: std::net::TcpListener,
    password: Password,
    routes: watch::Receiver<EtcdPeerRoutes>,
    checks: HistoryChecks,
}

impl PeerRelay {
    /// Opens the relay on a free loopback port, or on the one that a running etcd knows. The caller spawns
    /// [`PeerRelayTask::run`].
    pub(super) fn open() -> io::Result<(Self, PeerRelayTask)> {
        let (listener, password) = muster_boot::keeper::socket("etcd's relay", || {
            let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            Ok((listener, Password::generate().0.to_string()))
        })?;
        listener.set_nonblocking(true)?;
        let password = Password(password.into());
        let url = password.url(listener.local_addr()?);
        let (sender, routes) = watch::channel(EtcdPeerRoutes::default());
        let task = PeerRelayTask { listener, password, routes, checks: HistoryChecks::default() };
        Ok((Self { url, routes: sender, checks: task.checks.clone() }, task))
    }

    /// Replaces the routes. A connection to a member's former address is closed.
    pub(super) fn set_routes(&self, routes: EtcdPeerRoutes) {
        self.routes.send_if_modified(|current| {
            let changed = *current != routes;
            *current = routes;
            changed
        });
    }

    /// URL of the relay, with the credential for it.
    pub(super) fn url(&self) -> &str {
        &self.url
    }
}

impl fmt::Debug for PeerRelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerRelay").field("routes", &*self.routes.borrow()).finish_non_exhaustive()
    }
}

impl PeerRelayTask {
    /// Runs until dropped. Returns only if the relay has failed.
    pub(super) async fn run(self) {
        let stop = CancellationToken::new();
        let _stop_when_dropped = stop.clone().drop_guard();
        let (running, ended) = oneshot::channel::<()>();
        let body = move || {
            // Dropped when the thread ends, also by a panic.
            let _running = running;
            match runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(self.serve(&stop)),
                Err(error) => error!(error = chain(&error), "cannot run the relay of etcd's peers"),
            }
        };
        match thread::Builder::new().name("etcd-peers".to_owned()).spawn(body) {
            Ok(_) => drop(ended.await),
            Err(error) => error!(error = chain(&error), "cannot start the relay of etcd's peers"),
        }
    }

    async fn serve(self, stop: &CancellationToken) {
        let Self { listener, password, routes, checks } = self;
        let listener = match TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => return error!(error = chain(&error), "cannot listen for etcd"),
        };
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(_) = connections.join_next() => {}
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((etcd, _)) => {
                        let (password, routes) = (password.clone(), routes.clone());
                        let checks = checks.clone();
                        connections.spawn(async move {
                            if let Err(error) = relay(etcd, &password, routes, &checks).await {
                                debug!(
                                    error = chain(&error),
                                    "connection to an etcd member failed"
                                );
                            }
                        });
                    }
                    Err(error) => {
                        debug!(error = chain(&error), "cannot accept a connection");
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        }
    }
}

/// Serves one connection.
async fn relay(
    mut etcd: TcpStream,
    password: &Password,
    mut routes: watch::Receiver<EtcdPeerRoutes>,
    checks: &HistoryChecks,
) -> io::Result<()> {
    etcd.set_nodelay(true)?;
    let (peer, address, mut member) = match connect(&mut etcd, password, &routes, checks).await {
        Ok(connected) => connected,
        Err(refusal) => {
            debug!(%refusal, "etcd gets no connection to a member");
            let reply = format!("HTTP/1.1 {refusal}\r\nContent-Length: 0\r\n\r\n");
            etcd.write_all(reply.as_bytes()).await?;
            return etcd.shutdown().await;
        }
    };
    etcd.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    let node = routes.borrow().members.get(&peer).and_then(|route| route.node);
    let is_elsewhere = |routes: &EtcdPeerRoutes| {
        routes.members.get(&peer).is_none_or(|now| now.address != address)
    };
    tokio::select! {
        copied = copy_bidirectional(&mut etcd, &mut member) => copied.map(drop),
        _ = routes.wait_for(is_elsewhere) => Ok(()),
        () = checks.wait_for_conflict(node) => Ok(()),
    }
}

/// Reads the request and connects to the requested peer. Returns its name and address, too.
async fn connect(
    etcd: &mut TcpStream,
    password: &Password,
    routes: &watch::Receiver<EtcdPeerRoutes>,
    checks: &HistoryChecks,
) -> Result<(SocketAddr, SocketAddr, TcpStream), Refusal> {
    let peer = timeout(REQUEST_TIMEOUT, read_request(etcd, password)).await;
    let peer = peer.unwrap_or(Err(Refusal::Malformed))?;
    let EtcdPeerRoutes { source, members } = routes.borrow().clone();
    let EtcdPeerRoute { name, address, node } = members.get(&peer).ok_or(Refusal::UnknownPeer)?;
    let connected = timeout(DIAL_TIMEOUT, dial(source, *address)).await;
    let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    // After the dial: an earlier answer may be from before the member's restart.
    if let Some(node) = *node {
        if connected.is_err() {
            checks.on_unreachable(node);
        } else {
            checks.allow(node, name).await?;
        }
    }
    let unreachable =
        |source| Refusal::Unreachable { name: name.clone(), address: *address, source };
    Ok((peer, *address, connected.map_err(unreachable)?))
}

async fn read_request(etcd: &mut TcpStream, password: &Password) -> Result<SocketAddr, Refusal> {
    let mut bytes = [0; MAX_REQUEST];
    let mut length = 0;
    loop {
        // A full buffer reads nothing, like the end of the stream.
        match etcd.read(&mut bytes[length..]).await {
            Ok(0) | Err(_) => return Err(Refusal::Malformed),
            Ok(read) => length += read,
        }
        if let Some(peer) = request::parse(&bytes[..length], password)? {
            return Ok(peer);
        }
    }
}

async fn dial(source: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source.filter(|source| source.is_ipv4() == to.is_ipv4()) {
        // Fails for an address that only others use (NAT). They see it anyway.
        socket.bind(SocketAddr::new(source, 0)).ok();
    }
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, SILENCE_TIMEOUT)?;
    sockopt::set_tcp_keepintvl(&socket, SILENCE_TIMEOUT / 5)?;
    let silence = u32::try_from(SILENCE_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(&socket, silence)?;
    socket.connect(to).await
}
