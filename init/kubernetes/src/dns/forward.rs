//! Queries for names outside of the cluster: the choice of servers, the cache, and the defence against loops.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use hickory_proto::op::Message;
use hickory_proto::rr::Name;
use muster_types::ClusterId;
use muster_types::dns::DnsSettings;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::cache::AnswerCache;
use super::exchange::{UpstreamQuery, is_conclusive};
use super::lookup::absolute;
use super::loops::is_loop;

/// Time limit for all servers together. Resolvers of pods wait for 5 s.
const TIMEOUT: Duration = Duration::from_millis(4500);

/// Time after which the next server is asked too. It is shorter if the last one would get no turn.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);

/// Size of the table of running queries at which the finished ones are dropped. Fewer can run at once.
const PRUNE_AT: usize = 2048;

type SharedAnswer = OnceCell<Option<Message>>;

/// The servers of one version of the settings.
#[derive(Debug)]
pub(super) struct Forwarder {
    /// The longest domain first, and the root last.
    routes: Vec<Route>,
    cache: AnswerCache,
    running: Mutex<HashMap<UpstreamQuery, Weak<SharedAnswer>>>,
}

/// A domain with its servers.
#[derive(Debug)]
struct Route {
    domain: Name,
    state: Mutex<RouteState>,
}

#[derive(Debug, Default)]
struct RouteState {
    /// The one that answered last is first, so that only a few queries wait for a server that is down.
    servers: Vec<SocketAddr>,
    /// Servers that are left out, because they forward to this cluster.
    loops: Vec<SocketAddr>,
    /// A query has waited in vain since the last search for loops.
    has_failed: bool,
}

impl Forwarder {
    pub(super) fn new(settings: &DnsSettings) -> Self {
        let stubs = settings.stub_domains.iter();
        let stubs = stubs.filter_map(|(domain, servers)| Some((absolute(domain)?, servers)));
        let route = |(domain, servers): (Name, &Vec<SocketAddr>)| {
            let state = RouteState { servers: servers.clone(), ..RouteState::default() };
            Route { domain, state: Mutex::new(state) }
        };
        let mut routes: Vec<_> =
            stubs.chain([(Name::root(), &settings.upstreams)]).map(route).collect();
        routes.sort_by_key(|route| std::cmp::Reverse(route.domain.iter().len()));
        Self { routes, cache: AnswerCache::new(settings.cache_size), running: Mutex::default() }
    }

    pub(super) fn cached(&self, query: &UpstreamQuery) -> Option<Message> {
        self.cache.get(query, Instant::now().into_std())
    }

    /// Returns the first conclusive answer, or else the last error of a server.
    ///
    /// Equal queries share one exchange. So one that returns through a loop waits for itself, and causes no other.
    pub(super) async fn ask(&self, query: &UpstreamQuery) -> Option<Message> {
        let ask = || async {
            let route =
                self.routes.iter().find(|route| route.domain.zone_of(query.query.name()))?;
            let mut answer = route.ask(query).await?;
            self.cache.insert(query, &mut answer, Instant::now().into_std());
            Some(answer)
        };
        self.join(query).get_or_init(ask).await.clone()
    }

    fn join(&self, query: &UpstreamQuery) -> Arc<SharedAnswer> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let known = running.get(query).and_then(Weak::upgrade);
        known.filter(|answer| !answer.initialized()).unwrap_or_else(|| {
            if running.len() >= PRUNE_AT {
                running.retain(|_, answer| answer.strong_count() > 0);
            }
            let answer = Arc::default();
            running.insert(query.clone(), Arc::downgrade(&answer));
            answer
        })
    }

    /// Probes the servers of each domain that has failed or has a loop. Leaves out those that are one.
    pub(super) async fn check_loops(&self, cluster: ClusterId) {
        let mut checks = Vec::new();
        for route in &self.routes {
            let mut state = route.state();
            let has_failed = std::mem::take(&mut state.has_failed);
            for server in &state.servers {
                if has_failed || state.loops.contains(server) {
                    checks.push(route.check_loop(*server, cluster));
                }
            }
        }
        join_all(checks).await;
    }
}

impl Route {
    fn state(&self) -> MutexGuard<'_, RouteState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the next server when one fails or is slow. A slow one may still be the first to answer.
    async fn ask(&self, query: &UpstreamQuery) -> Option<Message> {
        let servers: Vec<_> = {
            let state = self.state();
            state.servers.iter().copied().filter(|server| !state.loops.contains(server)).collect()
        };
        let delay = NEXT_SERVER_DELAY.min(TIMEOUT / u32::try_from(servers.len() + 1).ok()?);
        let start = Instant::now();
        let deadline = start + TIMEOUT;
        let (mut waiting, mut running, mut error) = (servers.iter(), FuturesUnordered::new(), None);
        while Instant::now() < deadline {
            if let Some(&server) = waiting.next() {
                running.push(async move { (server, query.send(server).await) });
            }
            let until = if waiting.len() == 0 { deadline } else { Instant::now() + delay };
            match timeout_at(until, running.next()).await {
                Ok(Some((server, Ok(answer)))) if is_conclusive(&answer) => {
                    self.state().servers.sort_by_key(|other| *other != server);
                    return Some(answer);
                }
                Ok(Some((_, answer))) => error = answer.ok().or(error),
                Ok(None) => break,
                Err(_) => {}
            }
        }
        // A query in a loop ends by a time limit: that of this server, or that of the other.
        self.state().has_failed |= start.elapsed() >= NEXT_SERVER_DELAY;
        error
    }

    async fn check_loop(&self, server: SocketAddr, cluster: ClusterId) {
        let (is_loop, domain) = (is_loop(server, &self.domain, cluster).await, &self.domain);
        let mut state = self.state();
        match (state.loops.contains(&server), is_loop) {
            (false, true) => {
                warn!(%server, %domain, "DNS forwarding loop: this server forwards to the cluster's DNS and is left out; give it another upstream, or set cluster.network.dns.upstreams");
                state.loops.push(server);
            }
            (true, false) => {
                info!(%server, %domain, "DNS forwarding loop has ended");
                state.loops.retain(|other| *other != server);
            }
            (false, false) | (true, true) => {}
        }
    }
}
