//! The DNS server for the pods of this node. It answers for the cluster's zone from a local copy of the
//! services, and forwards everything else.

mod answer;
mod cache;
mod client_tasks;
mod clients;
mod datagrams;
mod decode;
mod encode;
mod exchange;
mod forward;
#[cfg(test)]
mod forward_tests;
#[cfg(test)]
mod fuzz;
mod last_zone;
mod lookup;
mod loops;
mod objects;
mod overrides;
mod port;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod zone;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_types::ClusterId;
use muster_types::dns::{DNS_PORT, DnsSettings};
use muster_types::error::chain;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::{Receiver, Sender};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use self::answer::Reply;
use self::client_tasks::ClientTasks;
use self::clients::SourceCache;
use self::datagrams::DatagramSocket;
use self::exchange::Protocol;
use self::forward::Forwarder;
use self::last_zone::LastZone;
use self::objects::{EndpointSlice, Service};
use self::overrides::Overrides;
use self::settings::{LastSettings, RESOLV_CONF, with_upstreams};
use crate::api::KubernetesApiClient;
use crate::api::watch::{self, WatchCache, WatchedObjects};
use crate::host::DNS_ZONE_FILE;
use crate::kept_sockets;
use crate::network::kernel;
use crate::spec::{KeyFile, SpecReceiver};

pub use self::loops::find_loops;
pub use self::port::port_problem;
pub use self::zone::Zone;

/// Largest query in a datagram, in bytes.
const MAX_QUERY: usize = 4096;

/// Most queries over UDP that wait for another server. Further ones get SERVFAIL; those for the zone never wait.
const MAX_FORWARDS: usize = 1024;

/// Most TCP connections.
const MAX_CONNECTIONS: usize = 256;

/// Time limit for the next query of a connection and its reply.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Shortest interval between two versions of the zone, and the delay after a failed accept.
const PAUSE: Duration = Duration::from_millis(250);

/// Shortest interval between two writes of the zone. It is less than the time to live of a record.
const WRITE_PAUSE: Duration = Duration::from_secs(2);

/// Interval at which the node's interface is read.
const INTERFACE_INTERVAL: Duration = Duration::from_secs(30);

/// Interval at which resolv.conf is read, and at which servers that have failed are probed for a loop.
const UPSTREAM_INTERVAL: Duration = Duration::from_secs(5);

/// Shortest interval between two warnings of a dropped query. Any machine on the link can cause them.
const WARNING_INTERVAL: Duration = Duration::from_mins(5);

/// A reader of a [`WatchCache`].
type Changes<T> = Receiver<Option<WatchedObjects<T>>>;

/// Totals since the start of a server.
#[derive(Debug, Default)]
pub struct DnsCounters {
    pub replies: AtomicU64,
    /// Replies with SERVFAIL.
    pub failures: AtomicU64,
    /// Queries that were passed to another server.
    pub forwards: AtomicU64,
    /// Queries for another server that the cache has answered.
    pub cache_hits: AtomicU64,
    /// Datagrams and connections from other sources than pods and this machine.
    pub rejections: AtomicU64,
}

/// All that depends on the settings. A change of them starts with an empty cache.
#[derive(Debug)]
struct Resolver {
    /// With the upstreams filled in.
    settings: DnsSettings,
    overrides: Overrides,
    forwarder: Forwarder,
}

impl Resolver {
    fn new(settings: DnsSettings, cluster: ClusterId) -> Arc<Self> {
        let (overrides, forwarder) =
            (Overrides::new(&settings, cluster), Forwarder::new(&settings));
        Arc::new(Self { settings, overrides, forwarder })
    }
}

/// The server, with its sockets.
#[derive(Debug)]
pub struct DnsServer {
    udp: DatagramSocket,
    tcp: TcpListener,
    specs: SpecReceiver,
    zone: Sender<Arc<Zone>>,
    last_zone: LastZone,
    last_settings: LastSettings,
    resolver: Sender<Arc<Resolver>>,
    /// Name of the interface with the node's address. Only another pod network needs it.
    node_interface: Sender<Option<String>>,
    sources: Mutex<SourceCache>,
    warned_at: Mutex<Option<Instant>>,
    counters: Arc<DnsCounters>,
}

