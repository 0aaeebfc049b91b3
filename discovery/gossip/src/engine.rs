//! The SWIM engine without I/O: foca, the directory's rule over it, and time as an argument.
//!
//! foca (SWIM with suspicion) decides which members are alive. The engine decides which members
//! exist: it reads every datagram through the roster, so foca never sees any other node. It also
//! searches for every member of the roster that is not seen. No member stays missing after a
//! partition, a loss or a late start. It also chooses the members to probe (`probe.rs`). Three parts
//! of Lifeguard (Dadgar et al., 2018) prevent false alarms:
//! * A member notifies its suspect directly.
//! * A member whose suspicions prove wrong, or that was not running, lowers its local health and
//!   waits longer.
//! * Time in which this process did not run is not counted.
//!
//! While handshakes are slow, it opens few sessions (`congestion.rs`).

mod anti_entropy;
mod congestion;
mod contacts;
mod control;
mod local_health;
mod metadata;
mod probe;
mod reconnect;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use foca::{Codec as _, Foca, Header, Member, Message, NoCustomBroadcast, Timer};
use muster_types::{NodeId, NodeMap};
use rand::rngs::StdRng;

use super::identity::{
    MAX_CLAIMED_RUN_NUMBER, MemberIdentity, MemberIndexCodec, RunNumber, is_optional,
};
use super::outbox::{MemberEvent, Outbox, Task, TimerQueue};
use super::roster::{GossipDirectory, MemberIndex, ShortNodeId};
use super::settings::GossipSettings;
use super::wire::{self, ControlMessage, DatagramBody, DatagramError, DatagramHeader};
use super::{Liveness, LivenessState};

/// A timer this late means that the process was not running.
const STALL_THRESHOLD: Duration = Duration::from_millis(750);

/// Actions for the caller, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GossipEffect {
    Send {
        to: NodeId,
        datagram: Bytes,
        /// True if it may be dropped when it needs a new session while several are being set up.
        is_optional: bool,
    },
    /// A member is alive.
    Up(NodeId),
    /// A member is down.
    Down(NodeId),
}

/// Counters of datagrams that members sent and this node did not read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RejectedDatagrams {
    /// Malformed or too long.
    pub malformed: u64,
    /// Unknown kind or SWIM message; ignored.
    pub unknown: u64,
}

impl RejectedDatagrams {
    fn count(&mut self, error: DatagramError) {
        let counter = if error.is_unknown() { &mut self.unknown } else { &mut self.malformed };
        *counter = counter.saturating_add(1);
    }
}

/// Parameters of a member that starts to gossip.
#[derive(Debug)]
pub struct GossipEngineParams {
    pub me: NodeId,
    /// Higher than at any earlier start of this node, such as its start time in seconds. If a wrong
    /// clock makes it lower, the other members correct it from memory.
    pub run_number: RunNumber,
    pub settings: GossipSettings,
    pub roster: Arc<GossipDirectory>,
    pub rng: StdRng,
}

/// foca with our identity and codec, and no broadcasts except membership. Its own probes never run.
type FocaEngine = Foca<MemberIdentity, MemberIndexCodec, StdRng, NoCustomBroadcast>;

/// One member's view of the others.
pub struct GossipEngine {
    foca: FocaEngine,
    /// foca's own incarnation, read from its packets.
    incarnation: u16,
    settings: GossipSettings,
    roster: Arc<GossipDirectory>,
    /// Member on whose behalf another asks, while its request is answered; see [`wire::SwimPacket`].
    unknown_origin: Option<ShortNodeId>,
    timers: TimerQueue,
    /// foca's gossip timer and its due time, while there are no updates to pass on. No wake-up is
    /// needed for it.
    idle_gossip: Option<(Instant, Timer<MemberIdentity>)>,
    effects: Vec<GossipEffect>,
    /// True when the view should be published before its regular time.
    changed: bool,
    anti_entropy: anti_entropy::AntiEntropy,
    congestion: congestion::Congestion,
    contacts: contacts::Contacts,
    prober: probe::Prober,
    reconnect: reconnect::Reconnect,
    health: local_health::LocalHealth,
    metadata: metadata::MetadataStore,
    rejected: RejectedDatagrams,
}

impl fmt::Debug for GossipEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipEngine")
            .field("me", self.foca.identity())
            .field("seen", &self.foca.num_members())
            .finish_non_exhaustive()
    }
}

