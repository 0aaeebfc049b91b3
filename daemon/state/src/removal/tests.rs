//! The decision over every small cluster, against rules that are counted here independently, and
//! properties of arbitrary ones.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_types::etcd::{EtcdDataState, EtcdGeneration};
use muster_types::{LogIndex, Role};
use proptest::prelude::*;

use super::*;
use crate::etcd::{EtcdMemberPhase, EtcdReport};
use crate::fixtures::*;
use crate::{Command, CommandOutcome, EtcdChange, TimestampedCommand};

/// The etcd member of one control-plane node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Etcd {
    Founding,
    Voter,
    Learner,
    Waiting,
    Lost,
}

const ETCD: [Etcd; 5] = [Etcd::Founding, Etcd::Voter, Etcd::Learner, Etcd::Waiting, Etcd::Lost];

/// A cluster of the control-plane nodes 1 to n.
#[derive(Debug, Clone)]
struct World {
    etcd: Vec<Etcd>,
    state: ClusterState,
    evidence: QuorumEvidence,
}

impl World {
    /// All nodes are up, vote in Raft, and node 1 leads.
    fn new(etcd: &[Etcd]) -> Self {
        let mut replica = TestReplica::founded(u8::try_from(etcd.len()).unwrap());
        for (number, etcd) in (1..).zip(etcd) {
            enter(&mut replica, number, *etcd);
        }
        let voters = replica.state.control_plane_ids();
        let evidence = QuorumEvidence {
            leader: id(1),
            acknowledged: voters.clone(),
            voters,
            etcd_silent: BTreeSet::new(),
        };
        Self { etcd: etcd.to_vec(), state: replica.state, evidence }
    }

    fn voting(count: usize) -> Self {
        Self::new(&vec![Etcd::Voter; count])
    }

    fn numbers(&self) -> impl Iterator<Item = u8> {
        1..=u8::try_from(self.etcd.len()).unwrap()
    }

    fn decide(&self, number: u8, force: bool) -> Result<RemovalPlan, CommandRefusal> {
        let remove = RemoveMember { force, ..RemoveMember::new(id(number), by(ADMIN)) };
        decide_removal(&self.state, &self.evidence, &remove)
    }

    fn etcd_answers(&self, number: u8) -> bool {
        let QuorumEvidence { leader, acknowledged, etcd_silent, .. } = &self.evidence;
        let answers = *leader == id(number) || acknowledged.contains(&id(number));
        answers && !etcd_silent.contains(&id(number))
    }

    /// Makes these nodes silent, and the others answer.
    fn silence(&mut self, silent: &BTreeSet<NodeId>) {
        let all: BTreeSet<_> = self.numbers().map(id).collect();
        self.evidence.acknowledged = all.difference(silent).copied().collect();
    }

    fn refused(&self, number: u8, force: bool) -> CommandRefusal {
        self.decide(number, force).unwrap_err()
    }

    fn steps(&self, number: u8) -> Vec<RemovalStep> {
        self.decide(number, false).unwrap().steps
    }
}

/// Brings a founder's etcd member to this state.
fn enter(replica: &mut TestReplica, number: u8, etcd: Etcd) {
    let (node, member_id) = (id(number), etcd_id(number.into()));
    let mut change = |change| replica.done(Command::Etcd(change));
    match etcd {
        Etcd::Founding => {}
        Etcd::Voter => {
            change(EtcdChange::Started { node, generation: EtcdGeneration::FIRST, member_id });
        }
        Etcd::Waiting => change(EtcdChange::Removed { node, generation: EtcdGeneration::FIRST }),
        Etcd::Learner => {
            change(EtcdChange::Removed { node, generation: EtcdGeneration::FIRST });
            change(EtcdChange::Added { node, generation: EtcdGeneration(1), member_id });
        }
        Etcd::Lost => {
            change(EtcdChange::Started { node, generation: EtcdGeneration::FIRST, member_id });
            let mut report = report(number);
            let (data, version) = (EtcdDataState::Lost, "".into());
            report.etcd = Some(EtcdReport { generation: EtcdGeneration::FIRST, data, version });
            replica.done(Command::Report(report));
        }
    }
}

