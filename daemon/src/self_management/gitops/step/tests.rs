use muster_config::with_object_file;
use muster_state::command::{
    ApplyConfig, BeginEtcdRestore, ConfirmConfig, ControlRollout, EtcdRestoreStep, PodsStep,
    RaiseFeatureLevel, RestoredEtcd, RolloutStep, StepRollout,
};
use muster_state::fixtures::{self as with, TestReplica, id};
use muster_state::gitops::ObjectRelease;
use muster_state::rollout::{NOT_DRAINED, NotedPod, Workload};
use muster_state::{AuditActor, Command, MemberReport};
use muster_types::FeatureLevel;

use super::*;
use crate::operations::object_status;
use crate::operations::rollouts::request::RolloutRequest;
use crate::self_management::gitops::status;

const BY: AuditActor = AuditActor::Object;

/// Three nodes, and the leader's controller without its I/O.
struct Cluster {
    replica: TestReplica,
    nodes: Vec<NodeStatusReply>,
}

fn request(file: &str) -> ObjectRequest {
    ObjectRequest { file: Some(file.to_owned()), ..ObjectRequest::default() }
}

impl Cluster {
    fn new() -> Self {
        Self::at(FeatureLevel(6))
    }

    fn at(level: FeatureLevel) -> Self {
        let mut replica = TestReplica::with_etcd(3);
        for number in 1..=3 {
            replica.done(Command::Report(MemberReport {
                feature_level: Some(level),
                ..with::report(number)
            }));
        }
        replica.done(Command::RaiseFeatureLevel(RaiseFeatureLevel {
            level,
            by: with::by(with::ADMIN),
        }));
        let node = |number| NodeStatusReply {
            name: with::name(number).to_string(),
            ready: true,
            config: Some(wire::NodeConfigStatus::default()),
            ..NodeStatusReply::default()
        };
        Self { replica, nodes: (1..=3).map(node).collect() }
    }

    fn config(&mut self, at: usize) -> &mut wire::NodeConfigStatus {
        self.nodes[at].config.as_mut().unwrap()
    }

    /// Makes steps until the controller waits. Returns the last one that is not made.
    fn run(&mut self, request: Option<&ObjectRequest>) -> Option<Step> {
        for _ in 0..50 {
            let state = self.replica.restored();
            (0..3).for_each(|at| self.config(at).version = state.config_version().0);
            let situation = Situation { state: &state, nodes: &self.nodes, now: self.replica.now };
            self.replica.done(match situation.next_step(request)? {
                Step::Record(change) => change.record(&state, BY),
                Step::Apply { file, is_trial } => Command::ApplyConfig(Box::new(ApplyConfig {
                    files: with_object_file(
                        &state.current_revision().unwrap().files,
                        file.as_deref(),
                    ),
                    base: Some(state.config_version()),
                    trial: is_trial.then_some(DurationMillis::from_millis(120_000)),
                    message: String::new(),
                    by: BY,
                })),
                Step::Confirm => Command::ConfirmConfig(ConfirmConfig {
                    version: state.config_version(),
                    by: BY,
                }),
                Step::Start(start) => {
                    let request = RolloutRequest::parse(&state, BY, *start).unwrap();
                    Command::StartRollout(Box::new(request.start))
                }
                Step::Control(rollout, action) => {
                    Command::ControlRollout(ControlRollout { rollout, action, by: BY })
                }
                other @ (Step::Fetch | Step::Wait(_)) => return Some(other),
            });
        }
        panic!("the controller does not rest");
    }

    /// Runs the trial to its end.
    fn try_out(&mut self, request: &ObjectRequest) {
        self.run(Some(request));
        self.replica.advance(10_000);
        self.run(Some(request));
    }

    /// Replaces the object's file, as an operator does.
    fn edit(&mut self, file: Option<&str>) {
        let current = self.replica.state.current_revision().unwrap();
        self.replica.done(Command::ApplyConfig(Box::new(ApplyConfig {
            files: with_object_file(&current.files, file),
            base: Some(current.version),
            trial: None,
            message: String::new(),
            by: with::by(with::ADMIN),
        })));
    }