impl GossipEngine {
    /// Returns None when the roster does not hold `me`: only members gossip.
    pub fn new(start: GossipEngineParams, now: Instant) -> Option<Self> {
        let GossipEngineParams { me, run_number, settings, roster, mut rng } = start;
        let identity = MemberIdentity { index: roster.index(&me)?, run_number };
        let reconnect = reconnect::Reconnect::new(&roster, identity.index, &settings, &mut rng);
        let config = settings.foca(roster.len());
        let mut engine = Self {
            foca: Foca::new(identity, config, rng, MemberIndexCodec),
            incarnation: 0,
            settings,
            roster,
            unknown_origin: None,
            timers: TimerQueue::default(),
            idle_gossip: None,
            effects: Vec::new(),
            changed: true,
            anti_entropy: anti_entropy::AntiEntropy::default(),
            congestion: congestion::Congestion::default(),
            contacts: contacts::Contacts::default(),
            prober: probe::Prober::default(),
            reconnect,
            health: local_health::LocalHealth::default(),
            metadata: metadata::MetadataStore::default(),
            rejected: RejectedDatagrams::default(),
        };
        engine.reconnect(now);
        engine.recheck_suspects(now);
        Some(engine)
    }

    /// Assumes that every member of the roster is alive in `run_number` and has been met before.
    /// For simulations that begin in the middle: meeting all members takes time that grows with
    /// their square.
    pub(super) fn assume_all_live(&mut self, now: Instant, run_number: RunNumber) {
        let me = self.foca.identity().index;
        let indices: Vec<_> =
            self.roster.iter().map(|(index, _)| index).filter(|index| *index != me).collect();
        let live =
            indices.into_iter().map(|index| Member::alive(MemberIdentity { index, run_number }));
        self.call_foca(now, |foca, out| foca.apply_many(live, false, out));
    }

    /// Returns this node's current run number: the one it started with, or a later one.
    pub fn run_number(&self) -> RunNumber {
        self.foca.identity().run_number
    }

    /// Returns the directory in use.
    pub fn roster(&self) -> &Arc<GossipDirectory> {
        &self.roster
    }

    /// Returns the number of other members that are seen.
    pub fn seen(&self) -> usize {
        self.foca.num_members()
    }

    /// Returns the counters of datagrams that were not read.
    pub fn rejected(&self) -> RejectedDatagrams {
        self.rejected
    }

    /// Returns the time at which [`GossipEngine::tick`] is next needed.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Returns and clears the effects of all calls so far.
    pub fn take_effects(&mut self) -> Vec<GossipEffect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns true once after a member came, went or changed its metadata. Other changes of the
    /// view (a suspicion, a new run number) may wait for a second.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Runs all due timers.
    pub fn tick(&mut self, now: Instant) {
        self.congestion.expire(now);
        let late = self.timers.next().map(|at| now.saturating_duration_since(at));
        if let Some(lost) = late.filter(|late| *late > STALL_THRESHOLD) {
            self.timers.postpone(lost);
            self.lower_health(now, 2);
        }
        while let Some(task) = self.timers.due(now) {
            match task {
                Task::Foca(Timer::ProbeRandomMember(cycle)) => self.probe(now, cycle),
                Task::ProbeIndirectly(number) => self.probe_indirectly(now, number),
                Task::Foca(timer) => {
                    if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer {
                        self.health.clear_suspicion(*member_id);
                        // foca 2.0.0 keeps a member that has refuted, yet notifies it that it is
                        // down.
                        if !self.is_suspect(*member_id, *incarnation) {
                            continue;
                        }
                    }
                    self.call_foca(now, |foca, out| foca.handle_timer(timer, out));
                }
                Task::Reconnect => self.reconnect(now),
                Task::Renotify => self.renotify(now),
                Task::RecheckSuspects => self.recheck_suspects(now),
                Task::DecayHealth => self.decay_health(now),
                Task::SendMeta => self.send_queued_meta(now),
            }
        }
    }

