//! Peers on the same link, by mDNS and DNS-SD (RFC 6762, RFC 6763): service `_muster._udp.local.`.
//!
//! Announces and browses only on interfaces whose address the settings choose. The announcement
//! carries the short node id, the port, a protocol version and a tag of the token's public id, so
//! that two clusters on one link do not dial each other. It carries nothing derived from the
//! secret. A control-plane member with another token adds the founding token's tag, so that new
//! machines with that token find it. A token of `token create` is in no member's announcement, so a
//! machine with such a token takes every node on the link as a hint.
//!
//! The library may lose events (mdns-sd 0.21.7). The goodbye of an unknown instance enters its
//! cache. If that instance announces itself within the same second, the library never reports it.
//! This happens when all nodes of a link are restarted at once. So this module browses again
//! periodically, which makes the library report its whole cache.
//!
//! A responder does not repeat a multicast answer within one second (RFC 6762 section 6). So a node
//! that has just started may hear other new nodes, which announce themselves, a second before those
//! that have been there for long. `SEARCH_TIME` allows for that.
//!
//! (The library briefly joins the multicast group on every interface before the selection applies;
//! it sends no mDNS message there.)

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use mdns_sd::{
    DaemonEvent, IfKind, IfPredicate, Receiver, ResolvedService, ScopedIp, ServiceDaemon,
    ServiceEvent, ServiceInfo,
};
use muster_types::NodeId;
use muster_types::backoff::Backoff;
use muster_types::error::chain;
use muster_types::text::counted;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::{MAX_HINTS_PER_SOURCE, Reporter};

/// The DNS-SD service type.
pub const SERVICE: &str = "_muster._udp.local.";
/// Version of the announcement format (TXT key `v`).
const VERSION: &str = "1";
/// Maximum number of instances to keep: more than any link should have, few enough for memory.
const MAX_INSTANCES: usize = 256;
/// Delay after a failure of the library.
const RETRY: Duration = Duration::from_secs(5);
/// Time after which every responder on the link has been heard, by RFC 6762: up to 120 ms before the
/// first query (section 5.2), one second in which a responder may not repeat its answer (section 6) and
/// after which the query is repeated, and up to 120 ms before the answer (section 6).
const ANSWER_TIME: Duration = Duration::from_millis(1240);
/// Duration of a search: the library reports its whole cache at the end of [`ANSWER_TIME`].
const SEARCH_TIME: Duration = Duration::from_millis(1300);
/// Delay before browsing again after a search. It doubles each time, up to the maximum.
const BROWSE_DELAY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(2));
/// Maximum number of multicast groups, and so of interfaces, that one IPv4 socket can join.
const MEMBERSHIP_LIMIT: &str = "/proc/sys/net/ipv4/igmp_max_memberships";
/// Interval at which the library polls interfaces: a link may come up after the node.
const INTERFACES_EVERY_SECONDS: u32 = 2;

/// Returns true if an address is to be announced on its interface, given by name.
pub type InterfaceFilter = dyn Fn(&str, IpAddr) -> bool + Send + Sync;

/// Returns the public id of the founding token, if this node knows it by now.
pub type FoundingTokenId = dyn Fn() -> Option<String> + Send + Sync;

/// Settings of the announcement.
#[derive(Clone)]
pub struct MdnsSettings {
    /// This node.
    pub me: NodeId,
    /// The public id of this node's token.
    pub token_id: String,
    /// Called before each announcement.
    pub founding_token_id: Arc<FoundingTokenId>,
    /// Returns true while the nodes of any token are hints.
    pub wants_any_token: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Selects the addresses to announce, by interface and address. mDNS uses only their interfaces.
    pub interface_filter: Arc<InterfaceFilter>,
    /// Address of the interface that matters most, if the kernel does not allow all of them.
    pub main_address: Option<IpAddr>,
}

impl fmt::Debug for MdnsSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MdnsSettings").field("me", &self.me).finish_non_exhaustive()
    }
}

