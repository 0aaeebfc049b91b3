//! Sources of hints: addresses of possible nodes, from mDNS, DNS, the config and remembered peers.
//!
//! Every address is only a hint. The handshake authenticates the node that answers there; a wrong
//! or hostile hint costs one failed dial. No source can stop the node: a source that fails reports
//! it in [`DiscoverySources::state`] and retries.

pub mod dns;
pub mod mdns;
pub mod remembered;
pub mod static_peers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_types::address::is_one_machine;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span};

pub use remembered::RememberedPeer;

/// Maximum number of addresses per source: bounds the dials that a hostile answer can cause.
pub const MAX_HINTS_PER_SOURCE: usize = 64;

/// Number of a search for hints that no query can change: they answer every search.
const ALL_SEARCHES: u64 = u64::MAX;

/// Configuration of the sources.
#[derive(Debug, Clone)]
pub struct DiscoverySettings {
    /// This node's port, and the default for addresses without one.
    pub port: u16,
    /// Addresses that this node listens on: never offered as hints. See [`DiscoverySources::set_own_addresses`].
    pub own: BTreeSet<SocketAddr>,
    /// Static peers: `host:port`, `address:port`, or either without a port.
    pub static_peers: Vec<String>,
    /// DNS servers for every lookup; empty means that the system resolves names.
    pub servers: Vec<SocketAddr>,
    /// The domain that lists the nodes in DNS; `None` disables this source.
    pub domain: Option<String>,
    /// Settings of mDNS; `None` disables it.
    pub mdns: Option<mdns::MdnsSettings>,
    /// The file of remembered peers (`peers.json`).
    pub remembered: PathBuf,
}

/// A kind of source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiscoverySource {
    Static,
    Dns,
    Mdns,
    Remembered,
}

impl fmt::Display for DiscoverySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Static => "static",
            Self::Dns => "dns",
            Self::Mdns => "mdns",
            Self::Remembered => "remembered",
        })
    }
}

/// Latest report of one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoverySourceState {
    pub source: DiscoverySource,
    /// Current hints.
    pub hints: BTreeSet<SocketAddr>,
    /// Description for `musterctl status`, such as `no SRV record for _muster._udp.example.com`.
    pub description: String,
    /// True if the source could not be queried; the hints are then the last good result.
    pub failing: bool,
    /// Number of the last search that the hints answer; see [`DiscoverySources::searches`].
    pub answered: u64,
}

impl fmt::Display for DiscoverySourceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.source, self.description)
    }
}

/// Handle to all sources. Clones share the same sources, which end with the [`DiscoverySourcesTask`].
#[derive(Debug, Clone)]
pub struct DiscoverySources {
    hints: watch::Receiver<Arc<BTreeSet<SocketAddr>>>,
    answered: watch::Receiver<u64>,
    first_lookup: watch::Receiver<bool>,
    states: watch::Receiver<Arc<BTreeMap<DiscoverySource, DiscoverySourceState>>>,
    own: watch::Sender<BTreeSet<SocketAddr>>,
    searches: watch::Sender<u64>,
    remember: mpsc::Sender<Vec<RememberedPeer>>,
}

/// Task behind [`DiscoverySources`]: the caller spawns [`DiscoverySourcesTask::run`].
#[derive(Debug)]
pub struct DiscoverySourcesTask {
    settings: DiscoverySettings,
    stop: CancellationToken,
    hints: watch::Sender<Arc<BTreeSet<SocketAddr>>>,
    answered: watch::Sender<u64>,
    first_lookup: watch::Sender<bool>,
    states: watch::Sender<Arc<BTreeMap<DiscoverySource, DiscoverySourceState>>>,
    own: watch::Receiver<BTreeSet<SocketAddr>>,
    searches: watch::Receiver<u64>,
    remember: mpsc::Receiver<Vec<RememberedPeer>>,
}

