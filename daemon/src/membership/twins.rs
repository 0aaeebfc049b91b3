//! Finds a *twin*: another machine that runs with this member's key. Only a handshake with that key counts, so no
//! record of an earlier start can cause a false alarm. It all uses `muster-hello/1`, whose sessions replace no other.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use muster_messages::hello::{Presence, RenewRequest, TwinQuery, TwinReport};
use muster_transport::endpoint::{DirectoryEntry, Endpoint, MemberDirectory};
use muster_types::address::parse_addresses;
use muster_types::error::chain;
use muster_types::{NodeId, Role};
use tokio::time::{sleep, timeout};
use tracing::debug;

/// Time limit for a control-plane node to find a twin for a member.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for a whole search, and so the delay of a start at a new address.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which a start waits for the cluster's record of its addresses. The control plane may be off.
const RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// Delay before the next control-plane node is asked for that record. Usually the first one is enough.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(50);

/// Workers that are asked in their place.
const MAX_ASKED_WORKERS: usize = 8;

/// Difference of two starts up to which their clocks decide: more than an answer takes.
const CLOSE_STARTS_MS: u64 = 5_000;

/// Another running instance of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Twin {
    pub(crate) address: SocketAddr,
    /// `None` for a version before 0.3.0.
    pub(crate) presence: Option<Presence>,
}

impl Twin {
    /// Returns true if a machine that is about to start must leave the identity to this twin. Only a worker takes it
    /// back from a machine that has replaced it: the twin of a control-plane node may have the newest data.
    pub(crate) fn stops_start(&self, role: Role, is_at_home: bool) -> bool {
        let is_replacement = self.presence.is_some_and(|twin| !twin.is_at_home);
        !(role == Role::Worker && is_at_home && is_replacement)
    }

    /// Returns true if a running instance must leave the identity to this twin. Both come to the same result. Of a
    /// control-plane node the earlier one stays, wherever it runs: it has the newer data.
    pub(crate) fn outranks(&self, own: &Presence, role: Role) -> bool {
        let Some(twin) = &self.presence else { return false };
        // A machine that returns may have a wrong clock. But the times of two close starts depend on who asks.
        let are_apart = twin.running_ms.abs_diff(own.running_ms) > CLOSE_STARTS_MS;
        let rank = |one: &Presence| {
            let age = Reverse(if are_apart { one.running_ms } else { 0 });
            (role == Role::Worker && !one.is_at_home, age, one.started_ms, one.instance)
        };
        rank(twin) < rank(own)
    }
}

/// The search of one member.
#[derive(Debug)]
pub(crate) struct TwinSearch<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) directory: &'a MemberDirectory,
    pub(crate) me: NodeId,
    /// That of the caller, which may reach itself.
    pub(crate) instance: u64,
}

impl TwinSearch<'_> {
    /// Looks for a twin of a machine with the addresses `own`, unless its disk and the cluster know no other address.
    pub(crate) async fn before_start(&self, own: &[SocketAddr]) -> Option<Twin> {
        let mut suspects = other_addresses(self.directory, &self.me, own);
        if suspects.is_empty() {
            suspects = self.recorded_addresses().await;
            suspects.retain(|address| !own.contains(address));
        }
        if suspects.is_empty() {
            return None;
        }
        self.find(&suspects).await
    }

    /// Dials the suspects. The control plane looks too, because two machines may reach it and not each other.
    pub(crate) async fn find(&self, suspects: &[SocketAddr]) -> Option<Twin> {
        let query = TwinQuery { other_than: self.instance, is_held: false };
        let through = async |(node, address): (NodeId, SocketAddr)| {
            let report = ask(self.endpoint, node, address, query).await.ok()??;
            Some(Twin { address: report.twin_address.parse().ok()?, presence: report.twin })
        };
        let indirect = first(self.witnesses().into_iter().map(through));
        let found = async {
            tokio::select! {
                Some(twin) = probe(self.endpoint, self.me, suspects, self.instance) => Some(twin),
                Some(twin) = indirect => Some(twin),
                else => None,
            }
        };
        timeout(SEARCH_TIMEOUT, found).await.ok()?
    }

    /// Tells the control plane that this machine does not start. The original may be all of it.
    pub(crate) async fn announce_hold(&self, twin: Option<SocketAddr>) {
        let mut nodes = self.witnesses();
        nodes.extend(twin.map(|address| (self.me, address)));
        let query = TwinQuery { other_than: 0, is_held: true };
        let calls = nodes.into_iter().map(|(node, at)| ask(self.endpoint, node, at, query));
        timeout(SEARCH_TIMEOUT, join_all(calls)).await.ok(); // the next round repeats it
    }

    async fn recorded_addresses(&self) -> Vec<SocketAddr> {
        let from = async |((node, address), turn): ((NodeId, SocketAddr), u32)| {
            sleep(NEXT_NODE_DELAY * turn).await;
            let report = ask(self.endpoint, node, address, TwinQuery::default()).await.ok()?;
            // An older version knows of no twins, and is no reason to wait.
            Some(report.map_or_default(|report| parse_addresses(&report.addresses)))
        };
        let mut asked = self.witnesses();
        // Only the workers can tell the only control-plane node that a copy has taken its place.
        if asked.is_empty() {
            let others = self.directory.iter().filter(|(node, _)| **node != self.me);
            let address = |(node, peer): (&NodeId, &Arc<DirectoryEntry>)| {
                Some((*node, *peer.addresses.first()?))
            };
            asked.extend(others.filter_map(address).take(MAX_ASKED_WORKERS));
        }
        let answer = first(asked.into_iter().zip(0..).map(from));
        timeout(RECORD_TIMEOUT, answer).await.ok().flatten().unwrap_or_default()
    }

    fn witnesses(&self) -> Vec<(NodeId, SocketAddr)> {
        let address = |node| Some((node, *self.directory.get(&node)?.addresses.first()?));
        witnesses(self.directory, self.me).into_iter().filter_map(address).collect()
    }
}

