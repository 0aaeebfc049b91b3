//! The API endpoint of a node: a TCP balancer on loopback over the API servers that are ready. It passes TLS
//! through.

mod buffer;
mod former_server;
mod name_check;
mod planned_stop;
mod servers;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use muster_types::kubernetes::{API_SERVER, API_SERVER_PORT};
use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

use self::buffer::RelayBuffer;
use self::planned_stop::{PlannedStops, offers_http2};
pub(crate) use self::planned_stop::{SHUTDOWN_DELAY, SHUTDOWN_DELAY_FLAG};
use self::servers::{ProbeSchedule, ServerHealth, Servers};
use crate::api::{ApiError, KubernetesApiClient};
use crate::host::failed;
use crate::kept_sockets;
use crate::spec::{KeyFile, LOCAL_ENDPOINT, ServerKind, SpecReceiver, cluster_api_name};

/// Interval of the probes of each server in a small cluster, and the time for which a probe admits new connections
/// in a large one. A server that stops as planned stays for longer than this.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Least interval of requested probes. Also the longest one of this node's own server until it is first ready.
const START_INTERVAL: Duration = Duration::from_millis(200);

/// The first interval of that server, because the other units wait for it. It grows by a hundredth each time.
const FIRST_INTERVAL: Duration = Duration::from_millis(40);

/// Time limit of a probe. The server's own limit for etcd is 2 s.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit of a TCP handshake, or of the wait for a stale server's probe. Then the next server is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for which a new connection waits for a server: the limit of client-go for its TLS handshake.
const HOLD_TIME: Duration = Duration::from_secs(10);

/// Delay after no server took a connection, or after a failed accept.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Most connections. Each has two descriptors and 16 KiB of buffers while it is idle.
const MAX_CONNECTIONS: usize = 8192;

/// Age up to which a connection may be a single request. A planned restart of `musterd` waits for those.
const SHORT_CONNECTION: Duration = Duration::from_secs(2);

/// The balancer of this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ApiServerBalancer {
    specs: SpecReceiver,
    /// The kind of server and the certificate of the probes. Tests probe with plain HTTP.
    tls: Option<(ServerKind, KeyFile)>,
    servers: watch::Sender<Servers>,
    schedule: watch::Sender<ProbeSchedule>,
    stops: watch::Sender<PlannedStops>,
    connections: Arc<ConnectionCounters>,
    /// The connections that are younger than [`SHORT_CONNECTION`].
    short: TaskTracker,
    paused: CancellationToken,
}

#[derive(Debug, Default)]
struct ConnectionCounters {
    open: AtomicUsize,
    accepted: AtomicU64,
    failed: AtomicU64,
}

/// The figures of a balancer at one time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BalancerCounts {
    pub servers: usize,
    pub ready_servers: usize,
    pub open_connections: usize,
    pub accepted_connections: u64,
    /// Connections that no server took in time.
    pub failed_connections: u64,
}

impl ApiServerBalancer {
    pub fn new(specs: &SpecReceiver) -> Self {
        let tls = Some((ServerKind::Api, KeyFile::KubeletClient));
        Self {
            specs: specs.clone(),
            tls,
            servers: watch::Sender::default(),
            schedule: watch::Sender::default(),
            stops: watch::Sender::default(),
            connections: Arc::default(),
            short: TaskTracker::new(),
            paused: CancellationToken::new(),
        }
    }

    pub fn counts(&self) -> BalancerCounts {
        let servers = self.servers.borrow();
        BalancerCounts {
            servers: servers.0.len(),
            ready_servers: servers.0.values().filter(|health| health.is_ready()).count(),
            open_connections: self.connections.open.load(Relaxed),
            accepted_connections: self.connections.accepted.load(Relaxed),
            failed_connections: self.connections.failed.load(Relaxed),
        }
    }

    /// Returns true if an API server is ready.
    pub fn has_ready_server(&self) -> bool {
        self.servers.borrow().has_ready()
    }