    fn step(&mut self, step: RolloutStep) {
        let rollout = self.replica.state.rollout().unwrap().id;
        self.replica.done(Command::StepRollout(StepRollout { rollout, step }));
    }

    fn restart(&mut self, number: u8) {
        self.step(RolloutStep::Grant { node: id(number), instance: 1 });
        let granted_at = self.replica.state.now();
        self.step(RolloutStep::FreeSlot { node: id(number), granted_at, failure: None });
        self.config(usize::from(number) - 1).outdated_units.clear();
    }

    fn outdate(&mut self) {
        (0..3).for_each(|at| self.config(at).outdated_units = vec!["kubelet".to_owned()]);
    }

    fn outcome(&self) -> (ObjectPhase, Option<String>) {
        (self.replica.state.object_change().unwrap().phase, self.replica.state.object_file())
    }
}

#[test]
fn a_trial_is_confirmed_only_once_every_node_that_was_sound_has_kept_the_settings() {
    let (mut cluster, wanted) = (Cluster::new(), request("a"));
    cluster.nodes[2].unreachable = "off".to_owned();
    cluster.run(Some(&wanted));
    cluster.nodes[1].unreachable = "cut off".to_owned();
    cluster.try_out(&wanted);
    assert!(cluster.replica.state.config_trial().is_some());
    cluster.nodes[1].unreachable.clear();
    // Kubernetes is down, or the object is deleted.
    assert_eq!(cluster.run(None), None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Done, wanted.file));
    assert_eq!(cluster.replica.state.config_trial(), None);
}

#[test]
fn a_node_that_was_off_gets_its_turn_unless_an_operator_has_changed_more() {
    for is_edited in [false, true] {
        let (mut cluster, wanted) = (Cluster::new(), request("a"));
        cluster.nodes[2].unreachable = "off".to_owned();
        cluster.try_out(&wanted);
        assert_eq!(cluster.outcome().0, ObjectPhase::Done);
        if is_edited {
            cluster.edit(Some("b"));
        }
        cluster.nodes[2].unreachable.clear();
        cluster.config(2).outdated_units = vec!["kubelet".to_owned()];
        cluster.run(Some(&wanted));
        let nodes = cluster.replica.state.rollout().map(|rollout| rollout.nodes.len());
        assert_eq!(nodes, (!is_edited).then_some(1));
    }
}

#[test]
fn a_setting_that_a_node_cannot_make_is_taken_back_and_not_tried_again() {
    let (mut cluster, good, bad) = (Cluster::new(), request("good"), request("bad"));
    cluster.try_out(&good);
    cluster.run(Some(&bad));
    cluster.config(1).problems.push(wire::ConfigProblem::default());
    assert_eq!(cluster.run(Some(&bad)), None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Failed, good.file));
    let index = cluster.replica.index;
    cluster.config(1).problems.clear();
    cluster.try_out(&bad);
    assert_eq!((cluster.replica.index, cluster.replica.state.config_trial()), (index, None));
}

#[test]
fn a_chart_neither_holds_up_a_change_nor_excuses_the_leader() {
    for has_failed in [false, true] {
        let (mut cluster, good) = (Cluster::new(), request("good"));
        let setting = "cluster.helmCharts.web".to_owned();
        let problem = wire::ConfigProblem { path: setting.clone(), ..Default::default() };
        // The chart's trouble begins during the trial.
        cluster.run(Some(&good));
        let leader = cluster.config(0);
        leader.charts.push(wire::ChartStatus { setting, ..Default::default() });
        let list = if has_failed { &mut leader.problems } else { &mut leader.pending };
        list.push(problem);
        cluster.try_out(&good);
        assert_eq!(cluster.outcome(), (ObjectPhase::Done, good.file.clone()));

        cluster.run(Some(&request("bad")));
        cluster.config(0).problems.push(wire::ConfigProblem::default());
        cluster.run(None);
        assert_eq!(cluster.outcome(), (ObjectPhase::Failed, good.file));
    }
}