/// Distinguishes clusters on one link: 64 bits of a hash of the token's public id.
fn token_tag(token_id: &str) -> String {
    let hash = digest(&SHA256, format!("muster mdns tag 1\n{token_id}").as_bytes());
    let first = hash.as_ref()[..8].try_into().expect("SHA-256 has 32 bytes");
    format!("{:016x}", u64::from_be_bytes(first))
}

/// Announces and browses until the task is aborted.
pub(super) async fn run(settings: MdnsSettings, port: u16, mut reporter: Reporter) {
    loop {
        if let Err(error) = run_once(&settings, port, &mut reporter).await {
            warn!(error = chain(&error), retry_in = ?RETRY, "mDNS failed");
            reporter.answered = reporter.latest_search();
            reporter.report(BTreeSet::new(), format!("mDNS failed: {error}"), true).await;
        }
        reporter.wait(RETRY).await;
    }
}

/// Returns only when the library fails or drops the subscription.
async fn run_once(
    settings: &MdnsSettings,
    port: u16,
    reporter: &mut Reporter,
) -> Result<(), mdns_sd::Error> {
    let library = Library::start(settings, port)?;
    let interfaces = library.daemon.monitor()?;
    let mut events = library.browse()?;
    let mut link = LinkState::new(&settings.token_id, settings.me);
    link.wants_any_token = Arc::clone(&settings.wants_any_token);
    link.omitted = omitted_interfaces(settings);
    if let Some(omitted) = &link.omitted {
        warn!(omitted, "mDNS does not use all interfaces");
    }
    let mut backoff = BrowseBackoff::new();
    let mut next_browse = Instant::now() + backoff.next();
    let mut search = Some((reporter.latest_search(), Instant::now() + SEARCH_TIME));
    reporter.report(BTreeSet::new(), link.description(), false).await;
    loop {
        let search_end = async {
            match search {
                Some((number, end)) => {
                    sleep_until(end).await;
                    number
                }
                None => std::future::pending().await,
            }
        };
        let changed = tokio::select! {
            biased;
            event = events.recv_async() => {
                let Ok(event) = event else { return Ok(()) };
                link.apply(event)
            }
            interface = interfaces.recv_async() => {
                let Ok(interface) = interface else { return Ok(()) };
                if matches!(interface, DaemonEvent::IpAdd(_)) {
                    backoff = BrowseBackoff::new();
                    next_browse = Instant::now() + backoff.next();
                }
                false
            }
            () = reporter.next_search() => {
                backoff = BrowseBackoff::new();
                next_browse = Instant::now();
                search = Some((reporter.latest_search(), Instant::now() + SEARCH_TIME));
                false
            }
            () = sleep_until(next_browse) => {
                next_browse = Instant::now() + backoff.next();
                let before = std::mem::replace(&mut events, library.browse()?);
                // The library drops the old sender when it accepts the new subscription.
                let mut changed = false;
                while let Ok(event) = before.recv_async().await {
                    changed |= link.apply(event);
                }
                changed | link.next_turn()
            }
            number = search_end => {
                search = None;
                reporter.answered = number;
                true
            }
        };
        if changed {
            reporter.report(link.hints(), link.description(), false).await;
        }
    }
}

/// Describes the interfaces on which the kernel does not let one socket listen for multicast; `None` if
/// there are none.
fn omitted_interfaces(settings: &MdnsSettings) -> Option<String> {
    let limit = std::fs::read_to_string(MEMBERSHIP_LIMIT).ok()?.trim().parse::<usize>().ok()?;
    let interfaces = if_addrs::get_if_addrs().ok()?.into_iter();
    let selected = interfaces.filter(|one| (settings.interface_filter)(&one.name, one.ip()));
    let selected: BTreeSet<_> = selected.map(|one| one.index).collect();
    (selected.len() > limit).then(|| {
        format!(
            "{} of {} interfaces are not used, by the kernel's limit igmp_max_memberships; set \
             machine.network.subnets to choose them",
            selected.len() - limit,
            selected.len()
        )
    })
}

/// Delays between browse requests: the first one ends a search, then each is twice as long as the
/// previous one.
struct BrowseBackoff(Duration);