/// Every combination of etcd members with at most one learner, for 1 to `largest` nodes.
fn every_etcd(largest: u32) -> Vec<Vec<Etcd>> {
    let all = (1..=largest).flat_map(|nodes| {
        (0..5_usize.pow(nodes)).map(move |code| {
            (0..nodes).map(|digit| ETCD[code / 5_usize.pow(digit) % 5]).collect::<Vec<_>>()
        })
    });
    all.filter(|etcd| etcd.iter().filter(|etcd| **etcd == Etcd::Learner).count() <= 1).collect()
}

fn subset(numbers: impl Iterator<Item = u8>, bits: u32) -> BTreeSet<NodeId> {
    numbers.filter(|number| bits >> (number - 1) & 1 == 1).map(id).collect()
}

/// The expected effect of a removal on etcd, counted from the description.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    None,
    Stops,
    Ends,
}

fn effect_on_etcd(world: &World, number: u8) -> Effect {
    let has_vote = |etcd: Etcd| matches!(etcd, Etcd::Founding | Etcd::Voter | Etcd::Lost);
    let leaving = world.etcd[usize::from(number) - 1];
    let voters: Vec<_> = world.numbers().zip(&world.etcd).filter(|(_, e)| has_vote(**e)).collect();
    let left: Vec<_> = voters.iter().filter(|(other, _)| *other != number).collect();
    let with_data: Vec<_> = left.iter().filter(|(_, etcd)| **etcd != Etcd::Lost).collect();
    let answering = with_data.iter().filter(|(other, _)| world.etcd_answers(*other)).count();
    // Without its own vote, the member of a silent node stays in etcd.
    let stays = matches!(leaving, Etcd::Founding | Etcd::Voter)
        && !world.evidence.answers(&id(number))
        && 2 * with_data.len() <= voters.len();
    match () {
        () if stays => Effect::Ends,
        () if !has_vote(leaving) || 2 * answering > left.len() => Effect::None,
        () if 2 * with_data.len() > voters.len() => Effect::Stops,
        () => Effect::Ends,
    }
}

/// Returns whether the removal must be refused for etcd's sake.
fn etcd_at_risk(world: &World, number: u8, force: bool) -> bool {
    let has_data = matches!(world.etcd[usize::from(number) - 1], Etcd::Founding | Etcd::Voter);
    match effect_on_etcd(world, number) {
        Effect::None => false,
        Effect::Stops => !force,
        Effect::Ends => !force || (has_data && world.evidence.answers(&id(number))),
    }
}

/// Returns whether no majority of the Raft voters left would answer.
fn raft_at_risk(world: &World, number: u8) -> bool {
    let voters = &world.evidence.voters;
    let left: Vec<_> = voters.iter().filter(|voter| **voter != id(number)).collect();
    let answering = left.iter().filter(|voter| world.evidence.answers(voter)).count();
    voters.contains(&id(number)) && 2 * answering <= left.len()
}

/// The steps that an allowed removal must have.
fn expected_steps(world: &World, number: u8) -> Vec<RemovalStep> {
    let (node, member_id) = (id(number), etcd_id(number.into()));
    let mut steps = Vec::new();
    let has_member =
        matches!(world.etcd[usize::from(number) - 1], Etcd::Voter | Etcd::Learner | Etcd::Lost);
    if has_member && world.evidence.answers(&node) {
        steps.push(RemovalStep::RemoveEtcdMember { member_id });
    }
    if world.evidence.voters.contains(&node) {
        if world.evidence.leader == node {
            steps.push(RemovalStep::HandOverLeadership);
        }
        steps.push(RemovalStep::RemoveRaftVoter);
    }
    steps.push(RemovalStep::Commit);
    steps
}

/// Checks the decision on every node of a cluster, with and without force.
fn check(world: &World) {
    for (number, force) in world.numbers().flat_map(|number| [(number, false), (number, true)]) {
        let decision = world.decide(number, force);
        let expected = if world.etcd.len() == 1 {
            Err(RefusalKind::LastControlPlane)
        } else if etcd_at_risk(world, number, force) || raft_at_risk(world, number) {
            Err(RefusalKind::QuorumAtRisk)
        } else {
            Ok(expected_steps(world, number))
        };
        let found = decision.as_ref().map(|plan| plan.steps.clone()).map_err(|r| r.kind);
        assert_eq!(found, expected, "node {number}, force {force}: {decision:?} in {world:#?}");
        if let Ok(plan) = &decision {
            let needs_force = effect_on_etcd(world, number) != Effect::None;
            assert_eq!(plan.loss.is_some(), needs_force, "node {number}: {plan:?} in {world:#?}");
        }
        if let Err(refusal) = decision {
            let (reason, advice) = refusal.message.split_once("; ").expect("it has an advice");
            assert!(reason.contains(&format!("node-{number}")), "{reason}");
            assert!(!advice.is_empty());
        }
    }
}

