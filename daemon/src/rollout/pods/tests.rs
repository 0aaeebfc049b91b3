use std::time::Duration;

use muster_kubernetes_objects::Pod;
use muster_state::command::StartRollout;
use muster_state::fixtures::{self as with, START, TestReplica, id};
use muster_state::rollout::{Disruption, NotedPod, RolloutOptions};
use muster_types::{DurationMillis, UnixMillis};
use serde_json::{Value, json};

use super::step::Readiness::{IfProbed, NotReady, Ready};
use super::step::*;

fn at(seconds: u64) -> UnixMillis {
    START.saturating_add(Duration::from_secs(seconds))
}

/// Returns the pod `web-abc-1` on the node `a`, whose condition Ready has had this status since that second.
fn pod(kind: &str, ready: &str, since: u64) -> Pod {
    let ready =
        json!({"type": "Ready", "status": ready, "lastTransitionTime": at(since).to_rfc3339()});
    let metadata = json!({
        "namespace": "shop", "name": "web-abc-1", "uid": "u1", "labels": {"pod-template-hash": "abc"},
        "creationTimestamp": at(since).to_rfc3339(),
        "ownerReferences": [{"controller": !kind.is_empty(), "kind": kind, "name": "web-abc"}],
    });
    let spec = json!({"nodeName": "a", "containers": [{"name": "c"}]});
    parse(json!({"metadata": metadata, "spec": spec, "status": {"conditions": [ready]}}))
}

fn parse<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn noted(kind: &str) -> NotedPod {
    let pod = pod(kind, "True", 0);
    NotedPod { workload: workload(&pod), name: pod.metadata.name, ready_replicas: 3 }
}

fn disturbed(disturbance: Disturbance) -> Disturbances {
    [("a".to_owned(), disturbance)].into()
}

fn back(seconds: u64, rebooted_after: Option<UnixMillis>) -> NodeReturn {
    let [ready_for, max_doubt] = [seconds, 150].map(Duration::from_secs);
    NodeReturn { ready_for, max_doubt, rebooted_after }
}

fn probed() -> Pod {
    let (mut pod, probe) = (pod("", "True", 20), json!({"periodSeconds": 10}));
    pod.spec.containers =
        parse(json!([{"name": "c", "readinessProbe": probe, "startupProbe": probe}]));
    pod
}

#[test]
fn ready_in_the_api_counts_on_a_disturbed_node_only_with_evidence() {
    let pods = [pod("", "True", 0), pod("", "True", 20), probed(), pod("", "False", 20)];
    let [restart, reboot, long_ago] =
        [back(1, None), back(1, Some(at(10))), back(31, Some(at(10)))];
    let recent = |back| disturbed(Disturbance::Recent(back));
    for (disturbances, expected) in [
        (Disturbances::new(), [Ready, Ready, Ready, NotReady]),
        (disturbed(Disturbance::Away), [NotReady; 4]),
        (recent(restart), [Ready, Ready, IfProbed(restart), NotReady]),
        (recent(reboot), [NotReady, Ready, IfProbed(reboot), NotReady]),
        (recent(long_ago), [Ready, Ready, IfProbed(long_ago), NotReady]),
    ] {
        assert_eq!(pods.each_ref().map(|pod| readiness(pod, &disturbances)), expected);
    }
}

/// The bug: the API was down while the probe failed, so it still said Ready when the time for doubts was over.
#[test]
fn time_excuses_a_probe_without_a_result_but_none_that_fails() {
    let counter = |(uid, kind, result): &(&str, &str, &str)| {
        format!(
            "prober_probe_total{{container=\"c\",pod_uid=\"{uid}\",probe_type=\"{kind}\",result=\"{result}\"}} 1"
        )
    };
    let [started, ready] = ["Startup", "Readiness"].map(|kind| ("u1", kind, "successful"));
    let failed = ("u1", "Readiness", "failed");
    for (counters, expected) in [
        (vec![started, failed, ready], [true, true]),
        (vec![ready], [false, true]),
        (vec![], [false, true]),
        (vec![started, failed, ("u2", "Readiness", "successful")], [false, false]),
    ] {
        let metrics = counters.iter().map(counter).collect::<Vec<_>>().join("\n");
        let passed = [1, 21].map(|age| back(age, None).has_passed_probes(&probed(), &metrics));
        assert_eq!(passed, expected, "{metrics}");
    }
}