    /// Returns true if the server of another node is ready, or there is no other.
    pub(crate) fn has_spare_server(&self) -> bool {
        let others = self.other_servers();
        let servers = self.servers.borrow();
        others.is_empty()
            || others
                .iter()
                .any(|other| servers.0.get(other).is_some_and(|health| health.is_ready()))
    }

    /// Returns the API servers of the other nodes, whatever their health.
    pub(crate) fn other_servers(&self) -> Vec<SocketAddr> {
        let own = self.specs.borrow().address;
        self.servers.borrow().0.keys().copied().filter(|server| server.ip() != own).collect()
    }

    /// Takes gossip's view: the number of members, and the servers whose node is down.
    pub fn set_liveness(&self, members: usize, down: BTreeSet<SocketAddr>) {
        self.schedule.send_modify(|schedule| {
            for address in schedule.on_gossip(members, down) {
                self.servers.send_if_modified(|all| all.demote(&address, ServerHealth::Suspect));
            }
        });
    }

    /// Notes that this node's API server has just got its signal to stop.
    pub(crate) fn on_own_server_stop(&self) {
        let (own, now) =
            (SocketAddr::new(self.specs.borrow().address, API_SERVER_PORT), Instant::now());
        self.servers.send_if_modified(|all| all.demote(&own, ServerHealth::Suspect));
        self.record_stop(own, now..now);
    }

    /// An operator's own delay is not followed.
    fn record_stop(&self, server: SocketAddr, signalled: Range<Instant>) {
        let has_own_delay = self
            .specs
            .borrow()
            .flags
            .get(API_SERVER)
            .is_some_and(|flags| flags.contains_key(SHUTDOWN_DELAY_FLAG));
        if !has_own_delay {
            self.stops.send_modify(|stops| stops.record(server, signalled));
        }
    }

    /// Uses exactly these servers, and probes them until the future is dropped.
    pub async fn probe(&self, addresses: &BTreeSet<SocketAddr>) {
        self.servers.send_modify(|servers| {
            let health = |address| servers.0.get(address).copied().unwrap_or(ServerHealth::Down);
            servers.0 = addresses.iter().map(|address| (*address, health(address))).collect();
        });
        let probes: JoinSet<()> =
            addresses.iter().map(|address| self.clone().probe_server(*address)).collect();
        probes.join_all().await;
        std::future::pending::<()>().await;
    }

    async fn probe_server(mut self, address: SocketAddr) {
        if !self.specs.borrow().has_keys() {
            // A probe needs a certificate. Until then, a connection goes to the first server that `open` reaches.
            self.set_health(address, ServerHealth::Suspect);
            if self.specs.wait_for(|spec| spec.has_keys()).await.is_err() {
                return;
            }
        }
        let mut client = KubernetesApiClient::new(&self.specs, address, self.tls);
        let (mut last_ready, mut start_interval) = (None, FIRST_INTERVAL);
        // Start of the previous probe, if that has passed.
        let mut passed = None;
        loop {
            let begun = Instant::now();
            self.schedule.send_if_modified(|schedule| schedule.requested.remove(&address));
            let error = tokio::select! {
                answer = client.probe("/readyz", PROBE_TIMEOUT) => answer.err(),
                () = Box::pin(self.probe_again(address)) => None,
            };
            let now = Instant::now().into_std();
            let health = if error.is_none() {
                last_ready = Some(now);
                ServerHealth::Ready
            } else {
                ServerHealth::after_failure(last_ready, now)
            };
            let is_refused = matches!(error, Some(ApiError::Refused { .. }));
            if self.set_health(address, health) {
                info!(%address, ?health, error = error.map(|error| error.to_string()), "health of an API server changed");
            }
            let before = std::mem::replace(&mut passed, health.is_ready().then_some(begun));
            if health.is_ready() {
                self.stops.send_modify(|stops| stops.on_ready(&address, begun));
            } else if let Some(before) = before.filter(|_| is_refused)
                && client.probe("/readyz?exclude=shutdown", PROBE_INTERVAL).await.is_ok()
            {
                self.record_stop(address, before..now.into());
            }
            let is_starting = last_ready.is_none() && address.ip() == self.specs.borrow().address;
            tokio::select! {
                () = self.wait_for_turn(address, begun) => {}
                () = self.wait_for_request(address, begun) => {}
                () = sleep_until(begun + start_interval), if is_starting => {}
            }
            start_interval = START_INTERVAL.min(start_interval + start_interval / 100);
            if health.is_ready() {
                // A long pause does not use up the time for which a failing server keeps its connections.
                last_ready = last_ready.max(Instant::now().into_std().checked_sub(PROBE_INTERVAL));
            }
        }
    }