#[test]
fn the_record_alone_gives_the_status_of_an_accepted_object() {
    let check = |cluster: &Cluster, request: &ObjectRequest, expected: &str| {
        let state = &cluster.replica.state;
        let written = status::of(state, &Ok(request.clone()), None);
        assert_eq!(written.reason, expected);
        assert_eq!(
            object_status::recorded(state),
            (written.condition, written.reason, written.message)
        );
    };
    let (mut cluster, good, bad) = (Cluster::new(), request("good"), request("bad"));
    assert_eq!(object_status::recorded_status(&cluster.replica.state), None);
    assert_eq!(object_status::recorded(&cluster.replica.state).1, "Pending");
    cluster.run(Some(&good));
    check(&cluster, &good, "Progressing");
    cluster.try_out(&good);
    check(&cluster, &good, "Applied");
    cluster.edit(Some("edited"));
    check(&cluster, &good, "Overridden");
    cluster.run(Some(&bad));
    cluster.config(1).problems.push(wire::ConfigProblem::default());
    cluster.run(Some(&bad));
    check(&cluster, &bad, "Failed");
    let state = cluster.replica.restored();
    cluster.replica.done(ObjectChange::suspended(&state).record(&state, BY));
    check(&cluster, &bad, "Suspended");
}

#[test]
fn the_other_nodes_follow_the_canary_after_its_time() {
    let (mut cluster, wanted) = (Cluster::new(), request("a"));
    cluster.outdate();
    cluster.try_out(&wanted);
    cluster.restart(1);
    let is_paused = |cluster: &mut Cluster| {
        cluster.run(Some(&wanted));
        cluster.replica.state.rollout().unwrap().phase != RolloutPhase::Running
    };
    assert!(is_paused(&mut cluster));
    cluster.replica.advance(300_000);
    cluster.nodes[0].ready = false;
    assert!(is_paused(&mut cluster));
    cluster.nodes[0].ready = true;
    assert!(!is_paused(&mut cluster));
    cluster.restart(2);
    cluster.restart(3);
    assert_eq!(cluster.run(Some(&wanted)), None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Done, wanted.file));
}

#[test]
fn a_node_that_does_not_return_gets_the_former_settings_outside_of_the_window() {
    let (mut cluster, mut wanted) = (Cluster::new(), request("a"));
    wanted.rollout.windows.push("sat 22:00-23:00".to_owned());
    cluster.outdate();
    cluster.try_out(&wanted);
    cluster.step(RolloutStep::Grant { node: id(1), instance: 1 });
    cluster.step(RolloutStep::Halt { reason: "late".to_owned() });
    (1..3).for_each(|at| cluster.config(at).outdated_units.clear());
    cluster.run(Some(&wanted));
    let repair = cluster.replica.state.rollout().unwrap();
    assert_eq!(
        (repair.nodes.len(), &repair.options.windows, repair.options.canaries),
        (1, &vec![], None)
    );
    cluster.restart(1);
    assert_eq!(cluster.run(Some(&wanted)), None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Failed, None));
}

/// Returns a cluster whose rollout is paused for a pod of its canary.
fn with_late_pod(wanted: &ObjectRequest) -> Cluster {
    let mut cluster = Cluster::at(FeatureLevel(7));
    cluster.outdate();
    cluster.try_out(wanted);
    let [namespace, kind, name] = ["shop", "Pod", "db"].map(str::to_owned);
    let workload = Workload { namespace, kind, name: name.clone() };
    let pods = vec![NotedPod { name, workload, ready_replicas: 0 }];
    cluster.step(RolloutStep::Pods(PodsStep::Note { node: id(1), pods }));
    cluster.restart(1);
    cluster.step(RolloutStep::Pods(PodsStep::Halt { node: id(1), reason: "late".to_owned() }));
    cluster
}

