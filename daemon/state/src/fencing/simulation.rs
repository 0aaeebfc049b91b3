//! One machine, its witnesses and a leader, with lost and late messages, stalls and restarts. The rules are the real ones.
//! A mutant breaks one of them from outside, by changing what the real code is told.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_types::{LogIndex, NodeId};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::lease::{BEAT_INTERVAL, Lease, TERM};
use super::tests::{WATCHDOG, cluster, fence, lift, report};
use super::witness::{Beat, BeatAnswer, Testimony, Witness, testimonies_needed};
use crate::fixtures::{TestReplica, id};
use crate::{AuditActor, CommandOutcome};

const STEP: Duration = BEAT_INTERVAL;
const STEPS: u32 = 400;
const SEEDS: u64 = 4000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    OneTestimonyLess,
    OneTimeoutOnly,
    BeatsWithoutTicket,
    BeatsInAnyOrder,
    PauseWithoutAnswers,
    PromiseBeforeGuard,
    OldAnswersCount,
    ForgetfulWitnessTestifies,
    TestimoniesOfAnyTime,
    FenceOfAnyRecord,
    KubeletDoesNotWait,
}

#[derive(Clone, Copy)]
enum Message {
    Beat { to: NodeId, beat: Beat },
    Answer { from: NodeId, boot: u32, beat: Beat, answer: BeatAnswer },
    Question { to: NodeId, round: usize },
    Testimony { round: usize, testimony: Testimony },
    Fence(LogIndex),
}

#[derive(Default)]
struct Peer {
    witness: Witness,
    misses_beats: bool,
    loses_answers: bool,
}

/// A round of the leader.
struct Round {
    record: LogIndex,
    begun: Duration,
    missing: usize,
}

#[derive(Default)]
struct Machine {
    boot: u32,
    off_until: Duration,
    runs_pods: bool,
    /// `musterd` does nothing until then.
    stalled_until: Duration,
    wants_pause: bool,
    lease: Option<Lease>,
    /// The deadline that the guard has.
    guard: Option<Duration>,
    /// The guard has decided to feed, and does so only then.
    late_feed: Option<Duration>,
    resets_at: Option<Duration>,
}

struct World {
    mutant: Option<Mutant>,
    rng: SmallRng,
    now: Duration,
    replica: TestReplica,
    machine: Machine,
    peers: BTreeMap<NodeId, Peer>,
    is_leader_reachable: bool,
    rounds: Vec<Round>,
    messages: Vec<(Duration, Message)>,
    fences: u32,
}

