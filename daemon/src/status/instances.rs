//! Members that run on two machines: their state directory was copied. Each start of `musterd` has a random
//! instance number. Members repeat it at a control-plane node, together with the last number that the node gave
//! them. So each call proves that the instance ran after that number was given, however late the call arrives.
//! Two instances of which each ran after the other was known are two machines. A machine that does not start
//! for that reason is *held*, and says so.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use muster_messages::hello::Presence;
use muster_transport::limits::ConcurrencyLimiter;
use muster_types::NodeId;

use crate::process::clock;

/// Interval at which a held machine calls.
pub(crate) const HOLD_INTERVAL: Duration = Duration::from_secs(4);

/// Time for which it is reported after a call. A round takes longer while a node is silent.
const HOLD_TIME: Duration = Duration::from_secs(15);

/// Held machines that are kept. A template of a member may have many clones.
const MAX_HELD: usize = 64;

/// Returns the interval between two calls of a member.
pub(crate) fn call_interval(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    Duration::from_secs(10) + Duration::from_millis(10).saturating_mul(members)
}

/// Returns the time for which a copy is reported after the last call of either machine. A round may include a search.
fn report_time(members: usize) -> Duration {
    call_interval(members).saturating_mul(3)
}

/// Instances that called this node.
#[derive(Debug)]
pub struct CallerInstances {
    table: Mutex<Table>,
    /// Limits the searches that this node makes for a member and its twin.
    pub(crate) probes: ConcurrencyLimiter<NodeId>,
}

/// Describes a start of `musterd` that happens now.
pub(crate) fn new_presence() -> Presence {
    let started_ms = clock::now_millis().as_millis();
    Presence { instance: rand::random::<u64>().max(1), started_ms, ..Presence::default() }
}

#[derive(Debug)]
struct Table {
    /// The number given last. Starts at random, so that numbers of this node's last start are unknown.
    last: u64,
    members: BTreeMap<NodeId, Vec<Instance>>,
    /// The last call of each held machine.
    held: BTreeMap<(NodeId, SocketAddr), Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Instance {
    id: u64,
    /// Given at its first call.
    first: u64,
    /// Given at its latest call.
    given: u64,
    /// The newest number that it is known to have received. 0 for none.
    received: u64,
    address: SocketAddr,
    called: Instant,
}

impl Instance {
    /// Returns true if this instance ran after the first call of the other one.
    fn ran_after(&self, other: &Self) -> bool {
        self.received >= other.first
    }
}

impl Table {
    fn forget_holds(&mut self, now: Instant) {
        self.held.retain(|_, called| now.saturating_duration_since(*called) < HOLD_TIME);
    }
}

impl Default for CallerInstances {
    fn default() -> Self {
        let last = u64::from(rand::random::<u32>()) + 1;
        let table = Table { last, members: BTreeMap::new(), held: BTreeMap::new() };
        Self { table: Mutex::new(table), probes: ConcurrencyLimiter::per_key(2) }
    }
}

impl CallerInstances {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the address of another instance that has called from elsewhere since the last call of this one.
    pub(crate) fn other_address(
        &self,
        member: &NodeId,
        id: u64,
        own: SocketAddr,
    ) -> Option<SocketAddr> {
        let latest = *self.lock().members.get(member)?.last()?;
        (latest.id != id && latest.address != own).then_some(latest.address)
    }

    /// Returns the addresses from which the instances of a member have called.
    pub(crate) fn addresses(&self, member: &NodeId) -> Vec<SocketAddr> {
        self.lock().members.get(member).into_iter().flatten().map(|one| one.address).collect()
    }

    /// Records the call of a held machine. If that has run as the member, it does so no more.
    pub(crate) fn record_hold(&self, member: NodeId, machine: SocketAddr, now: Instant) {
        let mut table = self.lock();
        table.forget_holds(now);
        if table.held.len() < MAX_HELD || table.held.contains_key(&(member, machine)) {
            table.held.insert((member, machine), now);
        }
        if let Some(known) = table.members.get_mut(&member) {
            known.retain(|instance| instance.address.ip() != machine.ip());
        }
    }

    /// Returns the machines that are held, each with the member whose disk it has.
    pub(crate) fn held(&self, now: Instant) -> Vec<(NodeId, SocketAddr)> {
        let mut table = self.lock();
        table.forget_holds(now);
        table.held.keys().copied().collect()
    }

