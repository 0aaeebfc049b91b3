//! Exhaustive search of a rollout: every order of decisions on old observations, restarts, a crash, changes of
//! the leader and actions of an operator. All control-plane nodes run at the beginning.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::ops::Deref;
use std::rc::Rc;

use aws_lc_rs::digest::{SHA256, digest};
use muster_types::{DurationMillis, LogIndex, NodeId};

use super::*;
use crate::command::{ControlRollout, RolloutAction, RolloutStep, StartRollout, StepRollout};
use crate::fixtures::*;
use crate::{Command, QuorumEvidence, TimestampedCommand};

/// Control-plane nodes.
const NODES: usize = 3;

/// Bound on the states. The search has fewer.
const MAX_STATES: usize = 400_000;

/// One machine. The number is that of its last `musterd`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Machine {
    Up(u64),
    /// By the order of the rollout.
    Restarting(u64),
    Crashed(u64),
    /// `musterd` runs, and its etcd has crashed.
    WithoutEtcd(u64),
    /// It calls itself ready, and acknowledges no entry of Raft.
    Lagging(u64),
}

impl Machine {
    const fn instance(self) -> u64 {
        match self {
            Self::Up(instance)
            | Self::Restarting(instance)
            | Self::Crashed(instance)
            | Self::WithoutEtcd(instance)
            | Self::Lagging(instance) => instance,
        }
    }
}

/// A defect that the search must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mutant {
    /// The leader frees the slot of a node that is late.
    TimeFreesSlot,
    /// `apply` trusts the leader's gate, and does not look for another holder.
    UncheckedGrant,
    /// A node obeys an order that was for its last `musterd`.
    OrderForAnyInstance,
    /// A healthy node counts as restarted.
    HealthIsEvidence,
    /// The gate takes a silent node for healthy.
    SilenceIsHealth,
    /// A node reports a restart only until its next one.
    EvidenceIsLost,
    /// A node counts as ready without its etcd.
    EtcdIsIgnored,
    /// The gate does not count the majority that would remain.
    QuorumIsIgnored,
}

#[derive(Debug, PartialEq, Eq)]
enum Violation {
    TwoRestarts,
    /// A leader decides on a grant while a node is down, or another node lacks its etcd or lags.
    GateIsOpen,
    /// The rollout cannot end any more.
    Deadlock,
}

/// Returns 128 bits of the digest of a value.
fn fingerprint(value: &impl Serialize) -> u128 {
    let sum = digest(&SHA256, &rmp_serde::to_vec_named(value).unwrap());
    u128::from_le_bytes(*sum.as_ref().first_chunk().unwrap())
}

/// A step with its fingerprint.
type Decision = Option<(Rc<RolloutStep>, u128)>;

/// A state that many worlds share, with the results that were computed from it.
struct MemoisedState {
    state: ClusterState,
    /// Fingerprint of the rollouts.
    key: u128,
    /// By the machines and the leader.
    decisions: RefCell<HashMap<([Machine; NODES], usize), Decision>>,
    successors: RefCell<Vec<(Command, Rc<Self>)>>,
}

impl MemoisedState {
    fn new(state: ClusterState) -> Rc<Self> {
        let key = fingerprint(&state.rollouts);
        Rc::new(Self { state, key, decisions: RefCell::default(), successors: RefCell::default() })
    }

    /// Returns the state after a command. The time stands still, so that equal worlds are recognised.
    fn after(&self, command: Command) -> Rc<Self> {
        let mut successors = self.successors.borrow_mut();
        if let Some((_, next)) = successors.iter().find(|(known, _)| *known == command) {
            return Rc::clone(next);
        }
        let (mut state, stamped) =
            (self.state.clone(), TimestampedCommand { now: self.now(), command });
        state.apply(LogIndex(self.index().0 + 1), &stamped);
        let next = Self::new(state);
        successors.push((stamped.command, Rc::clone(&next)));
        next
    }
}