#[test]
fn a_pod_that_does_not_return_takes_settings_back_and_only_delays_a_release() {
    let wanted = request("a");
    let mut cluster = with_late_pod(&wanted);
    cluster.run(Some(&wanted));
    assert_eq!(cluster.outcome(), (ObjectPhase::Revert, None));
    assert!(cluster.replica.state.is_repair(cluster.replica.state.rollout().unwrap()));

    let mut cluster = with_late_pod(&wanted);
    let state = cluster.replica.restored();
    let change = state.object_change().unwrap().clone();
    cluster.replica.done(ObjectChange { phase: ObjectPhase::Upgrade, ..change }.record(&state, BY));
    assert!(matches!(cluster.run(Some(&wanted)), Some(Step::Wait(why)) if why.contains("late")));
    let returning_since = cluster.replica.state.rollout().unwrap().nodes[0].since;
    cluster.step(RolloutStep::Pods(PodsStep::End { node: id(1), returning_since }));
    cluster.replica.advance(300_000);
    cluster.run(Some(&wanted));
    assert_eq!(cluster.replica.state.rollout().unwrap().phase, RolloutPhase::Running);
}

#[test]
fn a_node_that_the_drain_policy_skips_neither_fails_the_change_nor_is_drained_again() {
    let (mut cluster, mut wanted) = (Cluster::at(FeatureLevel(7)), request("a"));
    wanted.rollout.drain_policy = DrainPolicy::Skip;
    cluster.config(0).outdated_units = vec!["kubelet".to_owned()];
    cluster.try_out(&wanted);
    cluster.step(RolloutStep::Grant { node: id(1), instance: 1 });
    let (granted_at, failure) = (cluster.replica.state.now(), Some(NOT_DRAINED.to_owned()));
    cluster.step(RolloutStep::FreeSlot { node: id(1), granted_at, failure });
    assert_eq!(cluster.run(Some(&wanted)), None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Done, wanted.file));
}

#[test]
fn a_correction_replaces_a_change_that_waits_and_returns_to_the_last_good_file() {
    let mut cluster = Cluster::new();
    cluster.try_out(&request("good"));
    cluster.outdate();
    cluster.try_out(&request("waits"));
    assert!(cluster.replica.state.rollout().is_some());
    let image = "r.example/m@sha256:0".to_owned();
    let release = Some(ObjectRelease { image, pull_secret: None, plain_http: false });
    assert_eq!(cluster.run(Some(&ObjectRequest { release, ..request("next") })), Some(Step::Fetch));
    let state = &cluster.replica.state;
    assert!(state.rollout().is_none());
    let refused = after_refusal(state, state.object_change().unwrap(), "unsigned");
    assert_eq!(
        (refused.phase, refused.former_file.as_deref()),
        (ObjectPhase::Revert, Some("good"))
    );
}

#[test]
fn after_a_restore_an_earlier_object_changes_nothing_until_the_last_one_is_back() {
    let (mut cluster, old, new) = (Cluster::new(), request("old"), request("new"));
    cluster.try_out(&new);
    let state = cluster.replica.restored();
    let history = EtcdHistory { restore: 7, ..state.etcd_history() };
    cluster.replica.done(
        ObjectChange { history, ..state.object_change().unwrap().clone() }.record(&state, BY),
    );
    cluster.try_out(&old);
    assert_eq!(cluster.outcome(), (ObjectPhase::Done, new.file.clone()));
    cluster.run(Some(&new));
    cluster.try_out(&old);
    assert_eq!(cluster.outcome(), (ObjectPhase::Done, old.file));
}

#[test]
fn the_object_of_another_cluster_waits_for_an_admin_also_if_it_equals_the_last_one() {
    for last in [None, Some(request("own"))] {
        let (mut cluster, foreign) = (Cluster::new(), request("foreign"));
        if let Some(own) = &last {
            cluster.try_out(own);
        }
        let state = cluster.replica.restored();
        cluster.replica.done(ObjectChange::suspended(&state).record(&state, BY));
        cluster.try_out(&request("own"));
        cluster.try_out(&foreign);
        assert_eq!(cluster.outcome().1, last.and_then(|own| own.file));

        let state = cluster.replica.restored();
        cluster.replica.done(ObjectChange::resumed(&state).record(&state, with::by(with::ADMIN)));
        cluster.try_out(&foreign);
        assert_eq!(cluster.outcome(), (ObjectPhase::Done, foreign.file));
    }
}