fn stamped(command: Command) -> TimestampedCommand {
    TimestampedCommand { now: START.saturating_add(Duration::from_millis(100)), command }
}

#[test]
fn every_state_of_etcd_in_clusters_of_up_to_five() {
    for etcd in every_etcd(5) {
        check(&World::new(&etcd));
    }
}

#[test]
fn every_state_of_raft_in_clusters_of_up_to_five() {
    for nodes in 1..=5_u8 {
        let world = World::voting(usize::from(nodes));
        for bits in 0..1_u32 << (2 * nodes) {
            let mut world = world.clone();
            world.silence(&subset(1..=nodes, bits));
            world.evidence.voters = subset(1..=nodes, bits >> nodes);
            for leader in 1..=nodes {
                world.evidence.leader = id(leader);
                check(&world);
            }
        }
    }
}

#[test]
fn every_state_of_both_in_clusters_of_up_to_three() {
    for etcd in every_etcd(3) {
        let nodes = u8::try_from(etcd.len()).unwrap();
        let world = World::new(&etcd);
        for bits in 0..1_u32 << (2 * nodes) {
            let mut world = world.clone();
            world.silence(&subset(1..=nodes, bits));
            world.evidence.voters = subset(1..=nodes, bits >> nodes);
            check(&world);
        }
    }
}

#[test]
fn a_member_leaves_etcd_then_raft_then_the_registry() {
    let world = World::voting(3);
    let etcd = RemovalStep::RemoveEtcdMember { member_id: etcd_id(2) };
    let (vote, commit) = (RemovalStep::RemoveRaftVoter, RemovalStep::Commit);
    assert_eq!(world.steps(2), [etcd, vote, commit]);
    let etcd = RemovalStep::RemoveEtcdMember { member_id: etcd_id(1) };
    assert_eq!(world.steps(1), [etcd, RemovalStep::HandOverLeadership, vote, commit]);
}

#[test]
fn the_etcd_member_of_a_silent_node_is_left_to_the_etcd_plan() {
    let mut world = World::voting(3);
    world.silence(&[id(3)].into());
    assert_eq!(world.steps(3), [RemovalStep::RemoveRaftVoter, RemovalStep::Commit]);
}

#[test]
fn a_worker_and_a_removed_node_are_only_committed() {
    let mut replica = TestReplica::founded(3);
    replica.done(Command::Admit(admit(4, Role::Worker)));
    replica.done(remove(3));
    let mut evidence = World::voting(3).evidence;
    evidence.voters.remove(&id(3));
    for number in [3, 4] {
        let remove = RemoveMember::new(id(number), by(ADMIN));
        let plan = decide_removal(&replica.state, &evidence, &remove).unwrap();
        let steps = vec![RemovalStep::Commit];
        assert_eq!(plan, RemovalPlan { node: id(number), name: name(number), steps, loss: None });
    }
}

/// Its removal was committed by a leader that died before it changed Raft's membership.
#[test]
fn a_removed_node_that_still_votes_loses_its_vote() {
    let mut world = World::voting(3);
    let command = remove(3);
    let stamped = stamped(command);
    let outcome = world.state.apply(LogIndex(world.state.index().0 + 1), &stamped);
    assert_eq!(outcome, CommandOutcome::Removed { node: id(3), name: name(3) });
    assert_eq!(world.steps(3), [RemovalStep::RemoveRaftVoter, RemovalStep::Commit]);
}