impl BrowseBackoff {
    fn new() -> Self {
        Self(ANSWER_TIME)
    }

    fn next(&mut self) -> Duration {
        let pause = self.0;
        let is_first = pause < BROWSE_DELAY.first;
        self.0 = if is_first { BROWSE_DELAY.first } else { BROWSE_DELAY.after(pause) };
        pause
    }
}

fn selected_interfaces(settings: &MdnsSettings) -> IfKind {
    let filter = Arc::clone(&settings.interface_filter);
    IfKind::Predicate(IfPredicate::new(move |interface| filter(&interface.name, interface.ip())))
}

/// Builds this node's announcement. Older versions ignore the key `f`.
fn own_service(settings: &MdnsSettings, port: u16) -> Result<ServiceInfo, mdns_sd::Error> {
    let short = settings.me.short();
    let host = format!("muster-{short}.local.");
    let mut txt = vec![("v", VERSION.to_owned()), ("t", token_tag(&settings.token_id))];
    let founding = (settings.founding_token_id)().filter(|id| *id != settings.token_id);
    txt.extend(founding.map(|id| ("f", token_tag(&id))));
    let mut me = ServiceInfo::new(SERVICE, &short, &host, "", port, &txt[..])?.enable_addr_auto();
    me.set_interfaces(vec![selected_interfaces(settings)]);
    // The name holds 50 bits of a hash of this node's key, so it is unique. Probing for
    // conflicts (RFC 6762 section 8.1) would cost the first 750 ms.
    me.set_requires_probe(false);
    Ok(me)
}

/// The library's thread with the announcement. Sends a goodbye and ends when dropped.
struct Library {
    daemon: ServiceDaemon,
    settings: MdnsSettings,
    port: u16,
}

impl Drop for Library {
    fn drop(&mut self) {
        self.daemon.shutdown().ok(); // on a full queue the thread ends with the process
    }
}

impl Library {
    /// Starts the library. Nothing is sent before the first [`Library::browse`].
    fn start(settings: &MdnsSettings, port: u16) -> Result<Self, mdns_sd::Error> {
        let library = Self { daemon: ServiceDaemon::new()?, settings: settings.clone(), port };
        library.daemon.disable_interface(IfKind::All)?;
        if let Some(address) = settings.main_address {
            library.daemon.enable_interface(address)?;
        }
        library.daemon.enable_interface(selected_interfaces(settings))?;
        library.daemon.set_ip_check_interval(INTERFACES_EVERY_SECONDS)?;
        Ok(library)
    }

    /// Sends a query within 120 ms and announces this node at its current addresses. The receiver
    /// first gets all instances in the library's cache.
    fn browse(&self) -> Result<Receiver<ServiceEvent>, mdns_sd::Error> {
        let events = self.daemon.browse(SERVICE)?;
        self.daemon.register(own_service(&self.settings, self.port)?)?;
        Ok(events)
    }
}

/// Instances announced on the link. A neighbour can announce any number of them, so the latest ones
/// take precedence: a node is dialled when it speaks, and then remembered by formation.
struct LinkState {
    token_tag: String,
    wants_any_token: Arc<dyn Fn() -> bool + Send + Sync>,
    me: String,
    instances: BTreeMap<String, Instance>,
    foreign: BTreeSet<String>,
    /// Number of announcements so far.
    announcements: u64,
    /// Number of times that the older instances have taken turns as hints.
    turns: usize,
    /// Interfaces that mDNS does not use although it should, in words.
    omitted: Option<String>,
}

/// A node that is a hint.
struct Instance {
    addresses: BTreeSet<SocketAddr>,
    /// Number of its latest announcement.
    latest: u64,
}

impl LinkState {
    fn new(token_id: &str, me: NodeId) -> Self {
        Self {
            token_tag: token_tag(token_id),
            wants_any_token: Arc::new(|| false),
            me: format!("{}.{SERVICE}", me.short()),
            instances: BTreeMap::new(),
            foreign: BTreeSet::new(),
            announcements: 0,
            turns: 0,
            omitted: None,
        }
    }