impl DnsServer {
    /// Adds the server's address to this machine and listens on it. Starts with the zone and the settings of an earlier
    /// process.
    pub async fn listen(
        specs: &SpecReceiver,
        cluster: ClusterId,
        state_dir: &Path,
    ) -> io::Result<Self> {
        let address = SocketAddr::new(specs.borrow().dns_address(), DNS_PORT);
        kernel::add_local_address(address.ip())?;
        let refused = |error| port::cannot_listen(address, error);
        let udp = DatagramSocket::new(kept_sockets::udp(address).map_err(refused)?)?;
        let tcp = kept_sockets::tcp(address).map_err(refused)?;
        // Queries wait in the sockets meanwhile.
        let last_zone = LastZone { path: DNS_ZONE_FILE.into(), cluster };
        let (file, spec) = (last_zone.clone(), Arc::clone(&specs.borrow()));
        let zone = Sender::new(Arc::new(spawn_blocking(move || file.read(&spec.network)).await?));
        let last_settings = LastSettings::in_directory(state_dir);
        let (file, current) = (last_settings.clone(), specs.borrow().dns.clone());
        let read =
            move || with_upstreams(current.unwrap_or_else(|| file.read()), RESOLV_CONF.as_ref());
        let resolver = Sender::new(Resolver::new(spawn_blocking(read).await?, cluster));
        Ok(Self {
            udp,
            tcp,
            specs: specs.clone(),
            zone,
            last_zone,
            last_settings,
            resolver,
            node_interface: Sender::default(),
            sources: Mutex::default(),
            warned_at: Mutex::default(),
            counters: Arc::default(),
        })
    }

    pub fn counters(&self) -> Arc<DnsCounters> {
        Arc::clone(&self.counters)
    }

    /// Returns a future that ends once the server has read the services from the API.
    pub fn first_sync(&self) -> impl Future<Output = ()> + use<> {
        let mut zone = self.zone.subscribe();
        async move {
            zone.changed().await.ok(); // it fails only after the server has ended
        }
    }

    /// Serves until the future is dropped.
    pub async fn serve(self) {
        let this = Arc::new(self);
        tokio::join!(
            this.follow_interface(),
            Box::pin(this.follow_settings()),
            Box::pin(this.watch_for_loops()),
            this.serve_udp(),
            this.serve_tcp(),
            Box::pin(this.follow_services())
        );
    }

    async fn follow_services(&self) {
        if self.specs.clone().wait_for(|spec| spec.has_keys()).await.is_err() {
            return;
        }
        let (services, slices) = (WatchCache::default(), WatchCache::default());
        let rebuild = async {
            let (mut services, mut slices) = (services.subscribe(), slices.subscribe());
            loop {
                let (services, slices) = next_version(&mut services, &mut slices).await;
                let zone = Zone::new(&self.specs.borrow().network);
                if let Ok(zone) = spawn_blocking(move || zone.with(services, slices)).await {
                    self.zone.send_replace(Arc::new(zone));
                }
                sleep(PAUSE).await;
            }
        };
        // kube-proxy may read exactly what DNS needs.
        let client = || KubernetesApiClient::local(&self.specs, KeyFile::ProxyClient);
        let record = self.record_zone(services.subscribe(), slices.subscribe());
        tokio::join!(
            watch::run(client(), &services),
            watch::run(client(), &slices),
            rebuild,
            record
        );
    }