impl Deref for MemoisedState {
    type Target = ClusterState;

    fn deref(&self) -> &ClusterState {
        &self.state
    }
}

impl std::fmt::Debug for MemoisedState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(&self.state, f)
    }
}

#[derive(Debug, Clone)]
struct World {
    mutant: Option<Mutant>,
    state: Rc<MemoisedState>,
    machines: [Machine; NODES],
    /// Steps that leaders have decided on and not committed yet. The second one is of a leader that was
    /// replaced.
    pending: [Decision; 2],
    /// The last grant of [`Mutant::UncheckedGrant`].
    unchecked: Option<(NodeId, u64)>,
    crashes: u8,
    actions: u8,
}

/// The parts in which two worlds can differ.
type Key = ([u128; 3], [Machine; NODES], Option<(NodeId, u64)>, u8, u8);

fn node(index: usize) -> NodeId {
    id(u8::try_from(index + 1).unwrap())
}

impl World {
    fn new(mutant: Option<Mutant>) -> Self {
        let mut replica = TestReplica::with_etcd(3);
        let (settle, deadline) =
            (DurationMillis::from_millis(0), DurationMillis::from_millis(1_000));
        let allow_outage = mutant == Some(Mutant::QuorumIsIgnored);
        let options = RolloutOptions { allow_outage, ..RolloutOptions::new(settle, deadline) };
        let nodes = (0..NODES).map(node).collect();
        let start = StartRollout::new(1, Disruption::RestartNode, options, nodes, by(ADMIN));
        replica.done(Command::StartRollout(Box::new(start)));
        let machines = [Machine::Up(1); NODES];
        Self {
            mutant,
            state: MemoisedState::new(replica.state),
            machines,
            pending: [None, None],
            unchecked: None,
            crashes: 1,
            actions: 2,
        }
    }

    fn key(&self) -> Key {
        let pending = |slot: usize| self.pending[slot].as_ref().map_or(0, |(_, key)| *key);
        let keys = [self.state.key, pending(0), pending(1)];
        (keys, self.machines, self.unchecked, self.crashes, self.actions)
    }

    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn is_up(&self, index: usize) -> bool {
        matches!(
            self.machines[index],
            Machine::Up(_) | Machine::WithoutEtcd(_) | Machine::Lagging(_)
        )
    }

    fn lags(&self, index: usize) -> bool {
        matches!(self.machines[index], Machine::Lagging(_))
    }

    fn lacks_etcd(&self, index: usize) -> bool {
        matches!(self.machines[index], Machine::WithoutEtcd(_))
    }

    fn commit(&mut self, command: Command) {
        self.state = self.state.after(command);
    }

    fn observe(&self, leader: usize) -> RolloutObservation {
        let answers = |index: &usize| self.is_up(*index) || self.has(Mutant::SilenceIsHealth);
        let up: Vec<_> = (0..NODES).filter(answers).collect();
        let evidence = QuorumEvidence {
            leader: node(leader),
            voters: (0..NODES).map(node).collect(),
            acknowledged: up.iter().copied().filter(|index| !self.lags(*index)).map(node).collect(),
            etcd_silent: [].into(),
        };
        let rollout = self.state.rollout().unwrap();
        let health = |index: usize| {
            let instance = self.machines[index].instance();
            let progress =
                &rollout.nodes.iter().find(|found| found.node == node(index)).unwrap().progress;
            let disrupted = match progress {
                NodeProgress::Disrupted { instance: before } => match instance - before {
                    0 => self.has(Mutant::HealthIsEvidence),
                    1 => true,
                    _ => !self.has(Mutant::EvidenceIsLost),
                }
                .then_some(Ok(())),
                _ => None,
            };
            NodeHealth {
                instance,
                waiting_for: (self.lacks_etcd(index) && !self.has(Mutant::EtcdIsIgnored))
                    .then(|| "etcd".to_owned()),
                ready_for: std::time::Duration::MAX,
                disrupted,
            }
        };
        let nodes = up.into_iter().map(|index| (node(index), health(index))).collect();
        RolloutObservation {
            evidence,
            nodes,
            alarms: Vec::new(),
            is_etcd_full: false,
            unprepared: [].into(),
            denied: [].into(),
        }
    }