    /// Returns when the steady probe after the one at `begun` is due.
    async fn wait_for_turn(&self, address: SocketAddr, begun: Instant) {
        let own = self.specs.borrow().address;
        let members = self.schedule.borrow().members;
        let pause = self.servers.borrow().pause(&address, own, members);
        if pause.is_zero() {
            // No pause follows a probe that has timed out, so a silent server is noticed soon after its return.
            sleep_until(begun + PROBE_INTERVAL).await;
            return;
        }
        sleep(PROBE_INTERVAL).await;
        self.servers.send_if_modified(|all| all.demote(&address, ServerHealth::Stale));
        // Nodes that probed together drift apart.
        let pause = pause.mul_f64(0.5 + rand::random::<f64>());
        let mut servers = self.servers.subscribe();
        timeout(pause, servers.wait_for(|all| !all.has_ready())).await.ok();
    }

    async fn wait_for_request(&self, address: SocketAddr, begun: Instant) {
        sleep_until(begun + START_INTERVAL).await;
        let mut schedules = self.schedule.subscribe();
        schedules.wait_for(|schedule| schedule.requested.contains(&address)).await.ok();
    }

    fn request_probe(&self, address: SocketAddr) {
        self.schedule.send_if_modified(|schedule| schedule.requested.insert(address));
    }

    /// Probes on new connections while no server is ready, and returns at the first success. A probe that was sent
    /// to a silent server may stay unanswered after its return.
    async fn probe_again(&self, address: SocketAddr) {
        let mut ticks = interval_at(Instant::now() + PROBE_INTERVAL, PROBE_INTERVAL);
        loop {
            ticks.tick().await;
            let mut client = KubernetesApiClient::new(&self.specs, address, self.tls);
            if !self.has_ready_server() && client.probe("/readyz", PROBE_INTERVAL).await.is_ok() {
                return;
            }
        }
    }

    /// Returns true if it has changed, unless a stale server is confirmed.
    fn set_health(&self, address: SocketAddr, health: ServerHealth) -> bool {
        let is_confirmed = health.is_ready() && self.is_stale(address);
        let has_changed = self.servers.send_if_modified(|servers| {
            servers
                .0
                .get_mut(&address)
                .is_some_and(|known| std::mem::replace(known, health) != health)
        });
        has_changed && !is_confirmed
    }

    fn is_stale(&self, address: SocketAddr) -> bool {
        self.servers.borrow().0.get(&address) == Some(&ServerHealth::Stale)
    }

    /// Opens the port of the endpoint.
    pub fn listen() -> io::Result<TcpListener> {
        kept_sockets::tcp(LOCAL_ENDPOINT).map_err(failed(format!("listen on {LOCAL_ENDPOINT}")))
    }

    /// Serves connections until the future is dropped.
    pub async fn serve(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            self.connections.open.store(connections.len(), Relaxed);
            tokio::select! {
                Some(_) = connections.join_next() => {}
                () = self.paused.cancelled(), if !self.short.is_closed() => {
                    self.short.close();
                }
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS && !self.short.is_closed() => match accepted {
                    Ok((client, _)) => drop(connections.spawn(self.track(self.clone().relay(client)))),
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            }
        }
    }

