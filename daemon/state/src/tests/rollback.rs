//! Rollbacks after any sequence of upgrades, and releases that fail early or late.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_boot::Lineage;
use muster_release::Digest;
use muster_types::FeatureLevel;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::rollout::{cluster, control, grant, last, observed, options, settle};
use crate::command::{AddRelease, RaiseFeatureLevel, RolloutAction, RolloutStep, StartRollout};
use crate::fixtures::*;
use crate::rollout::*;
use crate::{Command, MemberReport, Release, limits};

/// The installed program, which is not in the catalogue.
const INSTALLED: u8 = 1;
const NODES: [u8; 5] = [1, 2, 3, 4, 5];

fn digest(number: u8) -> Digest {
    release(number).digest
}

/// The replicated state, and the running release and the lineage of each node.
struct Model {
    replica: TestReplica,
    nodes: BTreeMap<u8, (Digest, Lineage)>,
}

impl Model {
    fn new(level: u8) -> Self {
        let (mut replica, level) = (cluster(), FeatureLevel(level));
        for number in 2..=5 {
            let release = Release { feature_level: level, ..release(number) };
            replica.done(Command::AddRelease(Box::new(AddRelease { release, by: by(ADMIN) })));
        }
        for node in NODES {
            let (feature_level, releases) =
                ((node < 4).then_some(level), (2..=5).map(digest).collect());
            replica.done(Command::Report(MemberReport { feature_level, releases, ..report(node) }));
        }
        replica.done(Command::RaiseFeatureLevel(RaiseFeatureLevel { level, by: by(ADMIN) }));
        let mut lineage = Lineage::default();
        lineage.push(digest(INSTALLED));
        Self {
            replica,
            nodes: NODES.map(|node| (node, (digest(INSTALLED), lineage.clone()))).into(),
        }
    }

    /// Starts a rollout in place of the current one.
    fn start(&mut self, disruption: Disruption) {
        self.abort();
        let (nonce, nodes) = (self.replica.index.0, NODES.map(id).to_vec());
        let start = StartRollout::new(nonce, disruption, options(), nodes, by(OPERATOR));
        self.replica.done(Command::StartRollout(Box::new(start)));
    }

    fn abort(&mut self) {
        if self.replica.state.rollout().is_some() {
            self.replica.done(control(&self.replica, RolloutAction::Abort { force: false }));
        }
    }

    fn disrupt(&mut self, node: u8, failure: Option<&str>) -> &mut (Digest, Lineage) {
        self.replica.done(grant(&self.replica, node));
        self.replica.done(settle(&self.replica, node, failure));
        let found = self.nodes.get_mut(&node).unwrap();
        found.1 = found.1.up_to(&found.0).unwrap();
        found
    }

    fn upgrade(&mut self, number: u8, done: &[u8], failed: Option<u8>) {
        let release = digest(number);
        self.start(Disruption::Upgrade { release });
        for node in done {
            let (running, lineage) = self.disrupt(*node, None);
            lineage.push(release);
            *running = release;
        }
        if let Some(node) = failed {
            self.disrupt(node, Some("it returned")).1.push(release);
        }
    }

    fn roll_back(&mut self, done: &[u8]) {
        self.roll_back_from("", done);
    }

    fn roll_back_from(&mut self, from: &str, done: &[u8]) {
        let Ok(release) = self.replica.state.release_to_roll_back(from) else { return };
        self.start(Disruption::Rollback { release });
        for node in done {
            let left = [self.replica.state.also_rolled_back(&release), vec![release]].concat();
            let (running, lineage) = self.disrupt(*node, None);
            *running = lineage.without(&left).next().unwrap();
        }
        self.abort();
    }

    fn all_run(&self, number: u8) -> bool {
        self.nodes.values().all(|(running, _)| *running == digest(number))
    }

    fn decide(&self, change: impl FnOnce(&mut RolloutObservation)) -> RolloutDecision {
        let mut observed = observed();
        change(&mut observed);
        next_step(&self.replica.state, last(&self.replica), &observed, self.replica.now)
    }
}

#[derive(Debug, Clone)]
enum Operation {
    Finished(u8),
    /// An upgrade is aborted after these nodes.
    Aborted(u8, Vec<u8>),
    /// An upgrade fails on the first of these nodes, after the others, and stays paused.
    Failed(u8, Vec<u8>),
    /// A rollback is aborted after these nodes, and repeated if it was not complete.
    Rollback(Vec<u8>),
}

