use std::time::Duration;

use muster_kubernetes::api::addons::StuckNode;
use muster_messages::operator::chart_status::State as ChartState;
use muster_state::ClusterState;
use muster_state::fixtures::{TestReplica, enable_kubernetes, id, install};
use muster_state::rollout::{
    Disruption, NodeProgress, PauseReason, Rollout, RolloutNode, RolloutOptions, RolloutPhase,
};
use muster_types::kubernetes::{API_SERVER, KUBELET, PROXY};
use muster_types::{DurationMillis, LogIndex};

use super::*;
use crate::etcd::comparison::DataComparison;
use crate::health::inputs::AddonReports;
use crate::health::inputs::HealthProbes;
use crate::process::version::VERSION;

fn inputs(state: &ClusterState) -> HealthInputs<'_> {
    let raft_voters = state.control_plane_ids();
    HealthInputs { raft_voters, has_listed_nodes: true, ..HealthInputs::new(state, state.now()) }
}

/// It applies only to a cluster that has had an upgrade.
const FALLBACK: &str = "release-fallback";

fn all(inputs: &HealthInputs) -> Vec<wire::Check> {
    evaluate(inputs, InputCost::Probes)
}

fn one(inputs: &HealthInputs, id: &str) -> wire::Check {
    all(inputs).into_iter().find(|check| check.id == id).unwrap()
}

fn restart(state: &ClusterState, nodes: &[u8]) -> Rollout {
    let (since, minute) = (state.now(), DurationMillis::from_millis(60_000));
    let node = |number: &u8| RolloutNode {
        node: id(*number),
        progress: NodeProgress::Waiting,
        since,
        domain: 0,
        needs_drain: false,
    };
    Rollout {
        id: LogIndex(9),
        nonce: 1,
        disruption: Disruption::RestartNode,
        options: RolloutOptions::new(minute, minute),
        created_at: since,
        created_by: String::new(),
        phase: RolloutPhase::Running,
        nodes: nodes.iter().map(node).collect(),
        has_reencrypted: false,
        stage: None,
        converges: false,
        left_out: 0,
        pods: muster_state::rollout::AwaitedPods::default(),
    }
}

/// Returns the id and the next command of each condition that holds a rollout up.
fn blockers(state: &ClusterState, rollout: &Rollout, silent: &[u8]) -> Vec<String> {
    let silent = silent.iter().map(|number| id(*number)).collect();
    let inputs = HealthInputs { rollout: Some(rollout), silent, ..inputs(state) };
    let mut checks = explain_rollout(&inputs, &mut Vec::new());
    checks.retain(|check| !check.detail.is_empty() && check.id != "rollout-progress");
    checks.iter().map(|check| format!("{}: {}", check.id, check.next)).collect()
}

#[test]
fn released_ids_and_names_stay_and_no_id_is_used_twice() {
    let rows: Vec<_> = CONDITIONS.iter().map(|row| (row.id, row.name)).collect();
    for line in include_str!("released.txt").lines() {
        assert!(rows.contains(&line.split_once(' ').unwrap()), "{line}");
    }
    let ids: std::collections::BTreeSet<_> = rows.iter().map(|(id, _)| id).collect();
    assert_eq!(ids.len(), rows.len());
}

#[test]
fn local_inputs_show_a_dead_node_and_claim_nothing_that_needs_a_call() {
    let state = TestReplica::with_etcd(3).state;
    let checks =
        evaluate(&HealthInputs { silent: [id(2)].into(), ..inputs(&state) }, InputCost::Local);
    let mut failed = checks.iter().filter(|check| !check.passed).map(|check| &check.detail);
    assert!(failed.any(|detail| detail == "node-2 is down"), "{checks:?}");
    assert!(checks.iter().all(|check| check.id != "etcd-quorum" && check.id != "disk-space"));
}