#[test]
fn the_only_voter_stays_even_by_force() {
    let mut world = World::new(&[Etcd::Voter, Etcd::Voter, Etcd::Voter]);
    world.evidence.voters = [id(2)].into();
    for force in [false, true] {
        let refusal = world.refused(2, force);
        assert_eq!(refusal.kind, RefusalKind::QuorumAtRisk);
        assert_eq!(
            refusal.message,
            "node-2 is the only voter of Raft; wait until `musterctl members` shows another one, \
             then try again"
        );
    }
    assert_eq!(world.steps(1).last(), Some(&RemovalStep::Commit), "it does not vote");
}

#[test]
fn a_removal_that_costs_raft_its_majority_names_the_nodes_to_start() {
    let mut world = World::voting(4);
    world.silence(&[id(3), id(4)].into());
    for force in [false, true] {
        let refusal = world.refused(2, force);
        assert_eq!(refusal.kind, RefusalKind::QuorumAtRisk);
        let mut down = [id(3), id(4)].map(|node| world.state.name_or_id(&node));
        if id(4) < id(3) {
            down.reverse();
        }
        assert_eq!(
            refusal.message,
            format!(
                "without node-2, Raft would have 3 voters, of which only 1 answer: no majority; \
                 {} do not answer; {}",
                down.join(", "),
                world.state.advice_for_silent(&id(3).min(id(4)))
            )
        );
    }
    assert!(world.decide(4, false).is_ok(), "what is down can go");
}

/// Node 4 votes in Raft and waits for etcd. Raft can spare node 2 while node 3 is silent, etcd
/// cannot. The check of etcd trusted the plan, and etcd's own refusal recommended --force.
#[test]
fn etcd_is_stopped_only_by_force_and_the_cost_is_stated() {
    let mut world = World::new(&[Etcd::Voter, Etcd::Voter, Etcd::Voter, Etcd::Waiting]);
    world.silence(&[id(3)].into());
    let refusal = world.refused(2, false);
    assert_eq!(
        refusal.message,
        "without node-2, etcd would have 2 voters, of which only 1 answer: no majority; start \
         node-3 again, and read the log of its musterd if it stops; only if its machine is gone for good, run \
         `musterctl node remove node-3`"
    );
    let forced = world.decide(2, true).unwrap();
    assert_eq!(
        forced.loss.unwrap().describe(&world.state),
        "etcd will have no majority until the return of node-3; if that is impossible, it needs \
         `musterctl recover` or a snapshot"
    );
    world.silence(&BTreeSet::new());
    world.evidence.etcd_silent = [id(3)].into();
    assert_eq!(world.refused(2, false), refusal, "the node answers and its etcd does not");
}

/// The other nodes wait for etcd, so nothing could add them to it again.
#[test]
fn the_only_copy_of_etcds_data_stays_even_by_force_while_its_node_answers() {
    let mut world = World::new(&[Etcd::Waiting, Etcd::Voter, Etcd::Waiting]);
    for force in [false, true] {
        let refusal = world.refused(2, force);
        assert!(refusal.message.contains("never have a majority"), "{}", refusal.message);
    }
    world.silence(&[id(2)].into());
    assert_eq!(world.decide(2, true).unwrap().loss, Some(RemovalLoss::Data));
}

/// The bug: no loss was stated. etcd stayed at one of two voters, although the node's start would have healed it.
#[test]
fn a_silent_voter_of_two_in_etcd_is_removed_only_by_force() {
    let mut world = World::new(&[Etcd::Voter, Etcd::Voter, Etcd::Learner]);
    world.silence(&[id(2)].into());
    assert!(world.refused(2, false).message.contains("start node-2 again"));
    assert_eq!(world.decide(2, true).unwrap().loss, Some(RemovalLoss::Recovery));
}

/// The order of the checks: a caller without the role learns nothing about the cluster.
#[test]
fn the_callers_role_is_checked_first() {
    let world = World::voting(1);
    let remove = RemoveMember { force: true, ..RemoveMember::new(id(9), by(READER)) };
    let refusal = decide_removal(&world.state, &world.evidence, &remove).unwrap_err();
    assert_eq!(refusal.kind, RefusalKind::NotAllowed);
    let unknown = RemoveMember { by: by(ADMIN), ..remove };
    let refusal = decide_removal(&world.state, &world.evidence, &unknown).unwrap_err();
    assert_eq!(refusal.kind, RefusalKind::NotAMember);
}

