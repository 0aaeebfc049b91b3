//! Failure detection: the members that this one probes, and the probe in progress. It replaces the
//! random choice of foca, with the same messages.
//!
//! A probe needs a session, and a session costs a handshake. With random targets each member needs
//! one with every other. Therefore the members form [`RINGS`] rings, each in another order (Rapid:
//! Suresh et al., 2018). A member probes its successor in each ring, in turn. Each member is thus
//! probed as often as with random targets, always by the same few members. A change of the
//! members changes few targets.

use std::time::Instant;

use bytes::Buf;
use foca::{Codec as _, Header, Member, Message, State, Timer, TimerToken};
use muster_types::NodeId;

use super::GossipEngine;
use super::congestion::ProbeKind;
use crate::identity::{MemberIdentity, MemberIndexCodec};
use crate::outbox::Task;
use crate::roster::{GossipDirectory, MemberIndex};

/// Number of rings. A member has lasting sessions with at most twice as many others: those that it
/// probes, and those that probe it. The union of a few random rings spreads updates as quickly as
/// random receivers do.
pub(super) const RINGS: usize = 12;

/// Factor on the suspicion timeout of a member that has never sent to this one. A session must be
/// set up first, perhaps with many at once, and other members know better whether it is alive.
const FIRST_CONTACT_FACTOR: u32 = 2;

/// A probe in progress.
#[derive(Debug)]
struct Probe {
    target: MemberIdentity,
    incarnation: u16,
    /// Members that were asked to probe too.
    helpers: Vec<MemberIdentity>,
    is_answered: bool,
}

#[derive(Debug, Default)]
pub(super) struct Prober {
    /// Members to probe. `None` after a change of the members.
    targets: Option<Vec<MemberIndex>>,
    /// Number of targets probed so far.
    turn: usize,
    /// Number of helpers asked so far.
    helper_turn: usize,
    /// Number of the latest probe.
    number: u8,
    /// foca's token for the timers of the present cycle.
    cycle: TimerToken,
    current: Option<Probe>,
}

impl Prober {
    /// Notes that foca has started to probe: it sees a member, and saw none before.
    pub(super) fn on_new_cycle(&mut self, cycle: TimerToken) {
        self.cycle = cycle;
        self.current = None;
    }

    pub(super) fn on_members_changed(&mut self) {
        self.targets = None;
    }

    /// Notes an answer to the probe in progress, from the target or through a helper. Returns true for the first.
    pub(super) fn on_packet(&mut self, packet: impl Buf) -> bool {
        let Some(probe) = self.current.as_mut().filter(|probe| !probe.is_answered) else {
            return false;
        };
        let Ok(Header { src, message, .. }) = MemberIndexCodec.decode_header(packet) else {
            return false;
        };
        probe.is_answered = match message {
            Message::Ack(number) => src == probe.target && number == self.number,
            Message::ForwardedAck { origin, probe_number } => {
                origin == probe.target
                    && probe_number == self.number
                    && probe.helpers.contains(&src)
            }
            _ => false,
        };
        probe.is_answered
    }

    fn next_target(&mut self) -> Option<MemberIndex> {
        let targets = self.targets.as_ref().filter(|targets| !targets.is_empty())?;
        self.turn = self.turn.wrapping_add(1);
        Some(targets[self.turn % targets.len()])
    }

    /// Returns the next `count` targets that can help to probe `probed`.
    fn next_helpers(&mut self, probed: MemberIndex, count: usize) -> Vec<MemberIndex> {
        let targets = self.targets.as_deref().unwrap_or_default();
        let mut helpers: Vec<_> =
            targets.iter().copied().filter(|index| *index != probed).collect();
        if !helpers.is_empty() {
            let first = self.helper_turn % helpers.len();
            helpers.rotate_left(first);
            helpers.truncate(count);
            self.helper_turn = self.helper_turn.wrapping_add(count);
        }
        helpers
    }
}

impl GossipEngine {
    /// Ends the latest probe and starts the next one.
    pub(super) fn probe(&mut self, now: Instant, cycle: TimerToken) {
        if cycle != self.prober.cycle || self.seen() == 0 {
            return; // foca starts another cycle when it sees a member
        }
        if let Some(failed) = self.prober.current.take().filter(|probe| !probe.is_answered) {
            self.suspect(now, failed.target, failed.incarnation);
        }
        if self.prober.targets.is_none() {
            self.prober.targets = Some(self.targets());
        }
        let doubted = self.anti_entropy.next_probe().and_then(|index| self.alive(index).next());
        let target = doubted
            .or_else(|| self.prober.next_target().and_then(|index| self.alive(index).next()));
        if let Some((target, incarnation)) = target {
            self.start_probe(now, target, incarnation);
            self.send_down_members(target);
        }
        self.ask_contact(now);
        let next = Task::Foca(Timer::ProbeRandomMember(cycle));
        self.timers.add(now + self.settings.probe_period, next);
    }

    fn start_probe(&mut self, now: Instant, target: MemberIdentity, incarnation: u16) {
        let kind = self.plan_probe(now, target.index);
        if kind == ProbeKind::Skipped {
            return;
        }
        self.prober.number = self.prober.number.wrapping_add(1);
        let (number, helpers) = (self.prober.number, Vec::new());
        self.send_message(now, target, Message::Ping(number));
        if kind == ProbeKind::Regular {
            self.prober.current = Some(Probe { target, incarnation, helpers, is_answered: false });
            self.timers.add(now + self.settings.probe_rtt, Task::ProbeIndirectly(number));
        }
    }