#[test]
fn the_quorum_of_etcd_needs_a_majority_with_a_leader() {
    let state = TestReplica::with_etcd(3).state;
    // For each voter: serving, without a leader, stopped, down, or behind a blocked client port.
    let first = |voters: &str| {
        let (mut inputs, mut etcd) = (inputs(&state), Vec::new());
        for (number, voter) in (1..).zip(voters.split(' ')) {
            let name = format!("node-{number}");
            let mut member = wire::EtcdMemberStatus { node: name.clone(), ..Default::default() };
            let mut unit = wire::Unit { name: "etcd".to_owned(), ..Default::default() };
            match voter {
                "leaderless" => member.errors.push("etcdserver: no leader".to_owned()),
                "stopped" => unit.set_phase(wire::unit::Phase::Stopped),
                "down" => inputs.silent.extend([id(number)]),
                _ => unit.set_phase(wire::unit::Phase::Running),
            }
            if !["ok", "leaderless"].contains(&voter) {
                member.unreachable.push_str("refused");
            }
            etcd.push(member);
            inputs.nodes.push(wire::NodeStatusReply {
                name,
                units: vec![unit],
                ..Default::default()
            });
        }
        all(&HealthInputs { etcd: Some(etcd), ..inputs }).remove(0)
    };
    for (voters, next) in [
        ("ok ok down", ""),
        ("ok blocked blocked", ""),
        ("ok down stopped", "musterctl service start etcd -n node-3"),
        ("leaderless down down", "musterctl describe node-2"),
        ("leaderless leaderless leaderless", "musterctl logs etcd -n node-1"),
    ] {
        let check = first(voters);
        assert_eq!(
            (&*check.id, check.passed, &*check.next),
            ("etcd-quorum", next.is_empty(), next)
        );
    }
}

#[test]
fn a_skip_is_proposed_only_where_it_helps() {
    let state = TestReplica::with_etcd(3).state;
    let of = |nodes| blockers(&state, &restart(&state, nodes), &[2]);
    assert_eq!(of(&[2]), ["rollout-nodes: musterctl rollout skip node-2"]);
    assert_eq!(of(&[1, 2]), ["rollout-nodes: musterctl describe node-2"]);
    assert_eq!(of(&[1]), ["rollout-nodes: musterctl describe node-2"]);
}

#[test]
fn a_disrupted_node_is_reported_only_after_its_deadline() {
    let state = TestReplica::with_etcd(3).state;
    let mut rollout = restart(&state, &[1, 2]);
    rollout.nodes[0].progress = NodeProgress::Disrupted { instance: 1 };
    assert!(blockers(&state, &rollout, &[1]).is_empty());
    rollout.nodes[0].since =
        muster_types::UnixMillis::from_millis(state.now().as_millis() - 61_000);
    assert_eq!(blockers(&state, &rollout, &[1]), ["rollout-nodes: musterctl describe node-1"]);
}

#[test]
fn a_rollout_names_its_outage_its_settle_time_and_its_pause() {
    let state = TestReplica::with_etcd(2).state;
    let mut rollout = restart(&state, &[1, 2]);
    assert_eq!(blockers(&state, &rollout, &[]), ["rollout-outage: musterctl rollout abort"]);
    rollout.options.allow_outage = true;
    assert_eq!(
        blockers(&state, &rollout, &[]),
        ["rollout-settle: musterctl rollout status --watch"]
    );
    rollout.phase = RolloutPhase::Paused(PauseReason::Canaries);
    assert_eq!(blockers(&state, &rollout, &[]), ["rollout-paused: musterctl rollout resume"]);
}

#[test]
fn a_missing_snapshot_is_a_notice_until_it_is_due() {
    let state = TestReplica::with_etcd(3).state;
    let after = |hours| {
        let now = state.now().saturating_add(Duration::from_hours(hours));
        let check = one(&HealthInputs { now, ..inputs(&state) }, "etcd-snapshot");
        (check.notice, check.warning)
    };
    assert_eq!([after(0), after(27)], [(true, false), (false, true)]);
}