    /// Returns the step that this node would propose as the leader.
    fn decide(&self, leader: usize) -> Decision {
        let compute = || {
            let step = self.step_of(leader)?;
            let key = fingerprint(&step);
            Some((Rc::new(step), key))
        };
        self.state
            .decisions
            .borrow_mut()
            .entry((self.machines, leader))
            .or_insert_with(compute)
            .clone()
    }

    fn step_of(&self, leader: usize) -> Option<RolloutStep> {
        let rollout = self.state.rollout().filter(|_| self.is_up(leader) && !self.lags(leader))?;
        match next_step(&self.state, rollout, &self.observe(leader), self.state.now()) {
            RolloutDecision::Propose(step) => Some(step),
            RolloutDecision::Wait(_) | RolloutDecision::HandOver | RolloutDecision::Remove(_) => {
                let late =
                    rollout.disrupted().next().filter(|_| self.has(Mutant::TimeFreesSlot))?;
                Some(RolloutStep::FreeSlot {
                    node: late.node,
                    granted_at: late.since,
                    failure: None,
                })
            }
        }
    }

    fn commit_step(&mut self, rollout: &Rollout, step: &RolloutStep) {
        if let RolloutStep::Grant { node, instance } = *step
            && self.has(Mutant::UncheckedGrant)
        {
            self.unchecked = Some((node, instance));
        }
        self.commit(Command::StepRollout(StepRollout { rollout: rollout.id, step: step.clone() }));
    }

    fn is_ordered(&self, rollout: &Rollout, index: usize) -> bool {
        let instance = self.machines[index].instance();
        let is_repeated = self.has(Mutant::OrderForAnyInstance) && instance == 2;
        let is_current = |found: &RolloutNode| {
            is_repeated || found.progress == NodeProgress::Disrupted { instance }
        };
        self.unchecked == Some((node(index), instance))
            || rollout.disrupted().any(|found| found.node == node(index) && is_current(found))
    }

    fn check(&self) -> Result<(), Violation> {
        let away = self.machines.iter().filter(|machine| matches!(machine, Machine::Restarting(_)));
        if away.count() > 1 {
            return Err(Violation::TwoRestarts);
        }
        let is_safe = |granted| {
            (0..NODES).all(|index| {
                let is_whole = matches!(self.machines[index], Machine::Up(_));
                is_whole || self.is_up(index) && node(index) == granted
            })
        };
        let grants = |leader| match self.decide(leader).map(|(step, _)| step).as_deref() {
            Some(RolloutStep::Grant { node, .. }) => !is_safe(*node),
            _ => false,
        };
        if (0..NODES).any(grants) {
            return Err(Violation::GateIsOpen);
        }
        Ok(())
    }