    /// Leaves new connections to the next `musterd`. Returns once the short ones have ended.
    pub async fn pause(&self) {
        self.paused.cancel();
        timeout(SHORT_CONNECTION, self.short.wait()).await.ok(); // a client may be slow
    }

    fn track<F: Future>(&self, relay: F) -> impl Future<Output = F::Output> + use<F> {
        let short = self.short.token();
        let mut relay = Box::pin(relay);
        async move {
            if let Ok(ended) = timeout(SHORT_CONNECTION, &mut relay).await {
                return ended;
            }
            drop(short);
            relay.await
        }
    }

    async fn relay(self, mut client: TcpStream) -> io::Result<()> {
        self.connections.accepted.fetch_add(1, Relaxed);
        let connected = timeout(HOLD_TIME, self.connect()).await;
        self.connections.failed.fetch_add(connected.is_err().into(), Relaxed);
        let (address, mut server) = connected?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let mut servers = self.servers.subscribe();
        let ((from_client, mut to_client), (mut from_server, to_server)) =
            (client.split(), server.split());
        let replies = async {
            let mut buffer = RelayBuffer::new();
            while let bytes @ [_, ..] = buffer.read(&mut from_server).await? {
                to_client.write_all(bytes).await?;
            }
            to_client.shutdown().await
        };
        let both = async {
            tokio::try_join!(self.relay_requests(from_client, to_server, address), replies)
        };
        tokio::select! {
            copied = both => copied.map(drop),
            _ = servers.wait_for(|servers| servers.must_close(&address)) => Ok(()),
        }
    }

    /// Copies what the client sends, with the pause of a [`planned_stop`].
    async fn relay_requests(
        &self,
        mut client: ReadHalf<'_>,
        mut server: WriteHalf<'_>,
        address: SocketAddr,
    ) -> io::Result<()> {
        let mut buffer = RelayBuffer::new();
        let mut bytes = buffer.read(&mut client).await?;
        let is_http2 = offers_http2(bytes);
        while !bytes.is_empty() {
            if let Some(end) = self.pause_end(address).filter(|_| is_http2) {
                sleep_until(end).await;
            }
            server.write_all(bytes).await?;
            bytes = buffer.read(&mut client).await?;
        }
        server.shutdown().await
    }

    fn pause_end(&self, server: SocketAddr) -> Option<Instant> {
        self.stops.borrow().pause_end(&server, Instant::now())
    }

    /// Starts again when the health of a server changes, so that silent ones do not delay one that has returned.
    async fn connect(&self) -> (SocketAddr, TcpStream) {
        let mut servers = self.servers.subscribe();
        loop {
            tokio::select! {
                biased;
                connected = self.try_candidates() => return connected,
                _ = servers.changed() => {}
            }
        }
    }

    async fn try_candidates(&self) -> (SocketAddr, TcpStream) {
        loop {
            let own = self.specs.borrow().address;
            let candidates = self.servers.borrow().candidates(own, rand::random::<u16>().into());
            for address in candidates.into_iter().filter(|one| self.pause_end(*one).is_none()) {
                if self.is_stale(address) {
                    // The probe's result changes its health, and `connect` starts again.
                    self.request_probe(address);
                    sleep(CONNECT_TIMEOUT).await;
                    continue;
                }
                if let Some(stream) = self.open(address).await {
                    return (address, stream);
                }
                self.request_probe(address);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Connects to a server. One that no probe vouches for must first show that it is of this cluster.
    async fn open(&self, address: SocketAddr) -> Option<TcpStream> {
        let connect =
            async || timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok();
        let is_probed = self.servers.borrow().0.get(&address) == Some(&ServerHealth::Ready);
        let cluster = self.specs.borrow().cluster;
        if let Some(name) = cluster.filter(|_| !is_probed).map(cluster_api_name) {
            let checked = Box::pin(name_check::run(connect().await?, name));
            timeout(PROBE_TIMEOUT, checked).await.ok()?.ok()?;
        }
        connect().await
    }
}