impl DiscoverySources {
    /// Prepares the sources. Nothing is read or sent before the task runs.
    pub fn new(
        settings: DiscoverySettings,
        stop: CancellationToken,
    ) -> (Self, DiscoverySourcesTask) {
        let (hints, hints_seen) = watch::channel(Arc::default());
        let (states, states_seen) = watch::channel(Arc::default());
        let (own, own_seen) = watch::channel(settings.own.clone());
        let (answered, answered_seen) = watch::channel(0);
        let first_lookup = watch::Sender::new(is_in_first_lookup(&settings, &BTreeMap::new()));
        let (searches, searches_requested) = watch::channel(1);
        let (remember, to_remember) = mpsc::channel(4);
        let task = DiscoverySourcesTask {
            settings,
            stop,
            hints,
            answered,
            first_lookup,
            states,
            own: own_seen,
            searches: searches_requested,
            remember: to_remember,
        };
        let (hints, answered, states) = (hints_seen, answered_seen, states_seen);
        let first_lookup = task.first_lookup.subscribe();
        (Self { hints, answered, first_lookup, states, own, searches, remember }, task)
    }

    /// All addresses to dial now, without this node's own.
    pub fn hints(&self) -> watch::Receiver<Arc<BTreeSet<SocketAddr>>> {
        self.hints.clone()
    }

    /// The latest report of each enabled source.
    pub fn state(&self) -> Arc<BTreeMap<DiscoverySource, DiscoverySourceState>> {
        Arc::clone(&self.states.borrow())
    }

    /// Receiver of the reports in [`DiscoverySources::state`].
    pub fn states(&self) -> watch::Receiver<Arc<BTreeMap<DiscoverySource, DiscoverySourceState>>> {
        self.states.clone()
    }

    /// Replaces this node's own addresses after a change.
    pub fn set_own_addresses(&self, own: BTreeSet<SocketAddr>) {
        self.own.send_replace(own);
    }

    /// Number of the latest search. The first one, 1, begins at the start. Increasing the number makes
    /// all sources query immediately instead of at the next interval.
    pub fn searches(&self) -> watch::Sender<u64> {
        self.searches.clone()
    }

    /// Number of the last search that every source has answered, or failed to answer. All hints from
    /// it are published before the number.
    pub fn answered(&self) -> watch::Receiver<u64> {
        self.answered.clone()
    }

    /// True until the first lookups of DNS and of the static names have returned or failed. Their
    /// hints are published before it changes.
    pub fn first_lookup(&self) -> watch::Receiver<bool> {
        self.first_lookup.clone()
    }

    /// Replaces the peers on disk for the next start. Written asynchronously: a power cut may lose
    /// the latest list, but never corrupts the file. Ignored once the task has stopped.
    pub async fn remember(&self, peers: Vec<RememberedPeer>) {
        self.remember.send(peers).await.ok();
    }
}

impl DiscoverySourcesTask {
    /// Runs every source until `stop`.
    pub async fn run(self) {
        let Self {
            settings,
            stop,
            hints,
            answered,
            first_lookup,
            states,
            mut own,
            searches,
            remember,
        } = self;
        let (reports, mut inbox) = mpsc::channel(16);
        let mut tasks = JoinSet::new();
        let reporter = |source| Reporter {
            source,
            reports: reports.clone(),
            searches: searches.clone(),
            answered: 0,
        };
        spawn_sources(&mut tasks, &settings, remember, reporter);
        let enabled = tasks.len();
        let mut known: BTreeMap<DiscoverySource, DiscoverySourceState> = BTreeMap::new();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(report) = inbox.recv() => {
                    known.insert(report.source, report);
                    states.send_replace(Arc::new(known.clone()));
                }
                changed = own.changed() => if changed.is_err() {
                    // Every handle was dropped: no hint can be read any more.
                    break;
                },
            }
            let all = merge(&known, &own.borrow_and_update());
            hints.send_if_modified(|old| {
                let differs = **old != all;
                if differs {
                    *old = Arc::new(all);
                }
                differs
            });
            let is_running = is_in_first_lookup(&settings, &known);
            first_lookup.send_if_modified(|old| std::mem::replace(old, is_running) != is_running);
            if known.len() == enabled {
                let all = known.values().map(|state| state.answered).min();
                answered.send_if_modified(|old| std::mem::replace(old, all.unwrap_or(0)) != *old);
            }
        }
        tasks.shutdown().await;
    }
}