    /// Handles a datagram from the member that the session has authenticated as `from`. One from a
    /// node outside the roster is ignored. One that is not read changes only its counter.
    pub fn receive(
        &mut self,
        now: Instant,
        from: NodeId,
        datagram: &[u8],
    ) -> Result<(), DatagramError> {
        let me = *self.foca.identity();
        let Some(index) = self.roster.index(&from).filter(|index| *index != me.index) else {
            return Ok(());
        };
        let decoded = wire::decode(datagram, &self.roster, index, me);
        let decoded = decoded.inspect_err(|error| self.rejected.count(*error));
        let Some((preamble, body)) = decoded? else { return Ok(()) };
        if self.contacts.on_run_number(index, preamble.run_number) {
            self.forget(now, index);
        }
        let sender = MemberIdentity { index, run_number: preamble.run_number };
        self.contacts.on_datagram(sender, now);
        match body {
            DatagramBody::Swim(swim) => {
                self.bump_run_number(now, swim.own_run_number);
                if !swim.is_announce {
                    self.refute_stale(index, &preamble);
                }
                self.unknown_origin = swim.unknown_origin;
                self.call_foca(now, |foca, out| foca.handle_data(&swim.packet, out));
                self.unknown_origin = None;
                if self.prober.on_packet(&*swim.packet) {
                    self.timers.remove_indirect_probe();
                }
            }
            DatagramBody::Control(control) => {
                self.bump_run_number(now, preamble.to_run_number);
                self.on_control(now, index, &preamble, control);
            }
        }
        self.request_meta_if_newer(now, index, &preamble);
        Ok(())
    }

    /// Replaces the directory and forgets removed members at once. Returns false when this node
    /// itself was removed: then drop the engine.
    #[must_use]
    pub fn set_roster(&mut self, now: Instant, roster: Arc<GossipDirectory>) -> bool {
        let me = self.foca.identity().index;
        if roster.node(me).is_none() {
            return false;
        }
        // A node that has just joined knows only the control plane, and has a session with it by now. In
        // the new roster its search may be limited, and begin with members that do not know it yet.
        if self.seen() == 0 && self.congestion.has_slow_peer() {
            self.reconnect(now);
        }
        let old = std::mem::replace(&mut self.roster, roster);
        for (index, _) in old.iter() {
            if self.roster.node(index).is_none() {
                self.forget(now, index);
            }
        }
        for (index, _) in self.roster.iter().filter(|(index, _)| old.node(*index).is_none()) {
            self.reconnect.lost(index);
        }
        self.changed = true;
        self.reconfigure();
        self.reconnect.reset_backoff(&self.settings);
        self.search_new_members(now);
        true
    }

    /// Announces to the other members that this node leaves, so that they need not detect it.
    pub fn leave(&mut self, now: Instant) {
        self.call_foca(now, |foca, out| foca.leave_cluster(out));
    }

    /// Returns every member of the directory as this node sees it, itself included.
    pub fn view(&self, now: Instant) -> NodeMap<Liveness> {
        let mut view = self.roster.map(|index| self.liveness(index));
        let me = *self.foca.identity();
        let states = self.foca.iter_membership_state().map(|m| (*m.id(), m.state().into()));
        for (id, state) in states.chain([(me, LivenessState::Alive)]) {
            let node = self.roster.node(id.index);
            if let Some(liveness) = node.and_then(|node| view.get_mut(&node)) {
                liveness.state = state;
                liveness.run_number = id.run_number;
                if id == me {
                    liveness.last_heard = Some(now);
                } else if self.metadata.is_of_earlier_run(id.index, id.run_number) {
                    // It may have another address now, and only its neighbours hear from it.
                    liveness.meta = None;
                }
            }
        }
        view
    }

    fn liveness(&self, index: MemberIndex) -> Liveness {
        Liveness {
            state: LivenessState::Unknown,
            last_heard: self.contacts.last_heard(index),
            run_number: 0,
            meta: self.metadata.of(index, self.foca.identity().index),
        }
    }

    /// Calls foca and executes its requests.
    fn call_foca(
        &mut self,
        now: Instant,
        call: impl FnOnce(&mut FocaEngine, &mut Outbox) -> Result<(), foca::Error>,
    ) {
        let mut out = Outbox::default();
        let before = self.foca.identity().run_number;
        // foca rejects stale packets and those for an earlier run number; its state is consistent
        // either way.
        call(&mut self.foca, &mut out).ok();
        for (after, timer) in out.timers {
            match timer {
                Timer::PeriodicGossip(_) => {
                    self.idle_gossip = Some((now + self.gossip_period(), timer));
                }
                Timer::ProbeRandomMember(cycle) => {
                    self.prober.on_new_cycle(cycle);
                    self.timers.add(now + after, Task::Foca(timer));
                }
                _ => self.timers.add(now + after, Task::Foca(timer)),
            }
        }
        if self.foca.updates_backlog() > 0
            && let Some((due, timer)) = self.idle_gossip.take()
        {
            self.timers.add(due.max(now), Task::Foca(timer));
        }
        for (index, packet) in out.packets {
            let (index, packet) = self.contacts.redirect(index, packet);
            self.send_packet(now, index, &packet);
        }
        for event in out.events {
            self.on_member_event(now, event);
        }
        if self.foca.identity().run_number != before {
            self.on_new_run_number(now);
        }
    }