/// Larger clusters, in which the parts vary together. A node may vote in Raft without being a
/// member, as after a leader that died half-way.
fn any_world() -> impl Strategy<Value = World> {
    let etcd = proptest::collection::vec((0..5_usize).prop_map(|n| ETCD[n]), 1..8);
    (etcd, any::<[u16; 3]>(), 1..9_u8).prop_map(|(mut etcd, [voters, up, silent], leader)| {
        let mut learners = 0;
        for etcd in &mut etcd {
            learners += u32::from(*etcd == Etcd::Learner);
            if *etcd == Etcd::Learner && learners > 1 {
                *etcd = Etcd::Waiting;
            }
        }
        let mut world = World::new(&etcd);
        world.evidence = QuorumEvidence {
            leader: id(leader),
            voters: subset(1..=9, voters.into()),
            acknowledged: subset(1..=9, up.into()),
            etcd_silent: subset(1..=9, silent.into()),
        };
        world
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::properties::cases(400)))]

    #[test]
    fn no_plan_costs_those_that_remain_their_quorum(
        world in any_world(),
        number in 1..10_u8,
        force: bool,
    ) {
        let node = id(number);
        let Ok(plan) = world.decide(number, force) else { return Ok(()) };
        let voters = &world.evidence.voters;
        if voters.contains(&node) {
            let left: Vec<_> = voters.iter().filter(|voter| **voter != node).collect();
            let up = left.iter().filter(|voter| world.evidence.answers(voter)).count();
            prop_assert!(2 * up > left.len(), "Raft has no majority after {plan:?}");
        }
        let mut after = world.state.clone();
        let command = Command::Remove(RemoveMember { force, ..RemoveMember::new(node, by(ADMIN)) });
        let stamped = stamped(command);
        let outcome = after.apply(LogIndex(after.index().0 + 1), &stamped);
        prop_assert_eq!(outcome, CommandOutcome::Removed { node, name: plan.name }, "it is not applied");
        prop_assert!(!after.control_plane_ids().is_empty());
        let voted = world.state.etcd().node(&node).is_some_and(|plan| {
            !matches!(plan.phase, EtcdMemberPhase::Waiting | EtcdMemberPhase::Learner { .. })
        });
        if voted && !force {
            // Of the members that remain: the removed one is gone from etcd in the end.
            let voters = after.etcd().voters().without(&node);
            prop_assert!(voters.has_quorum(), "etcd has no quorum after {:?}", plan.steps);
        }
    }

    #[test]
    fn force_overrides_only_etcd_and_only_at_a_stated_cost(world in any_world(), number in 1..10_u8) {
        if let Ok(plan) = world.decide(number, false) {
            prop_assert_eq!(&plan.loss, &None);
            prop_assert_eq!(world.decide(number, true), Ok(plan));
        } else if let Ok(forced) = world.decide(number, true) {
            prop_assert!(forced.loss.is_some(), "{forced:?}");
        }
        if let Err(refusal) = world.decide(number, true) {
            prop_assert!(!refusal.message.contains("--force"), "{}", refusal.message);
            prop_assert!(world.decide(number, false).is_err());
        }
    }

    #[test]
    fn a_refusal_names_the_node_and_the_next_step(
        world in any_world(),
        number in 1..10_u8,
        force: bool,
    ) {
        let Err(refusal) = world.decide(number, force) else { return Ok(()) };
        let (reason, advice) = refusal.message.split_once("; ").expect("it has an advice");
        prop_assert!(reason.contains(&world.state.name_or_id(&id(number))), "{}", reason);
        prop_assert!(!advice.is_empty());
    }

    #[test]
    fn steps_are_in_order_and_end_with_the_commit(world in any_world(), number in 1..10_u8) {
        let Ok(plan) = world.decide(number, true) else { return Ok(()) };
        let rank = |step: &RemovalStep| match step {
            RemovalStep::RemoveEtcdMember { .. } => 0,
            RemovalStep::HandOverLeadership => 1,
            RemovalStep::RemoveRaftVoter => 2,
            RemovalStep::Commit => 3,
        };
        let ranks: Vec<_> = plan.steps.iter().map(rank).collect();
        prop_assert!(ranks.is_sorted_by(|a, b| a < b), "{:?}", plan.steps);
        prop_assert_eq!(ranks.last(), Some(&3));
    }
}