    /// Asks helpers to probe a target that has not answered. Also probes it again: the answer may
    /// just be lost.
    pub(super) fn probe_indirectly(&mut self, now: Instant, number: u8) {
        let is_current = number == self.prober.number;
        let unanswered = self.prober.current.as_ref().filter(|probe| !probe.is_answered);
        let Some(target) = unanswered.filter(|_| is_current).map(|probe| probe.target) else {
            return;
        };
        self.send_message(now, target, Message::Ping(number));
        let indices = self.prober.next_helpers(target.index, self.settings.indirect_probes);
        let helpers: Vec<_> =
            indices.into_iter().filter_map(|index| Some(self.alive(index).next()?.0)).collect();
        for helper in &helpers {
            self.send_message(now, *helper, Message::PingReq { target, probe_number: number });
        }
        if let Some(probe) = &mut self.prober.current {
            probe.helpers = helpers;
        }
    }

    /// Suspects a member that has not answered. It is down unless it refutes in time.
    fn suspect(&mut self, now: Instant, id: MemberIdentity, incarnation: u16) {
        if self.alive(id.index).all(|(alive, _)| alive != id) {
            return;
        }
        let suspected = std::iter::once(Member::new(id, incarnation, State::Suspect));
        self.call_foca(now, |foca, out| foca.apply_many(suspected, true, out));
        if !self.is_suspect(id, incarnation) {
            return; // it has refuted an earlier suspicion
        }
        self.notify_suspect(now, id, incarnation);
        let is_known = self.contacts.last_heard(id.index).is_some();
        let factor = if is_known { 1 } else { FIRST_CONTACT_FACTOR };
        let by_health = self.settings.suspicion_timeout(self.health.score());
        let timeout = by_health.max(self.min_suspicion_timeout()) * factor;
        let token = self.prober.cycle;
        let expiry = Timer::ChangeSuspectToDown { member_id: id, incarnation, token };
        self.timers.add(now + timeout, Task::Foca(expiry));
    }

    /// Returns the member at an index with its incarnation, unless it is down.
    fn alive(&self, index: MemberIndex) -> impl Iterator<Item = (MemberIdentity, u16)> {
        let members = self.foca.iter_members().filter(move |member| member.id().index == index);
        members.map(|member| (*member.id(), member.incarnation()))
    }

    /// Returns true if the cluster has members that this one does not probe.
    pub(super) fn has_distant_members(&self) -> bool {
        self.roster.len() > RINGS + 1
    }

    fn targets(&self) -> Vec<MemberIndex> {
        let Some(me) = self.roster.node(self.foca.identity().index) else { return Vec::new() };
        let alive = self.foca.iter_members().map(|member| member.id().index);
        successors(&me, alive.filter_map(|index| Some((index, self.roster.node(index)?))).collect())
    }
}

/// Returns the members that `me` probes while all of the roster are alive.
pub(super) fn first_targets(roster: &GossipDirectory, me: MemberIndex) -> Vec<MemberIndex> {
    let Some(id) = roster.node(me) else { return Vec::new() };
    successors(&id, roster.iter().filter(|(index, _)| *index != me).collect())
}

/// Returns the successor of `me` in each ring, each member at most once. In a small cluster these
/// are all others.
fn successors(me: &NodeId, mut others: Vec<(MemberIndex, NodeId)>) -> Vec<MemberIndex> {
    let successor = |ring| {
        let start = position(me, ring);
        let distance = |at: &usize| position(&others[*at].1, ring).wrapping_sub(start);
        let next = (0..others.len()).min_by_key(distance)?;
        Some(others.swap_remove(next).0)
    };
    (0..RINGS).map_while(successor).collect()
}

/// Returns the position of a member in a ring. A node id is a hash: each part is another order.
fn position(id: &NodeId, ring: usize) -> u64 {
    let mut part = [0; 8];
    part.copy_from_slice(&id.as_bytes()[2 * ring..2 * ring + 8]);
    u64::from_be_bytes(part)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn members(count: MemberIndex) -> Vec<(MemberIndex, NodeId)> {
        let mut rng = StdRng::seed_from_u64(1);
        (0..count).map(|index| (index, NodeId::from_bytes(rng.random()))).collect()
    }

    fn targets(members: &[(MemberIndex, NodeId)]) -> BTreeMap<MemberIndex, BTreeSet<MemberIndex>> {
        let others = |me| members.iter().copied().filter(|(index, _)| *index != me).collect();
        let targets = |(me, id): &(MemberIndex, NodeId)| {
            (*me, successors(id, others(*me)).into_iter().collect::<BTreeSet<_>>())
        };
        members.iter().map(targets).collect()
    }

    #[test]
    fn every_member_is_probed_by_many_and_in_a_small_cluster_by_all() {
        for count in [2, 5, 13, 14, 40, 500] {
            let all = targets(&members(count));
            let expected = RINGS.min(count as usize - 1);
            for index in 0..count {
                assert_eq!(all[&index].len(), expected);
                let probers = all.values().filter(|targets| targets.contains(&index)).count();
                assert!(probers >= expected / 2, "{index} of {count}: {probers}");
                assert!(probers <= 2 * RINGS, "{index} of {count}: {probers}");
            }
        }
    }

    /// Each changed target costs a handshake.
    #[test]
    fn one_member_less_changes_the_targets_of_few() {
        let mut members = members(500);
        let before = targets(&members);
        let (gone, _) = members.pop().unwrap();
        let changed: Vec<_> =
            targets(&members).into_iter().filter(|(index, now)| before[index] != *now).collect();
        assert!(changed.iter().all(|(index, _)| before[index].contains(&gone)));
        assert!(changed.len() <= 2 * RINGS, "{}", changed.len());
    }
}