    /// Every world that can follow this one.
    fn next(&self) -> Vec<Self> {
        let mut next = Vec::new();
        let mut add = |change: &dyn Fn(&mut Self)| {
            let mut world = self.clone();
            change(&mut world);
            next.push(world);
        };
        let Some(rollout) = self.state.rollout() else { return next };
        let voting = (0..NODES).filter(|index| self.is_up(*index) && !self.lags(*index));
        let has_majority = voting.count() > NODES / 2;
        for index in 0..NODES {
            let instance = self.machines[index].instance();
            if !self.is_up(index) {
                add(&|world| world.machines[index] = Machine::Up(instance + 1));
                continue;
            }
            if self.is_ordered(rollout, index) {
                add(&|world| world.machines[index] = Machine::Restarting(instance));
            }
            if self.lacks_etcd(index) || self.lags(index) {
                add(&|world| world.machines[index] = Machine::Up(instance));
            }
            for crashed in [Machine::Crashed, Machine::WithoutEtcd, Machine::Lagging] {
                if self.crashes > 0 {
                    add(&|world| {
                        (world.machines[index], world.crashes) =
                            (crashed(instance), self.crashes - 1);
                    });
                }
            }
            if !has_majority {
                continue;
            }
            if let Some(step) = self.decide(index) {
                for slot in 0..2 {
                    add(&|world| world.pending[slot] = Some(step.clone()));
                }
            }
        }
        for slot in 0..2 {
            if let Some((step, _)) = self.pending[slot].clone().filter(|_| has_majority) {
                add(&|world| {
                    world.pending[slot] = None;
                    world.commit_step(rollout, &step);
                });
            }
        }
        if self.actions > 0 && has_majority {
            for action in
                [RolloutAction::Pause, RolloutAction::Resume, RolloutAction::Abort { force: false }]
            {
                add(&|world| {
                    world.actions -= 1;
                    let control = ControlRollout {
                        rollout: rollout.id,
                        action: action.clone(),
                        by: by(ADMIN),
                    };
                    world.commit(Command::ControlRollout(control));
                });
            }
        }
        next
    }

    /// Returns true if only an operator can continue the rollout.
    fn is_settled(&self) -> bool {
        self.state.rollout().is_none_or(|rollout| {
            matches!(rollout.phase, RolloutPhase::Paused(_)) && rollout.disrupted().next().is_none()
        })
    }
}

/// Returns the number of states.
fn search(mutant: Option<Mutant>) -> Result<usize, (Violation, String)> {
    let mut known = HashMap::new();
    let mut before: Vec<Vec<usize>> = Vec::new();
    let mut settled = VecDeque::new();
    let mut open = VecDeque::from([World::new(mutant)]);
    known.insert(open[0].key(), 0);
    before.push(Vec::new());
    let mut at = 0;
    while let Some(world) = open.pop_front() {
        world.check().map_err(|violation| (violation, format!("{world:?}")))?;
        if world.is_settled() {
            settled.push_back(at);
        }
        for next in world.next() {
            let new = before.len();
            let found = *known.entry(next.key()).or_insert(new);
            if found == new {
                before.push(Vec::new());
                open.push_back(next);
            }
            before[found].push(at);
        }
        assert!(before.len() < MAX_STATES);
        at += 1;
    }
    // From every state there is a way to the end.
    let mut ends = vec![false; before.len()];
    while let Some(state) = settled.pop_front() {
        if !std::mem::replace(&mut ends[state], true) {
            settled.extend(before[state].iter().copied());
        }
    }
    match ends.iter().filter(|ends| !**ends).count() {
        0 => Ok(at),
        stuck => Err((Violation::Deadlock, format!("{stuck} states of {at} lead nowhere"))),
    }
}

#[test]
fn no_second_control_plane_node_is_ever_restarted_and_every_rollout_can_end() {
    let states = search(None).unwrap();
    assert!(states > 40_000, "the search has reached only {states} states");
}

#[test]
fn the_search_finds_each_mutant() {
    for (mutant, expected) in [
        (Mutant::TimeFreesSlot, Violation::TwoRestarts),
        (Mutant::UncheckedGrant, Violation::TwoRestarts),
        (Mutant::OrderForAnyInstance, Violation::TwoRestarts),
        (Mutant::HealthIsEvidence, Violation::TwoRestarts),
        (Mutant::SilenceIsHealth, Violation::GateIsOpen),
        (Mutant::EtcdIsIgnored, Violation::GateIsOpen),
        (Mutant::QuorumIsIgnored, Violation::GateIsOpen),
        (Mutant::EvidenceIsLost, Violation::Deadlock),
    ] {
        assert_eq!(search(Some(mutant)).map_err(|(found, _)| found), Err(expected), "{mutant:?}");
    }
}