impl World {
    fn new(seed: u64, mutant: Option<Mutant>, replica: TestReplica) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let witnesses = [2, 2, 2, 3, 5, 6][rng.random_range(0..6)];
        Self {
            mutant,
            rng,
            now: Duration::ZERO,
            replica,
            machine: Machine::default(),
            peers: (2..2 + witnesses).map(|number| (id(number), Peer::default())).collect(),
            is_leader_reachable: true,
            rounds: Vec::new(),
            messages: Vec::new(),
            fences: 0,
        }
    }

    /// Returns the number of fences; `None` if one has stood while the machine ran pods.
    fn run(mut self) -> Option<u32> {
        for _ in 0..STEPS {
            self.now += STEP;
            self.inject_faults();
            self.run_guard();
            if self.now >= self.machine.off_until.max(self.machine.stalled_until) {
                self.report_boot();
                self.run_musterd();
            }
            self.run_leader();
            while let Some(at) = self.messages.iter().position(|(due, _)| *due <= self.now) {
                let (_, message) = self.messages.swap_remove(at);
                self.deliver(message);
            }
            if self.machine.runs_pods && !self.replica.state.fences().is_empty() {
                return None;
            }
        }
        Some(self.fences)
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Returns true about once in this number of seconds.
    fn every(&mut self, seconds: u32) -> bool {
        self.rng.random_ratio(1, 2 * seconds)
    }

    fn up_to(&mut self, seconds: u32) -> Duration {
        self.now + STEP * self.rng.random_range(1..=2 * seconds)
    }

    fn send(&mut self, message: Message) {
        let due = match self.rng.random_range(0..20) {
            0 => return,
            1 if matches!(message, Message::Question { .. }) => self.up_to(90),
            1 => self.up_to(40),
            2 => self.up_to(2),
            _ => self.now,
        };
        self.messages.push((due, message));
    }

    fn inject_faults(&mut self) {
        let (cuts_all, heals_all) = (self.every(60), self.every(30));
        for peer in self.peers.values_mut() {
            let flips = self.rng.random_ratio(1, 60);
            peer.misses_beats = (peer.misses_beats != flips || cuts_all) && !heals_all;
            peer.loses_answers = peer.loses_answers != self.rng.random_ratio(1, 200) && !heals_all;
            if self.rng.random_ratio(1, if peer.misses_beats { 40 } else { 120 }) {
                peer.witness = Witness::default();
            }
        }
        self.is_leader_reachable ^= self.every(40);
        let keeps_pause = if self.machine.wants_pause { 4 } else { 60 };
        self.machine.wants_pause ^= self.every(keeps_pause);
        if self.every(80) {
            self.machine.stalled_until = self.up_to(10);
        }
        if self.every(80) {
            self.crash_musterd();
        }
    }

    /// The next process knows only what the guard has.
    fn crash_musterd(&mut self) {
        let old = self.machine.lease.take().zip(self.machine.guard);
        self.machine.lease = old.map(|(lease, deadline)| {
            Lease::new(lease.record(), lease.witnesses()).resume(deadline, WATCHDOG)
        });
        self.messages.retain(|(_, message)| !matches!(message, Message::Answer { .. }));
        self.machine.stalled_until = self.up_to(3);
    }

    fn run_guard(&mut self) {
        if self.machine.resets_at.is_some_and(|at| at <= self.now) {
            let (boot, off_until) = (self.machine.boot + 1, self.up_to(10));
            self.machine = Machine { boot, off_until, ..Machine::default() };
        }
        if self.machine.late_feed.is_none() && self.machine.guard > Some(self.now) {
            self.machine.late_feed = Some(if self.every(8) { self.up_to(2) } else { self.now });
        }
        if self.machine.late_feed.take_if(|at| *at <= self.now).is_some() {
            self.machine.resets_at = Some(self.now + WATCHDOG);
        }
    }

    fn set_guard(&mut self, deadline: Option<Duration>) {
        if deadline.is_none() {
            (self.machine.resets_at, self.machine.late_feed) = (None, None);
        } else if self.machine.guard.is_none() {
            self.machine.resets_at = Some(self.now + WATCHDOG);
        }
        self.machine.guard = deadline;
    }

    fn report_boot(&mut self) {
        let is_fenced = |world: &Self| !world.replica.state.fences().is_empty();
        self.machine.runs_pods |= self.is(Mutant::KubeletDoesNotWait);
        let wants_record = self.machine.lease.is_none() || self.every(100);
        if !self.is_leader_reachable || !wants_record {
            return;
        }
        let witnesses: BTreeSet<_> = self.peers.keys().copied().collect();
        self.replica.done(report(&self.machine.boot.to_string(), witnesses.clone()));
        if is_fenced(self) {
            return;
        }
        let record = self.replica.state.fencing_record(&id(1)).unwrap().id;
        (self.machine.lease, self.machine.runs_pods) = (Some(Lease::new(record, witnesses)), true);
        self.set_guard(None);
    }

    fn run_musterd(&mut self) {
        let Some(mut lease) = self.machine.lease.take() else { return };
        let was_promising = lease.is_promising();
        if !self.machine.wants_pause && lease.should_promise(self.now) {
            lease.promise(WATCHDOG, self.now);
        } else {
            lease.pause();
        }
        // A fault is worst at the moment of a change.
        if lease.is_promising() != was_promising && self.rng.random_ratio(1, 8) {
            self.peers.values_mut().for_each(|peer| peer.loses_answers = true);
        }
        if self.is(Mutant::PauseWithoutAnswers) && !lease.is_promising() {
            self.set_guard(None);
        } else if !self.is(Mutant::PromiseBeforeGuard) || self.machine.guard.is_some() {
            self.set_guard(lease.deadline());
        }
        for (to, mut beat) in lease.beats(self.now) {
            if self.is(Mutant::OneTimeoutOnly) {
                beat.silence = beat.silence.map(|_| TERM + WATCHDOG);
            }
            if !self.peers[&to].misses_beats {
                self.send(Message::Beat { to, beat });
            }
        }
        self.machine.lease = Some(lease);
    }

    /// It asks whether or not the machine seems to be gone.
    fn run_leader(&mut self) {
        let state = &self.replica.state;
        if let Some(returned) = state.fences().get(&id(1)).filter(|it| it.has_returned) {
            self.replica.done(lift(returned.id));
        } else if let Some(record) = state.fencing_record(&id(1)).cloned()
            && self.every(1)
        {
            let spared = usize::from(self.is(Mutant::OneTestimonyLess));
            let missing = testimonies_needed(record.witnesses.len()) - spared;
            self.rounds.push(Round { record: record.id, begun: self.now, missing });
            for to in record.witnesses {
                self.send(Message::Question { to, round: self.rounds.len() - 1 });
            }
        }
    }

    /// The clocks of the witnesses run as fast as they may.
    fn witness_time(&self) -> Duration {
        self.now * 103 / 100
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Beat { to, beat } => self.hear(to, beat),
            Message::Answer { from, boot, mut beat, answer } if boot == self.machine.boot => {
                if self.is(Mutant::OldAnswersCount) {
                    beat.sent = self.now;
                }
                let is_guard_late = self.is(Mutant::PromiseBeforeGuard);
                let Some(lease) = &mut self.machine.lease else { return };
                lease.on_answer(&from, beat, answer);
                let deadline = lease.deadline();
                if is_guard_late && beat.silence.is_some() {
                    self.set_guard(deadline);
                }
            }
            Message::Answer { .. } => {}
            Message::Question { to, round } => {
                let (record, now) = (self.rounds[round].record, self.witness_time());
                let witness = &mut self.peers.get_mut(&to).unwrap().witness;
                let mut testimony = witness.testify(&id(1), record, now);
                if self.is(Mutant::ForgetfulWitnessTestifies) && testimony == Testimony::Abstains {
                    testimony = Testimony::Overdue(TERM);
                }
                self.send(Message::Testimony { round, testimony });
            }
            Message::Testimony { round, testimony } => {
                let is_timed = !self.is(Mutant::TestimoniesOfAnyTime);
                let round = &mut self.rounds[round];
                let took = self.now.saturating_sub(round.begun) * u32::from(is_timed);
                if round.missing > 0 && testimony.counts(took) {
                    round.missing -= 1;
                    if let (0, record) = (round.missing, round.record) {
                        self.send(Message::Fence(record));
                    }
                }
            }
            Message::Fence(record) => {
                let record = (!self.is(Mutant::FenceOfAnyRecord)).then_some(record);
                let outcome = self.replica.run(fence(record, AuditActor::Cluster));
                self.fences += u32::from(outcome == CommandOutcome::Done);
            }
        }
    }

    fn hear(&mut self, to: NodeId, sent: Beat) {
        let (mut beat, now, ticket) = (sent, self.witness_time(), self.rng.random());
        if self.is(Mutant::BeatsInAnyOrder) {
            beat.sent = self.now;
        }
        let needs_ticket = !self.is(Mutant::BeatsWithoutTicket);
        let peer = self.peers.get_mut(&to).unwrap();
        let mut answer = peer.witness.hear(id(1), beat, now, ticket);
        if let (BeatAnswer::Ticket(ticket), false) = (answer, needs_ticket) {
            answer = peer.witness.hear(id(1), Beat { ticket, ..beat }, now, ticket);
        }
        if !peer.loses_answers {
            self.send(Message::Answer { from: to, boot: self.machine.boot, beat: sent, answer });
        }
    }
}