fn spawn_sources(
    tasks: &mut JoinSet<()>,
    settings: &DiscoverySettings,
    remember: mpsc::Receiver<Vec<RememberedPeer>>,
    reporter: impl Fn(DiscoverySource) -> Reporter,
) {
    let port = settings.port;
    let resolver = dns::DnsResolver::new(settings.servers.clone());
    let span = |source: DiscoverySource| info_span!("sources", %source);
    let path = settings.remembered.clone();
    tasks.spawn(
        remembered::run(path, reporter(DiscoverySource::Remembered), remember)
            .instrument(span(DiscoverySource::Remembered)),
    );
    if !settings.static_peers.is_empty() {
        let entries = settings.static_peers.clone();
        tasks.spawn(
            static_peers::run(entries, port, resolver.clone(), reporter(DiscoverySource::Static))
                .instrument(span(DiscoverySource::Static)),
        );
    }
    if let Some(domain) = settings.domain.clone() {
        tasks.spawn(
            dns::run(domain, port, resolver, reporter(DiscoverySource::Dns))
                .instrument(span(DiscoverySource::Dns)),
        );
    }
    if let Some(mdns) = settings.mdns.clone() {
        tasks.spawn(
            mdns::run(mdns, port, reporter(DiscoverySource::Mdns))
                .instrument(span(DiscoverySource::Mdns)),
        );
    }
}

fn is_in_first_lookup(
    settings: &DiscoverySettings,
    known: &BTreeMap<DiscoverySource, DiscoverySourceState>,
) -> bool {
    let is_silent =
        |source: DiscoverySource| known.get(&source).is_none_or(|state| state.answered == 0);
    (settings.domain.is_some() && is_silent(DiscoverySource::Dns))
        || (!settings.static_peers.is_empty() && is_silent(DiscoverySource::Static))
}

fn merge(
    known: &BTreeMap<DiscoverySource, DiscoverySourceState>,
    own: &BTreeSet<SocketAddr>,
) -> BTreeSet<SocketAddr> {
    known
        .values()
        .flat_map(|state| state.hints.iter().take(MAX_HINTS_PER_SOURCE))
        .filter(|address| is_dialable(address) && !own.contains(address))
        .copied()
        .collect()
}

fn is_dialable(address: &SocketAddr) -> bool {
    address.port() != 0 && is_one_machine(address.ip())
}

/// Reports the results of one source and waits for its next query.
#[derive(Debug)]
struct Reporter {
    source: DiscoverySource,
    reports: mpsc::Sender<DiscoverySourceState>,
    searches: watch::Receiver<u64>,
    /// Number of the last search that the next report answers.
    answered: u64,
}

impl Reporter {
    /// Replaces the report of this source.
    async fn report(&self, hints: BTreeSet<SocketAddr>, description: String, failing: bool) {
        let Self { source, answered, .. } = *self;
        let state = DiscoverySourceState { source, hints, description, failing, answered };
        // The task outlives its sources: a failed send means that the task is ending.
        self.reports.send(state).await.ok();
    }

    /// Number of the latest search, which a query that begins now will answer.
    fn latest_search(&mut self) -> u64 {
        *self.searches.borrow_and_update()
    }

    /// Waits for `pause` or for a new search; returns true for the latter. Cancel safe.
    async fn wait(&mut self, pause: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.next_search() => true,
            () = tokio::time::sleep(pause) => false,
        }
    }

    /// Waits for a new search; never returns once all handles were dropped. Cancel safe.
    async fn next_search(&mut self) {
        if self.searches.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_lookup_ends_once_dns_and_the_static_names_have_answered() {
        let settings = DiscoverySettings {
            port: 50_000,
            own: BTreeSet::new(),
            static_peers: vec!["cp-1".to_owned()],
            servers: Vec::new(),
            domain: Some("example.com".to_owned()),
            mdns: None,
            remembered: PathBuf::new(),
        };
        let state = |source: DiscoverySource, answered: u64| {
            let (hints, description) = (BTreeSet::new(), String::new());
            (source, DiscoverySourceState { source, hints, description, failing: false, answered })
        };
        assert!(is_in_first_lookup(&settings, &BTreeMap::new()));
        for (domain, names, expected) in [(0, 1, true), (1, 0, true), (1, 1, false)] {
            let known = BTreeMap::from([
                state(DiscoverySource::Dns, domain),
                state(DiscoverySource::Static, names),
                state(DiscoverySource::Mdns, 0),
            ]);
            assert_eq!(is_in_first_lookup(&settings, &known), expected);
        }
    }
}