#[test]
fn a_controller_owes_only_the_pods_that_it_still_wants() {
    let replicas = |wanted: u8, ready: u8| json!({"spec": {"replicas": wanted}, "status": {"readyReplicas": ready}});
    let daemons = |current: u8| json!({"status": {"desiredNumberScheduled": 2, "currentNumberScheduled": current}});
    let deleted = json!({"metadata": {"deletionTimestamp": "now"}, "spec": {"replicas": 3}});
    for (kind, object, is_owed) in [
        ("ReplicaSet", replicas(3, 2), true),
        ("ReplicaSet", replicas(3, 3), false),
        // It was scaled down; or it was scaled up, or had pods that were not ready before.
        ("ReplicaSet", replicas(2, 2), false),
        ("ReplicaSet", replicas(5, 3), false),
        ("ReplicaSet", deleted, false),
        ("StatefulSet", replicas(2, 1), true),
        ("StatefulSet", replicas(1, 0), false),
        ("StatefulSet", json!({"spec": {"replicas": 2, "ordinals": {"start": 2}}}), false),
        ("DaemonSet", daemons(1), true),
        ("DaemonSet", daemons(2), false),
    ] {
        let found = shortfall(&noted(kind), &parse(object.clone()));
        assert_eq!(found.is_some(), is_owed, "{kind} {object}");
    }
}

#[test]
fn a_pod_is_followed_through_new_names_and_templates() {
    let mut newer = pod("ReplicaSet", "True", 0);
    newer.metadata.owner_references[0].name = "web-def".to_owned();
    assert_eq!(workload(&newer).kind, "ReplicaSet", "it has no Deployment");
    newer.metadata.labels.insert("pod-template-hash".to_owned(), "def".to_owned());
    assert_eq!(workload(&newer), noted("ReplicaSet").workload);

    let renamed = |kind, since| {
        let mut other = pod(kind, "False", since);
        other.metadata.name = "other".to_owned();
        other
    };
    assert!(is_successor(&renamed("DaemonSet", 0), &noted("DaemonSet")));
    assert!(!is_successor(&renamed("ReplicaSet", 0), &noted("ReplicaSet")));
    assert!(may_replace(&renamed("Job", 20), &noted("Job"), at(10)));
    assert!(!may_replace(&renamed("Job", 0), &noted("Job"), at(10)), "it was unready before");
    let mut finished = pod("Job", "False", 20);
    finished.status.phase = "Succeeded".to_owned();
    assert!(
        !is_successor(&finished, &noted("Job")) && !may_replace(&finished, &noted("Job"), at(10))
    );
}

#[test]
fn a_pod_is_returning_until_the_deadline_and_for_a_rollback_only_if_that_has_disturbed_it() {
    let state = TestReplica::with_etcd(3).state;
    let returning = |disruption, disturbances: &Disturbances, pod: &Pod| {
        let [settle, deadline] = [1_000, 60_000].map(DurationMillis::from_millis);
        let (options, by) = (RolloutOptions::new(settle, deadline), with::by(with::ADMIN));
        let start = StartRollout::new(1, disruption, options, vec![id(1)], by);
        let mut rollout = state.planned_rollout(&start).unwrap();
        rollout.created_at = at(90);
        Returning::new(&state, &rollout, disturbances, at(100)).includes(pod)
    };
    let (calm, away) = (Disturbances::new(), disturbed(Disturbance::Away));
    let unready = [30, 50, 95].map(|since| pod("", "False", since));
    let rollback = Disruption::Rollback { release: with::release(2).digest };
    let restart = |disturbances, pod: &Pod| returning(Disruption::RestartNode, disturbances, pod);
    assert_eq!(unready.each_ref().map(|pod| restart(&calm, pod)), [false, true, true]);
    let in_rollback = unready.each_ref().map(|pod| returning(rollback.clone(), &calm, pod));
    assert_eq!(in_rollback, [false, false, true]);
    assert!(restart(&away, &pod("", "True", 0)));

    let [_, mut crashing, mut pending] = unready;
    crashing.status.container_statuses =
        parse(json!([{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]));
    pending.status.conditions = parse(json!([{"type": "PodScheduled", "status": "False"}]));
    assert!(!restart(&calm, &crashing) && !restart(&calm, &pending) && restart(&away, &pending));
}