#[test]
fn a_condition_that_was_not_checked_is_unknown() {
    let state = TestReplica::with_etcd(3).state;
    let mut inputs = HealthInputs { leaderless: Some("no leader".to_owned()), ..inputs(&state) };
    inputs.probes.alarms = Err("no answer".to_owned()).into();
    for id in ["etcd-alarms", "raft-voters", "raft-lag", "path-mtu"] {
        let check = one(&inputs, id);
        assert!(check.unknown && !check.passed && check.detail.starts_with("unknown: "), "{id}");
    }
}

/// The bug: only the first problem of a node was named.
#[test]
fn each_unit_of_kubernetes_has_its_own_check() {
    let state = TestReplica::with_etcd(1).state;
    let node = |name: &str, units: &[(&str, &str)]| wire::NodeStatusReply {
        name: name.to_owned(),
        units: units
            .iter()
            .map(|&(unit, why)| wire::Unit {
                name: unit.to_owned(),
                phase: wire::unit::Phase::Running.into(),
                waiting_for: why.to_owned(),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    };
    let shown = |nodes: &[wire::NodeStatusReply]| -> Vec<String> {
        let checks = all(&HealthInputs { nodes: nodes.to_vec(), ..inputs(&state) });
        let checks = checks.iter().filter(|check| check.id.starts_with("kube"));
        checks.map(|check| format!("{}: {}", check.name, check.detail)).collect()
    };
    let broken = node("node-1", &[(API_SERVER, "etcd"), (KUBELET, "a lease"), (PROXY, "")]);
    assert_eq!(
        shown(&[broken]),
        [
            "kube-apiserver is ready: node-1 waits for etcd",
            "kubelet is ready: node-1 waits for a lease",
            "kube-proxy is ready: "
        ]
    );
    let mut older = node("node-1", &[(KUBELET, "")]);
    older.units[0].set_phase(wire::unit::Phase::BackingOff);
    assert_eq!(shown(&[older]), ["kubelet is ready: kubelet of node-1 is backing-off"]);
    let sound = node("node-1", &[(API_SERVER, ""), (KUBELET, "")]);
    assert_eq!(
        shown(&[sound, node("worker", &[])]),
        [
            "kube-apiserver is ready: ",
            "kubelet is ready: unknown: worker reports no unit of Kubernetes"
        ]
    );
}

fn failing_controller(millis: u64) -> wire::ControllerStatus {
    wire::ControllerStatus {
        name: "gitops".to_owned(),
        failing_ms: Some(millis),
        last_error: "denied".to_owned(),
        ..Default::default()
    }
}

#[test]
fn a_controller_of_the_control_plane_is_reported_once_it_keeps_failing() {
    let state = TestReplica::with_etcd(3).state;
    let node = |name: &str, millis| wire::NodeStatusReply {
        name: name.to_owned(),
        controllers: vec![failing_controller(millis)],
        ..Default::default()
    };
    let nodes = vec![node("node-1", 29_999), node("node-2", 30_000), node("worker", 30_000)];
    let checks = all(&HealthInputs { nodes, ..inputs(&state) });
    let check = checks.iter().find(|check| check.id == "controllers").unwrap();
    assert!(check.warning && check.nodes == ["node-2"], "{check:?}");
}

/// The bug: a worker could show any text as an error of etcd, and the warning named no node.
#[test]
fn a_rejection_by_etcd_counts_from_the_control_plane_only_and_names_the_node() {
    let state = TestReplica::with_etcd(3).state;
    let node = |name: &str| wire::NodeStatusReply {
        name: name.to_owned(),
        etcd_rejection: "denied".to_owned(),
        ..Default::default()
    };
    let nodes = vec![node("node-1"), node("worker")];
    let checks = all(&HealthInputs { nodes, ..inputs(&state) });
    let check = checks.iter().find(|check| check.name == "etcd accepts changes of its members");
    assert_eq!(check.unwrap().detail, "node-1: denied");
}

/// Returns the state at level 6, without the third control-plane node.
fn after_a_removal(replica: &TestReplica) -> ClusterState {
    use muster_state::command::RaiseFeatureLevel;
    use muster_state::{Command, MemberReport, fixtures as with};

    let (mut replica, level) = (replica.clone(), muster_types::FeatureLevel(6));
    for number in 1..=3 {
        replica.done(Command::Report(MemberReport {
            feature_level: Some(level),
            ..with::report(number)
        }));
    }
    replica
        .done(Command::RaiseFeatureLevel(RaiseFeatureLevel { level, by: with::by(with::ADMIN) }));
    replica.run(with::remove(3));
    let text = "cluster: {healing: {gracePeriod: 5m}, gitOps: {enabled: true}, addons: {local-path: {}}, \
                inlineManifests: [{name: a, contents: '{apiVersion: v1, kind: Namespace, metadata: {name: a}}'}]}"
        .to_owned();
    let (files, message, by) =
        ([("a.yaml".to_owned(), text)].into(), String::new(), with::by(with::ADMIN));
    let apply = muster_state::command::ApplyConfig { files, base: None, trial: None, message, by };
    replica.done(Command::ApplyConfig(Box::new(apply)));
    let change = muster_state::gitops::ObjectChange::new(&replica.state, <_>::default(), [].into());
    replica.done(change.failed("no such sysctl").record(&replica.state, by));
    replica.state
}

/// The others warn only with a rollout, with a bucket, or at feature level 7.
fn is_due_at_once(id: &str) -> bool {
    !id.starts_with("rollout-") && !["backup-key", "fences"].contains(&id)
}

fn unsound_addons() -> AddonReports {
    let stuck = StuckNode { name: "node-1".to_owned(), reason: String::new(), runs_pods: true };
    let [workloads, apis] = [(); 2].map(|()| Ok(vec![String::new()]).into());
    let stuck_nodes = Ok(vec![stuck]).into();
    let waiting_pods = Ok(vec![("node-2".parse().unwrap(), vec!["a/db-0".to_owned()])]).into();
    AddonReports { workloads, apis, stuck_nodes, waiting_pods, is_late: false }
}

#[test]
fn each_condition_is_found_and_a_sound_cluster_has_none() {
    let mut replica = TestReplica::with_etcd(3);
    replica.run(install(0, 1));
    replica.done(enable_kubernetes("10.244.0.0/16", 1));
    let exposed = after_a_removal(&replica);
    let node = |index, size| wire::NodeStatusReply {
        name: "node-1".to_owned(),
        version: VERSION.to_owned(),
        applied_index: index,
        disk_commit_us: Some(1),
        resources: Some(wire::NodeResources {
            memory: size,
            disk: 10 << 30,
            disk_free: size,
            usage: None,
        }),
        ..Default::default()
    };
    let member = |raft_applied_index, db_size, version: &str| wire::EtcdMemberStatus {
        raft_applied_index,
        db_size,
        version: version.to_owned(),
        ..Default::default()
    };
    let listed = |name: &str| HealthProbes {
        listed: Ok(vec![wire::EtcdMember { name: name.to_owned(), ..Default::default() }]).into(),
        ..Default::default()
    };
    let sound = HealthInputs {
        nodes: vec![node(0, 4 << 30), node(5_000, 4 << 30)],
        etcd: Some(vec![member(1, 6 << 30, "3.5.30"), member(900, 1, "")]),
        probes: listed("node-1"),
        ..inputs(&replica.state)
    };
    let checks = all(&sound);
    assert!(checks.iter().all(|check| !check.warning), "{checks:?}");
    let refused = wire::TelemetryEndpoint { problem: "refused".to_owned(), ..Default::default() };
    let old = wire::NodeStatusReply {
        version: "0.0.1".to_owned(),
        metrics_listener: Some(refused.clone()),
        log_destinations: vec![refused],
        disk_commit_us: Some(100_000),
        etcd_rejection: "MemberAdd: permission denied".to_owned(),
        network_policy: Some(wire::NetworkPolicyStatus { policies: 1, ..Default::default() }),
        lacks_pod_security: true,
        fencing_problem: "it has no usable watchdog".to_owned(),
        failing_watches: vec!["the nodes: forbidden".to_owned()],
        controllers: vec![failing_controller(30_000)],
        machine_warnings: vec!["swap is on".to_owned()],
        secret_files: vec!["/root/node.yaml".to_owned()],
        config: Some(wire::NodeConfigStatus {
            node_file_blanks: vec!["3: patches[0].match.name".to_owned()],
            ..Default::default()
        }),
        snapshots: Some(wire::SavedSnapshots { problem: "full".to_owned(), ..Default::default() }),
        ..node(1, 1 << 30)
    };
    let unsound = HealthInputs {
        nodes: vec![old, node(5_000, 4 << 30)],
        etcd: Some(vec![member(1, 7 << 30, "3.4.23"), member(5_000, 1, "3.5.16")]),
        probes: HealthProbes { addons: unsound_addons(), ..listed("other") },
        now: replica.state.now().saturating_add(Duration::from_hours(3_600 * 24)),
        cordoned: ["node-1".parse().unwrap()].into(),
        silent: [id(8), id(9)].into(),
        mass_failure: [id(8), id(9)].into(),
        ..inputs(&exposed)
    };
    for row in CONDITIONS.iter().filter(|c| c.severity == Severity::Warning && c.id != FALLBACK) {
        assert_eq!(one(&unsound, row.id).warning, is_due_at_once(row.id), "{}", row.id);
    }
}

#[test]
fn a_node_under_pressure_takes_no_pods() {
    let mut replica = TestReplica::with_etcd(3);
    replica.done(enable_kubernetes("10.244.0.0/16", 1));
    let shortages = [("node-2".parse().unwrap(), "disk space")].into();
    let check = one(&HealthInputs { shortages, ..inputs(&replica.state) }, "nodes-schedulable");
    assert!(check.warning, "{check:?}");
    assert!(!one(&inputs(&replica.state), "nodes-schedulable").warning);
}

#[test]
fn a_filling_disk_warns_and_a_full_one_fails() {
    let state = TestReplica::with_etcd(3).state;
    for (mib, expected) in [(5_000, (true, false)), (500, (true, true)), (0, (false, false))] {
        let sizes =
            wire::NodeResources { disk: 10 << 30, disk_free: mib << 20, ..Default::default() };
        let nodes = vec![wire::NodeStatusReply { resources: Some(sizes), ..Default::default() }];
        let check = one(&HealthInputs { nodes, ..inputs(&state) }, "disk-space");
        assert_eq!((check.passed, check.warning), expected, "{mib} MiB");
    }
}

/// The bug: a worker could show every control-plane node as far behind.
#[test]
fn only_the_control_plane_has_a_log_to_compare() {
    let state = TestReplica::with_etcd(3).state;
    let node = |(name, applied_index): (&str, u64)| wire::NodeStatusReply {
        name: name.to_owned(),
        applied_index,
        ..Default::default()
    };
    let nodes = [("node-1", 5), ("node-2", 100_005), ("worker", u64::MAX)].map(node).to_vec();
    let checks = all(&HealthInputs { nodes, ..inputs(&state) });
    let check = checks.iter().find(|check| check.id == "raft-lag");
    assert_eq!(check.unwrap().detail, "node-1 is 100000 entries behind");
}

/// The bug: `kubectl logs` failed there, and nothing said why.
#[test]
fn a_worker_in_the_certificate_of_the_api_servers_is_reported() {
    use muster_state::command::ApplyConfig;
    use muster_state::{Command, MemberReport, fixtures as with};

    let mut replica = TestReplica::founded(1);
    let feature_level = Some(muster_types::FeatureLevel(2));
    replica.done(Command::Report(MemberReport { feature_level, ..with::report(1) }));
    replica.done(install(0, 1));
    replica.done(enable_kubernetes("10.244.0.0/16", 1));
    replica.run(Command::Admit(with::admit(7, muster_types::Role::Worker)));
    let [own, worker] = [1, 7].map(|number| with::address(number).ip());
    let text = format!("cluster: {{apiServer: {{certSANs: [{own}, {worker}]}}}}");
    let (files, by) = ([("cluster.yaml".to_owned(), text)].into(), with::by(with::ADMIN));
    let apply = ApplyConfig { files, base: None, trial: None, message: String::new(), by };
    replica.done(Command::ApplyConfig(Box::new(apply)));
    let checks = all(&inputs(&replica.state));
    let check = checks.iter().find(|check| check.name.contains("suit Kubernetes")).unwrap();
    assert!(check.detail.starts_with("node-7: ") && !check.detail.contains("node-1"), "{check:?}");
}

/// Returns a cluster with Kubernetes, manifests, a chart, healing and a followed object.
fn with_every_feature() -> ClusterState {
    let mut replica = TestReplica::with_etcd(3);
    replica.run(install(0, 1));
    replica.done(enable_kubernetes("10.244.0.0/16", 1));
    after_a_removal(&replica)
}

/// The bug: a condition passed, or was left out, if its input was missing.
#[test]
fn without_any_answer_no_condition_is_left_out_and_none_that_needs_a_call_passes() {
    let state = with_every_feature();
    let names = || state.members().map(|member| member.name.to_string());
    let unreachable = || "no answer".to_owned();
    let node = |name| wire::NodeStatusReply { name, unreachable: unreachable(), ..<_>::default() };
    let member =
        |node| wire::EtcdMemberStatus { node, unreachable: unreachable(), ..<_>::default() };
    let checks = all(&HealthInputs {
        nodes: names().map(node).collect(),
        etcd: Some(names().map(member).collect()),
        silent: state.control_plane_ids(),
        probes: HealthProbes { silent: names().collect(), ..HealthProbes::default() },
        ..inputs(&state)
    });
    let find = |id: &str| checks.iter().find(|check| check.id == id);
    // The cluster has neither a release nor a rollout, and is no rebuild.
    let rows = CONDITIONS.iter().filter(|row| {
        !["rebuild", "release-convergence", "release-fallback", "rollout-gates"].contains(&row.id)
    });
    for row in rows {
        let check = find(row.id).unwrap_or_else(|| panic!("{} is left out", row.id));
        assert!(row.cost() == InputCost::Local || !check.detail.is_empty(), "{check:?}");
        assert!(!check.next.contains(char::is_uppercase), "{check:?}");
    }
    for unit in UNITS {
        assert!(find(&format!("{}-ready", unit.name)).unwrap().unknown, "{}", unit.name);
    }
}

#[test]
fn a_silent_worker_makes_only_the_conditions_about_all_nodes_unknown() {
    let state = TestReplica::with_etcd(3).state;
    let unreachable = "no answer".to_owned();
    let worker = wire::NodeStatusReply { name: "worker".to_owned(), unreachable, ..<_>::default() };
    let inputs = HealthInputs { nodes: vec![worker], ..inputs(&state) };
    let clocks = one(&inputs, "clock-skew");
    assert_eq!((clocks.unknown, clocks.passed, clocks.nodes), (true, false, vec!["worker".into()]));
    assert!(one(&inputs, "raft-lag").passed);
    let ids: Vec<_> = all(&inputs).into_iter().map(|check| check.id).collect();
    assert!(!ids.iter().any(|id| id.starts_with("pod-") || id.starts_with("kube")), "{ids:?}");
}

#[test]
fn a_node_that_cannot_measure_its_disk_or_send_its_probes_makes_that_unknown() {
    let state = with_every_feature();
    let kubelet = wire::Unit { name: KUBELET.to_owned(), ..Default::default() };
    let node = wire::NodeStatusReply { ready: true, units: vec![kubelet], ..Default::default() };
    let probes = HealthProbes { ports: vec![node.clone()], ..HealthProbes::default() };
    let inputs = HealthInputs { nodes: vec![node], probes, ..inputs(&state) };
    for id in ["disk-space", "machine-memory", "pod-traffic", "service-traffic", "dns-traffic"] {
        assert!(one(&inputs, id).unknown, "{id}");
    }
}

#[test]
fn mixed_versions_of_etcd_are_unknown_without_failing_and_a_comparison_without_result_fails() {
    let state = TestReplica::with_etcd(3).state;
    let check = |comparison| {
        let probes = HealthProbes { data: Ok(comparison).into(), ..HealthProbes::default() };
        let etcd = Some(vec![wire::EtcdMemberStatus::default()]);
        let check = one(&HealthInputs { etcd, probes, ..inputs(&state) }, "etcd-data");
        (check.unknown, check.passed)
    };
    assert_eq!(check(DataComparison::MixedVersions), (true, true));
    assert_eq!(check(DataComparison::Incomplete("no hash")), (true, false));
    assert_eq!(check(DataComparison::Equal { age: Duration::from_mins(1) }), (false, true));
}

/// Returns a node that has the current version, and lists one chart as a leader does.
fn with_chart(state: &ClusterState, name: &str, chart: ChartState) -> wire::NodeStatusReply {
    let (setting, detail) = ("cluster.addons.local-path".to_owned(), "no such image".to_owned());
    let problem =
        wire::ConfigProblem { path: setting.clone(), message: detail.clone(), harmless: false };
    let mut config = wire::NodeConfigStatus {
        version: state.config_version().0,
        charts: vec![wire::ChartStatus { setting, detail, state: chart.into(), ..<_>::default() }],
        ..Default::default()
    };
    match chart {
        ChartState::Deployed | ChartState::Uninstalled => {}
        ChartState::Unspecified | ChartState::Progressing => config.pending.push(problem),
        _ => config.problems.push(problem),
    }
    wire::NodeStatusReply { name: name.to_owned(), config: Some(config), ..Default::default() }
}

#[test]
fn an_unfinished_chart_fails_its_condition_and_is_reported_once() {
    let state = with_every_feature();
    for (chart, fails, warns) in [
        (ChartState::Deployed, false, false),
        (ChartState::Uninstalled, false, false),
        (ChartState::Unspecified, false, true),
        (ChartState::Progressing, true, false),
        (ChartState::Failed, true, false),
        (ChartState::Stalled, true, false),
        (ChartState::RolledBack, true, false),
    ] {
        let nodes = vec![with_chart(&state, "node-1", chart)];
        let inputs = HealthInputs { nodes, ..inputs(&state) };
        let check = one(&inputs, "charts");
        let is_unknown = chart == ChartState::Unspecified;
        assert_eq!((check.passed, check.unknown), (!fails && !is_unknown, is_unknown), "{chart:?}");
        for part in ["cluster.addons.local-path", "no such image"] {
            assert_eq!(check.detail.contains(part), fails || is_unknown, "{check:?}");
        }
        assert_eq!(one(&inputs, "config-applied").warning, warns, "{chart:?}");
    }
}

#[test]
fn charts_are_judged_by_the_leaders_list_for_the_current_version() {
    let state = with_every_feature();
    let verdict = |name, chart, change: fn(&mut wire::NodeConfigStatus)| {
        let mut node = with_chart(&state, name, chart);
        change(node.config.as_mut().unwrap());
        let inputs = HealthInputs { nodes: vec![node], ..inputs(&state) };
        (one(&inputs, "charts").passed, one(&inputs, "config-applied").warning)
    };
    assert!(verdict("worker", ChartState::Failed, |_| {}).0);
    // A leader of 0.2.0 sends no list.
    assert_eq!(verdict("node-1", ChartState::Failed, |node| node.charts.clear()), (true, true));
    assert!(!verdict("node-1", ChartState::Deployed, |node| node.version -= 1).0);
    let before_the_first_list = |node: &mut wire::NodeConfigStatus| {
        node.charts.clear();
        node.pending[0].path = crate::status::ALL_CHARTS.to_owned();
    };
    assert!(!verdict("node-1", ChartState::Progressing, before_the_first_list).0);
    let another_problem = |node: &mut wire::NodeConfigStatus| node.problems.push(<_>::default());
    assert_eq!(verdict("node-1", ChartState::Failed, another_problem), (false, true));
}