fn operation() -> impl Strategy<Value = Operation> {
    let nodes = |count| prop::sample::subsequence(NODES.to_vec(), count).prop_shuffle();
    prop_oneof![
        (2..=5_u8).prop_map(Operation::Finished),
        (2..=5_u8, nodes(0..5)).prop_map(|(release, nodes)| Operation::Aborted(release, nodes)),
        (2..=5_u8, nodes(1..6)).prop_map(|(release, nodes)| Operation::Failed(release, nodes)),
        nodes(0..6).prop_map(Operation::Rollback),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_rollback_reaches_the_last_good_state(operations in prop::collection::vec(operation(), 1..10)) {
        let (mut model, mut good) = (Model::new(5), vec![INSTALLED]);
        let to_the_start = vec![Operation::Rollback(NODES.to_vec()); operations.len()];
        let mut needs_name = false;
        for operation in operations.into_iter().chain(to_the_start) {
            let is_named = needs_name;
            needs_name = matches!(operation, Operation::Aborted(..) | Operation::Rollback(_));
            match operation {
                Operation::Finished(release) => {
                    model.upgrade(release, &NODES, None);
                    good.push(release);
                    good.dedup();
                }
                Operation::Aborted(release, nodes) => {
                    model.upgrade(release, &nodes, None);
                    model.abort();
                }
                Operation::Failed(release, nodes) => model.upgrade(release, &nodes[1..], Some(nodes[0])),
                Operation::Rollback(nodes) => {
                    let left = good.pop_if(|last| *last != INSTALLED && model.all_run(*last));
                    let from = left.filter(|_| is_named).map(|left| format!("0.{left}.0"));
                    let expected = *good.last().unwrap();
                    model.roll_back_from(&from.unwrap_or_default(), &nodes);
                    if !model.all_run(expected) {
                        prop_assert!(nodes.len() < NODES.len(), "{:?}", model.nodes);
                        model.roll_back(&NODES);
                    }
                    prop_assert!(model.all_run(expected), "{expected}: {:?}", model.nodes);
                }
            }
        }
        prop_assert!(model.all_run(INSTALLED));
    }
}

#[test]
fn a_rollback_that_interrupts_an_upgrade_spares_the_one_before() {
    let mut model = Model::new(4);
    model.upgrade(2, &NODES, None);
    model.upgrade(3, &[], None);
    model.roll_back(&NODES);
    assert!(model.all_run(2));
    model.upgrade(3, &[], Some(1));
    model.abort();
    let state = &model.replica.state;
    assert_eq!(state.release_to_roll_back("0.3.0"), Ok(digest(3)));
    assert_eq!(state.release_to_roll_back(""), Ok(digest(2)));
    assert!(state.rollback_warnings(&digest(2))[0].ends_with("so the nodes leave 0.2.0"));
}

/// The bug: the repeated command left 0.2.0 on all nodes.
#[test]
fn a_node_that_fails_after_the_abort_does_not_send_a_rollback_further_back() {
    let mut model = Model::new(4);
    model.upgrade(2, &NODES, None);
    model.upgrade(3, &[], None);
    model.replica.done(grant(&model.replica, 1));
    model.replica.advance(1_000);
    model.abort();
    model.replica.advance(1_000);
    model.replica.done(settle(&model.replica, 1, Some("it returned")));
    model.roll_back(&NODES);
    assert!(model.all_run(2));
}

#[test]
fn a_good_release_is_left_only_by_name_after_a_rollback_or_an_abort() {
    let mut model = Model::new(4);
    model.upgrade(2, &NODES, None);
    model.upgrade(3, &NODES, None);
    model.roll_back(&NODES);
    model.roll_back(&NODES);
    assert!(model.all_run(2));
    model.upgrade(4, &[], None);
    model.abort();
    for from in ["", "0.5.0"] {
        model.replica.state.release_to_roll_back(from).unwrap_err();
    }
    model.roll_back_from("0.2.0", &NODES);
    assert!(model.all_run(INSTALLED));
}

#[test]
fn restarts_and_failed_upgrades_displace_no_upgrade_from_level_5() {
    for (level, expected) in [(4, 2), (5, INSTALLED)] {
        let mut model = Model::new(level);
        model.upgrade(2, &NODES, None);
        for _ in 0..limits::MAX_ROLLOUTS {
            model.upgrade(3, &[], Some(1));
            model.start(Disruption::RestartNode);
        }
        model.abort();
        assert_eq!(model.replica.state.rollouts().count(), limits::MAX_ROLLOUTS);
        model.roll_back(&NODES);
        assert!(model.all_run(expected), "level {level}");
    }
}

#[test]
fn an_upgraded_node_that_fails_or_is_silent_keeps_the_release_from_the_next() {
    let mut model = Model::new(4);
    model.upgrade(2, &NODES[..4], None);
    let fails = |node| model.decide(|seen| seen.denied = [(id(node), "it crashed".into())].into());
    assert!(matches!(fails(4), RolloutDecision::Propose(RolloutStep::Halt { .. })));
    assert!(matches!(fails(5), RolloutDecision::Propose(RolloutStep::Grant { .. })), "a retry");
    let silent = model.decide(|seen| seen.nodes.retain(|node, _| *node != id(4)));
    assert!(
        matches!(&silent, RolloutDecision::Wait(why) if why[0].starts_with("node-4 got")),
        "{silent:?}"
    );
}

#[test]
fn neither_the_first_node_nor_a_fallback_waits_for_the_settle_time() {
    let briefly_ready = |seen: &mut RolloutObservation| {
        for health in seen.nodes.values_mut() {
            health.ready_for = Duration::from_secs(3);
            health.disrupted = Some(Err("it returned".to_owned()));
        }
    };
    let mut model = Model::new(4);
    model.upgrade(2, &[], None);
    assert!(matches!(
        model.decide(briefly_ready),
        RolloutDecision::Propose(RolloutStep::Grant { .. })
    ));
    model.disrupt(2, None);
    assert!(matches!(model.decide(briefly_ready), RolloutDecision::Wait(_)));
    model.replica.done(grant(&model.replica, 3));
    assert!(matches!(
        model.decide(briefly_ready),
        RolloutDecision::Propose(RolloutStep::FreeSlot { failure: Some(_), .. })
    ));
}