#[test]
fn a_foreign_restore_that_no_node_has_recorded_suspends_the_object_too() {
    for (allows_foreign, file) in [(true, None), (false, request("restored").file)] {
        let mut cluster = Cluster::new();
        let by = with::by(with::ADMIN);
        let begin = BeginEtcdRestore { id: 1, source: id(1), digest: [0; 32], allows_foreign, by };
        cluster.replica.done(Command::RestoreEtcd(EtcdRestoreStep::Begin(begin)));
        let generation = cluster.replica.state.etcd().node(&id(1)).unwrap().generation.next();
        cluster.replica.done(Command::RestoreEtcd(EtcdRestoreStep::Switch {
            id: 1,
            generation: generation.unwrap(),
            restored: RestoredEtcd { revision: 9, previous_data: None },
        }));
        cluster.try_out(&request("restored"));
        assert_eq!(cluster.outcome().1, file);
    }
}

#[test]
fn a_refused_release_is_tried_once_more_after_each_change_of_the_configuration() {
    let image = "r.example/m@sha256:0".to_owned();
    let release = Some(ObjectRelease { image, pull_secret: None, plain_http: false });
    let (mut cluster, wanted) = (Cluster::new(), ObjectRequest { release, ..request("a") });
    cluster.try_out(&request("a"));
    let refuse = |cluster: &mut Cluster| {
        assert_eq!(cluster.run(Some(&wanted)), Some(Step::Fetch));
        let state = cluster.replica.restored();
        let refused = after_refusal(&state, state.object_change().unwrap(), "no trusted key");
        cluster.replica.done(refused.record(&state, BY));
        assert_eq!(cluster.run(Some(&wanted)), None);
    };
    refuse(&mut cluster);
    let mut files = cluster.replica.state.current_revision().unwrap().files.clone();
    files.insert("keys.yaml".to_owned(), "keys".to_owned());
    let (message, by) = (String::new(), with::by(with::ADMIN));
    let apply = ApplyConfig { files, base: None, trial: None, message, by };
    cluster.replica.done(Command::ApplyConfig(Box::new(apply)));
    refuse(&mut cluster);

    cluster.edit(Some("emergency"));
    assert_eq!(cluster.run(Some(&wanted)), None);
}

#[test]
fn a_node_that_a_replaced_change_has_cut_off_still_counts() {
    let mut cluster = Cluster::new();
    cluster.run(Some(&request("bad")));
    cluster.nodes[1].unreachable = "cut off".to_owned();
    cluster.try_out(&request("still bad"));
    assert!(cluster.replica.state.config_trial().is_some());
}

#[test]
fn settings_that_were_reverted_before_their_trial_was_recorded_are_not_applied_again() {
    let (mut cluster, wanted) = (Cluster::new(), request("cuts Raft off"));
    cluster.run(Some(&wanted));
    let state = cluster.replica.restored();
    let unrecorded = state.object_change().unwrap().advance(&state, ObjectPhase::Apply);
    cluster.replica.done(unrecorded.record(&state, BY));
    cluster.edit(None);
    assert_eq!(cluster.run(Some(&wanted)), None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Failed, None));
}

#[test]
fn an_operators_edit_during_a_trial_stays() {
    let (mut cluster, wanted) = (Cluster::new(), request("a"));
    cluster.run(Some(&wanted));
    cluster.edit(Some("emergency"));
    assert_eq!(cluster.run(Some(&wanted)), None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Failed, request("emergency").file));
}

#[test]
fn a_replaced_rollout_does_not_wait_for_a_node_beyond_its_deadline() {
    let mut cluster = Cluster::new();
    cluster.outdate();
    cluster.try_out(&request("a"));
    cluster.step(RolloutStep::Grant { node: id(1), instance: 1 });
    let state = cluster.replica.restored();
    let failed = state.object_change().unwrap().advance(&state, ObjectPhase::Revert);
    cluster.replica.done(failed.record(&state, BY));
    cluster.run(None);
    assert_eq!(cluster.outcome(), (ObjectPhase::Revert, request("a").file));
    cluster.replica.advance(3_600_000);
    cluster.run(None);
    assert_eq!(cluster.outcome().1, None);
}