    /// Records a call of an instance of `member`, which has received `received`. Returns the next number.
    pub fn record(
        &self,
        member: NodeId,
        id: u64,
        received: u64,
        address: SocketAddr,
        now: Instant,
    ) -> u64 {
        let mut table = self.lock();
        table.last += 1;
        let given = table.last;
        let known = table.members.entry(member).or_default();
        let mut instance = Instance { id, first: given, given, received: 0, address, called: now };
        if let Some(at) = known.iter().position(|instance| instance.id == id) {
            let last = known.remove(at);
            let confirms = received == last.given;
            let received = if confirms { received } else { last.received };
            instance = Instance { first: last.first, received, ..instance };
        }
        known.push(instance);
        if known.len() > 2 {
            known.remove(0);
        }
        given
    }

    /// Returns the members that two machines claim to be, with the address of each machine. The cluster has this many
    /// `members`.
    pub fn copied(&self, members: usize, now: Instant) -> BTreeMap<NodeId, [SocketAddr; 2]> {
        let mut table = self.lock();
        let is_recent = |instance: &Instance| {
            now.saturating_duration_since(instance.called) < report_time(members)
        };
        table.members.retain(|_, known| known.iter().any(is_recent));
        let machines = |known: &Vec<Instance>| match known.as_slice() {
            [a, b] if is_recent(a) && is_recent(b) && a.ran_after(b) && b.ran_after(a) => {
                let mut machines = [a.address, b.address];
                machines.sort();
                Some(machines)
            }
            _ => None,
        };
        let members = table.members.iter();
        members.filter_map(|(member, known)| Some((*member, machines(known)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets instances call in this order, each with the number that it received last. Returns whether
    /// they are two machines after each call.
    fn calls(order: &[u64]) -> Vec<bool> {
        let (instances, member, now) =
            (CallerInstances::default(), NodeId::from_bytes([1; 32]), Instant::now());
        let mut received = BTreeMap::new();
        let call = |id: &u64| {
            let last = received.get(id).copied().unwrap_or(0);
            let address = SocketAddr::from(([192, 0, 2, 1], 50_000));
            received.insert(*id, instances.record(member, *id, last, address, now));
            instances.copied(2, now).contains_key(&member)
        };
        let found = order.iter().map(call).collect();
        assert!(instances.copied(2, now + report_time(2)).is_empty(), "the machines are gone");
        found
    }

    #[test]
    fn two_machines_are_found_once_each_has_answered_the_other() {
        assert_eq!(calls(&[1, 2, 1, 2, 1]), [false, false, false, false, true]);
        assert_eq!(calls(&[1, 1, 1, 2, 2, 1, 1]), [false, false, false, false, false, false, true]);
    }

    #[test]
    fn restarts_are_no_copies_even_if_calls_arrive_late() {
        assert_eq!(calls(&[1, 1, 2, 2, 3, 3, 4]), [false; 7]);
        // The last call of 1, made before 2 started, arrives after the first ones of 2.
        assert_eq!(calls(&[1, 1, 2, 2, 1, 2, 2, 2]), [false; 8]);
    }

    #[test]
    fn each_twin_hears_of_the_other_until_one_is_held() {
        let (instances, member, now) =
            (CallerInstances::default(), NodeId::from_bytes([1; 32]), Instant::now());
        let address = |id: u8| SocketAddr::from(([192, 0, 2, id], 50_000));
        let mut received = [0; 3];
        let heard = [1, 1, 2, 2, 1, 2, 1].map(|id: u8| {
            let other = instances.other_address(&member, id.into(), address(id));
            let last = &mut received[usize::from(id)];
            *last = instances.record(member, id.into(), *last, address(id), now);
            other
        });
        let (one, two) = (Some(address(1)), Some(address(2)));
        assert_eq!(heard, [None, None, one, None, two, one, two]);
        assert_eq!(instances.copied(2, now).len(), 1);
        instances.record_hold(member, address(2), now);
        assert!(instances.copied(2, now).is_empty());
        assert_eq!(instances.held(now), [(member, address(2))]);
        assert_eq!(instances.held(now + HOLD_TIME), []);
    }

    #[test]
    fn a_number_of_another_start_of_this_node_proves_nothing() {
        let (instances, member, now) =
            (CallerInstances::default(), NodeId::from_bytes([1; 32]), Instant::now());
        let address = SocketAddr::from(([192, 0, 2, 1], 50_000));
        for id in [1, 2, 1, 2, 1, 2] {
            instances.record(member, id, u64::MAX, address, now);
        }
        assert!(instances.copied(2, now).is_empty());
    }
}