    /// Applies an event. Returns true if the known instances have changed.
    fn apply(&mut self, event: ServiceEvent) -> bool {
        match event {
            ServiceEvent::ServiceResolved(service) => self.resolved(&service),
            ServiceEvent::ServiceRemoved(_, name) => {
                self.foreign.remove(&name) | self.instances.remove(&name).is_some()
            }
            _ => false,
        }
    }

    fn resolved(&mut self, service: &ResolvedService) -> bool {
        let name = service.get_fullname().to_owned();
        if name == self.me {
            return false;
        }
        let has_tag =
            |key: &str| service.get_property_val_str(key) == Some(self.token_tag.as_str());
        let ours = service.get_property_val_str("v") == Some(VERSION)
            && (has_tag("t") || has_tag("f") || (self.wants_any_token)());
        if !ours {
            debug!(name, "another cluster on this link");
            let is_new = self.foreign.len() < MAX_INSTANCES && self.foreign.insert(name.clone());
            return is_new | self.instances.remove(&name).is_some();
        }
        let addresses: BTreeSet<_> = service
            .get_addresses()
            .iter()
            .map(|ip| socket_address(ip, service.get_port()))
            .take(MAX_HINTS_PER_SOURCE)
            .collect();
        self.foreign.remove(&name);
        debug!(name, ?addresses, "mDNS peer found");
        self.announced(name, addresses)
    }

    /// Records the addresses of an instance, in place of the oldest one if there are too many.
    fn announced(&mut self, name: String, addresses: BTreeSet<SocketAddr>) -> bool {
        self.announcements += 1;
        if self.instances.len() >= MAX_INSTANCES && !self.instances.contains_key(&name) {
            let oldest = self.instances.iter().min_by_key(|(_, instance)| instance.latest);
            let oldest = oldest.map(|(name, _)| name.clone());
            oldest.and_then(|oldest| self.instances.remove(&oldest));
        }
        let instance = Instance { addresses, latest: self.announcements };
        let addresses = instance.addresses.clone();
        let before = self.instances.insert(name, instance);
        before.is_none_or(|before| before.addresses != addresses)
    }

    /// Makes other instances hints if not all can be: the few of the control plane must get their turn. Returns true then.
    fn next_turn(&mut self) -> bool {
        self.turns += 1;
        self.instances.len() > MAX_HINTS_PER_SOURCE
    }

    /// Returns the addresses of the latest instances and of those whose turn it is, one of each first.
    fn hints(&self) -> BTreeSet<SocketAddr> {
        let mut latest: Vec<_> = self.instances.values().collect();
        latest.sort_by_key(|instance| Reverse(instance.latest));
        if latest.len() > MAX_HINTS_PER_SOURCE {
            let half = MAX_HINTS_PER_SOURCE / 2;
            let older = &mut latest[half..];
            older.rotate_left(self.turns * half % older.len());
        }
        let nth = |n| latest.iter().filter_map(move |instance| instance.addresses.iter().nth(n));
        let most = latest.iter().map(|instance| instance.addresses.len()).max().unwrap_or(0);
        (0..most).flat_map(nth).copied().take(MAX_HINTS_PER_SOURCE).collect()
    }

    fn description(&self) -> String {
        let found = match (self.instances.len(), self.foreign.len()) {
            (0, 0) => "no other node announces itself on this link".to_owned(),
            (0, foreign) => {
                format!("only nodes with another token on this link ({foreign})")
            }
            (nodes, _) => format!("{} on this link", counted(nodes, "node")),
        };
        let omitted = self.omitted.as_ref().map(|omitted| format!("; {omitted}"));
        found + &omitted.unwrap_or_default()
    }
}

/// Builds a socket address. A link-local address is reachable only through the interface on which
/// it was received.
fn socket_address(ip: &ScopedIp, port: u16) -> SocketAddr {
    match ip {
        ScopedIp::V6(v6) if v6.addr().is_unicast_link_local() => {
            SocketAddrV6::new(*v6.addr(), port, 0, v6.scope_id().index).into()
        }
        other => SocketAddr::new(other.to_ip_addr(), port),
    }
}

#[cfg(test)]
mod tests;