    /// Sends a message of foca's protocol without updates.
    fn send_message(&mut self, now: Instant, to: MemberIdentity, message: Message<MemberIdentity>) {
        let (src, src_incarnation) = (*self.foca.identity(), self.incarnation);
        let mut packet = Vec::new();
        let header = Header { src, src_incarnation, dst: to, message };
        MemberIndexCodec.encode_header(&header, &mut packet).expect("a vector has room");
        self.send_packet(now, to.index, &packet);
    }

    fn send_packet(&mut self, now: Instant, index: MemberIndex, packet: &[u8]) {
        if !self.try_send(now, index, packet) {
            return;
        }
        let (origin, meta_version) = (self.unknown_origin, self.metadata.version());
        let encoded = wire::encode_swim(packet, &self.roster, origin, meta_version);
        if let (Some(to), Some((datagram, incarnation))) = (self.roster.node(index), encoded) {
            self.incarnation = incarnation;
            let is_optional = is_optional(packet);
            self.effects.push(GossipEffect::Send { to, datagram, is_optional });
        }
    }

    fn on_member_event(&mut self, now: Instant, event: MemberEvent) {
        let (MemberEvent::Up(index) | MemberEvent::Down(index)) = event;
        self.prober.on_members_changed();
        let Some(id) = self.roster.node(index) else { return };
        self.changed = true;
        match event {
            MemberEvent::Up(_) => {
                self.effects.push(GossipEffect::Up(id));
                self.reconnect.found(index);
                self.hasten_reconnect(now);
            }
            MemberEvent::Down(_) => {
                self.effects.push(GossipEffect::Down(id));
                self.contacts.on_down(index);
                self.reconnect.lost(index);
                self.schedule_reconnect(now);
            }
        }
    }

    /// Takes a run number above `remembered`, when another member remembers a later one than ours.
    fn bump_run_number(&mut self, now: Instant, remembered: RunNumber) {
        let me = *self.foca.identity();
        if remembered > me.run_number && remembered <= MAX_CLAIMED_RUN_NUMBER {
            let next = MemberIdentity { index: me.index, run_number: remembered + 1 };
            self.call_foca(now, |foca, out| foca.change_identity(next, out));
        }
    }

    /// After a change of identity foca waits for a packet before it is active: activate it at once.
    fn on_new_run_number(&mut self, now: Instant) {
        self.incarnation = 0;
        self.reconnect.reset_backoff(&self.settings);
        self.call_foca(now, |foca, out| foca.apply_many(std::iter::empty(), false, out));
    }

    /// Refutes when the sender believes in an earlier run number of ours.
    fn refute_stale(&mut self, index: MemberIndex, preamble: &DatagramHeader) {
        if preamble.to_run_number < self.run_number() {
            self.send_control(index, &ControlMessage::Refute);
        }
    }

    /// Returns the member at `index` as foca last knew it, alive or not.
    fn known(&self, index: MemberIndex) -> Option<MemberIdentity> {
        self.foca.iter_membership_state().map(|m| *m.id()).find(|id| id.index == index)
    }

    fn reconfigure(&mut self) {
        let config = self.settings.foca(self.roster.len());
        // foca rejects only other probe timings, and those never change.
        self.foca.set_config(config).ok();
    }

    fn forget(&mut self, now: Instant, index: MemberIndex) {
        if let Some(id) = self.known(index) {
            let down = std::iter::once(Member::down(id));
            self.call_foca(now, |foca, out| foca.apply_many(down, false, out));
            self.call_foca(now, |foca, out| foca.handle_timer(Timer::RemoveDown(id), out));
        }
        self.contacts.forget(index);
        self.reconnect.found(index);
        self.health.forget(index);
        self.metadata.forget(index);
    }
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