/// Returns the other control-plane nodes, in an order that depends on the identity only. So both machines with one
/// identity begin with the same one.
pub(crate) fn witnesses(directory: &MemberDirectory, me: NodeId) -> Vec<NodeId> {
    let control_plane = directory.iter().filter(|(_, peer)| peer.role == Role::ControlPlane);
    let mut nodes: Vec<_> = control_plane.map(|(id, _)| *id).filter(|id| *id != me).collect();
    if !nodes.is_empty() {
        let first = usize::from(me.as_bytes()[0]) % nodes.len();
        nodes.rotate_left(first);
    }
    nodes
}

/// Returns the addresses of a member that this machine, which has `own`, does not have.
pub(crate) fn other_addresses(
    directory: &MemberDirectory,
    member: &NodeId,
    own: &[SocketAddr],
) -> Vec<SocketAddr> {
    let known = directory.get(member).into_iter().flat_map(|entry| &entry.addresses);
    known.filter(|address| !own.contains(address)).copied().collect()
}

/// Returns the first instance of a member, other than the given one, that answers at one of these addresses.
pub(crate) async fn probe(
    endpoint: &Endpoint,
    member: NodeId,
    addresses: &[SocketAddr],
    other_than: u64,
) -> Option<Twin> {
    let at = async |address: SocketAddr| {
        let report = ask(endpoint, member, address, TwinQuery::default()).await.ok()?;
        let presence = report.and_then(|report| report.own);
        presence.is_none_or(|it| it.instance != other_than).then_some(Twin { address, presence })
    };
    first(addresses.iter().copied().map(at)).await
}

/// Returns the first result of these calls, which run together.
fn first<T, F: Future<Output = Option<T>>>(
    calls: impl Iterator<Item = F>,
) -> impl Future<Output = Option<T>> {
    let mut calls: FuturesUnordered<F> = calls.collect();
    async move {
        loop {
            if let Some(found) = calls.next().await? {
                return Some(found);
            }
        }
    }
}

/// The node has not answered at an address.
struct Silent;

/// Returns `None` for a node that answers, and does not know the question.
async fn ask(
    endpoint: &Endpoint,
    node: NodeId,
    address: SocketAddr,
    query: TwinQuery,
) -> Result<Option<TwinReport>, Silent> {
    let silent = |why: String| {
        debug!(%address, error = why, "no answer about twins");
        Silent
    };
    let session = endpoint.dial_hello(address).await.map_err(|error| silent(chain(&error)))?;
    if session.node_id() != node {
        return Err(Silent);
    }
    let request = RenewRequest { clock_only: true, twins: Some(query), ..RenewRequest::default() };
    let reply = session.client().renew(request).await.map_err(|status| silent(chain(&status)))?;
    Ok(reply.into_inner().twins)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn twin(presence: Option<Presence>) -> Twin {
        Twin { address: ([192, 0, 2, 1], 50_000).into(), presence }
    }

    const fn presence(is_at_home: bool, started_ms: i64, instance: u64) -> Presence {
        Presence { instance, started_ms, is_at_home, running_ms: 0 }
    }

    #[test]
    fn of_two_running_machines_exactly_one_gives_way() {
        // In the order of their rank.
        let all = [(true, 5, 2), (true, 5, 3), (true, 6, 1), (false, 1, 4)]
            .map(|(is_at_home, started, instance)| presence(is_at_home, started, instance));
        for (at, better) in all.iter().enumerate() {
            for worse in &all[at + 1..] {
                assert!(
                    twin(Some(*better)).outranks(worse, Role::Worker)
                        && !twin(Some(*worse)).outranks(better, Role::Worker)
                );
            }
        }
        assert!(!twin(None).outranks(&all[3], Role::Worker), "an older version may be the copy");
        assert!(!twin(Some(all[0])).outranks(&all[3], Role::ControlPlane), "its disk is older");
    }

    #[test]
    fn a_machine_that_returns_with_an_old_clock_gives_way() {
        let running = Presence { running_ms: 60_000, ..presence(false, 9_000_000, 1) };
        let returned = Presence { running_ms: 2_000, ..presence(true, 5, 2) };
        assert!(twin(Some(running)).outranks(&returned, Role::ControlPlane));
        assert!(!twin(Some(returned)).outranks(&running, Role::ControlPlane));
    }

    #[test]
    fn only_a_worker_at_home_starts_beside_a_machine_that_has_replaced_it() {
        let [home, away] = [true, false].map(|is_at_home| twin(Some(presence(is_at_home, 1, 1))));
        assert!(!away.stops_start(Role::Worker, true));
        assert!(
            away.stops_start(Role::Worker, false) && away.stops_start(Role::ControlPlane, true)
        );
        assert!(home.stops_start(Role::Worker, true) && twin(None).stops_start(Role::Worker, true));
    }
}