    /// Keeps the file for the next process current.
    async fn record_zone(
        &self,
        mut services: Changes<Service>,
        mut slices: Changes<EndpointSlice>,
    ) {
        let mut has_failed = false;
        loop {
            let (services, slices) = next_version(&mut services, &mut slices).await;
            let file = self.last_zone.clone();
            if let Ok(written) = spawn_blocking(move || file.write(services, slices)).await {
                if !has_failed && let Err(error) = &written {
                    warn!(error = chain(error), "cannot record the DNS zone for a restart");
                }
                has_failed = written.is_err();
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    async fn follow_interface(&self) {
        loop {
            let spec = Arc::clone(&self.specs.borrow());
            if !spec.network.has_bridge
                && let Ok((name, _)) = kernel::interface_with(spec.address)
            {
                self.node_interface.send_replace(Some(name));
            }
            sleep(INTERFACE_INTERVAL).await;
        }
    }

    /// Applies the operator's settings and the servers of resolv.conf, and records the former for the next process.
    async fn follow_settings(&self) {
        let (mut specs, mut recorded) = (self.specs.clone(), None);
        loop {
            let (current, file) =
                (specs.borrow_and_update().dns.clone(), self.last_settings.clone());
            let is_new = current != recorded;
            recorded.clone_from(&current);
            let read = spawn_blocking(move || {
                let settings = current.unwrap_or_else(|| file.read());
                if is_new && let Err(error) = file.write(&settings) {
                    warn!(error = chain(&error), "cannot record the settings of DNS for a restart");
                }
                with_upstreams(settings, RESOLV_CONF.as_ref())
            });
            if let Ok(settings) = read.await
                && settings != self.resolver().settings
            {
                self.resolver.send_replace(Resolver::new(settings, self.last_zone.cluster));
            }
            tokio::select! {
                Ok(()) = specs.changed() => {}
                () = sleep(UPSTREAM_INTERVAL) => {}
            }
        }
    }

    async fn watch_for_loops(&self) {
        loop {
            sleep(UPSTREAM_INTERVAL).await;
            self.resolver().forwarder.check_loops(self.last_zone.cluster).await;
        }
    }

    fn resolver(&self) -> Arc<Resolver> {
        Arc::clone(&self.resolver.borrow())
    }

    /// Returns true for a pod or this machine. Warns of any other source.
    fn is_client(&self, source: IpAddr) -> bool {
        let spec = Arc::clone(&self.specs.borrow());
        if clients::is_configured(&spec, source) {
            return true;
        }
        let route = || kernel::interface_to(source, self.udp.as_fd());
        let look_up =
            || clients::is_routed_to_pod(&spec, self.node_interface.borrow().as_deref(), route);
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        if sources.is_client(source, Instant::now(), look_up) {
            return true;
        }
        self.counters.rejections.fetch_add(1, Relaxed);
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            warn!(%source, "DNS query dropped; if it is a pod's, give pods addresses in cluster.network.podSubnet");
        }
        false
    }

    /// Answers from the local sources and from the cache.
    fn reply(&self, request: &[u8], protocol: Protocol) -> Option<Reply> {
        let (zone, resolver) = (Arc::clone(&self.zone.borrow()), self.resolver());
        let mut reply = Reply::to(request, protocol, &zone, &resolver.overrides)?;
        if let Some(answer) =
            reply.upstream.as_ref().and_then(|query| resolver.forwarder.cached(query))
            && let Some(query) = reply.upstream.take()
        {
            self.counters.cache_hits.fetch_add(1, Relaxed);
            reply.complete(&query, answer);
        }
        Some(reply)
    }

    /// Counts and encodes a reply.
    fn encode(&self, reply: &Reply) -> Option<Vec<u8>> {
        self.counters.replies.fetch_add(1, Relaxed);
        self.counters.failures.fetch_add(reply.is_failure().into(), Relaxed);
        reply.encode()
    }

    /// Asks another server if the reply needs that, and encodes it.
    async fn finish(&self, mut reply: Reply) -> io::Result<Vec<u8>> {
        if let Some(query) = reply.upstream.take() {
            self.counters.forwards.fetch_add(1, Relaxed);
            if let Some(answer) = self.resolver().forwarder.ask(&query).await {
                reply.complete(&query, answer);
            }
        }
        Ok(self.encode(&reply).ok_or(io::ErrorKind::InvalidData)?)
    }

    async fn serve_udp(self: &Arc<Self>) {
        let (_guard, this) = (self.udp.close_on_drop(), Arc::clone(self));
        if let Err(error) = spawn_blocking(move || this.answer_datagrams()).await
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
    }

    /// Blocks until the socket is closed.
    fn answer_datagrams(self: &Arc<Self>) {
        let (mut forwards, mut buffer) = (ClientTasks::new(MAX_FORWARDS), vec![0; MAX_QUERY]);
        while let Some((length, client)) = self.udp.receive(&mut buffer) {
            if !self.is_client(client.ip()) {
                continue;
            }
            let Some(reply) = self.reply(&buffer[..length], Protocol::Udp) else { continue };
            if reply.upstream.is_some()
                && let Some(permit) = forwards.try_acquire(client.ip())
            {
                let this = Arc::clone(self);
                forwards.spawn(permit, async move {
                    if let Ok(bytes) = this.finish(reply).await {
                        this.udp.send(&bytes, client);
                    }
                });
            } else if let Some(bytes) = self.encode(&reply) {
                self.udp.send(&bytes, client);
            }
        }
    }

    async fn serve_tcp(self: &Arc<Self>) {
        let mut connections = ClientTasks::new(MAX_CONNECTIONS);
        loop {
            let Ok((mut stream, client)) = self.tcp.accept().await else {
                sleep(PAUSE).await;
                continue;
            };
            if self.is_client(client.ip())
                && let Some(permit) = connections.try_acquire(client.ip())
            {
                let this = Arc::clone(self);
                connections.spawn(permit, async move {
                    while let Ok(Ok(())) = timeout(TCP_TIMEOUT, this.answer_next(&mut stream)).await
                    {
                    }
                });
            }
        }
    }

    async fn answer_next(&self, stream: &mut TcpStream) -> io::Result<()> {
        let request = exchange::read_message(stream).await?;
        let reply = self.reply(&request, Protocol::Tcp).ok_or(io::ErrorKind::InvalidData)?;
        exchange::write_message(stream, &self.finish(reply).await?).await
    }
}

/// Waits until both collections are known and one has changed. Returns their copies.
async fn next_version(
    services: &mut Changes<Service>,
    slices: &mut Changes<EndpointSlice>,
) -> (WatchedObjects<Service>, WatchedObjects<EndpointSlice>) {
    loop {
        tokio::select! {
            _ = services.changed() => {}
            _ = slices.changed() => {}
        }
        let both = services.borrow_and_update().clone().zip(slices.borrow_and_update().clone());
        if let Some(both) = both {
            return both;
        }
    }
}