#[test]
fn no_fence_stands_while_the_machine_runs_pods() {
    let replica = cluster(&[]);
    let run = |seed| World::new(seed, None, replica.clone()).run().ok_or(seed);
    let fences: Result<u32, _> = (0..SEEDS).map(run).sum();
    assert!(matches!(fences, Ok(50..)), "the seed of a violation, or too few fences: {fences:?}");
}

#[test]
fn each_rule_is_needed() {
    let replica = cluster(&[]);
    let mut unnoticed = vec![
        Mutant::OneTestimonyLess,
        Mutant::OneTimeoutOnly,
        Mutant::BeatsWithoutTicket,
        Mutant::BeatsInAnyOrder,
        Mutant::PauseWithoutAnswers,
        Mutant::PromiseBeforeGuard,
        Mutant::OldAnswersCount,
        Mutant::ForgetfulWitnessTestifies,
        Mutant::TestimoniesOfAnyTime,
        Mutant::FenceOfAnyRecord,
        Mutant::KubeletDoesNotWait,
    ];
    // The right rules pass these seeds.
    unnoticed.retain(|mutant| {
        (0..SEEDS).all(|seed| World::new(seed, Some(*mutant), replica.clone()).run().is_some())
    });
    assert_eq!(unnoticed, []);
}
