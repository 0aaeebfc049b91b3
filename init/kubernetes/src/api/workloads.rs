//! Whether workloads are ready, and the reason of the pod that is not.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use muster_kubernetes_objects::{Condition, ContainerStatus, Event, List, Node, Pod, Workload};
use muster_types::UnixMillis;
use muster_types::kubernetes::ObjectName;
use muster_types::text::sanitize;
use tracing::info;

use super::{ApiError, KubernetesApiClient};

/// The kinds that run pods: their API, their name and their collection.
pub(super) const KINDS: [(&str, &str, &str); 4] = [
    ("apps/v1", "DaemonSet", "daemonsets"),
    ("apps/v1", "Deployment", "deployments"),
    ("apps/v1", STATEFUL_SET, "statefulsets"),
    ("batch/v1", JOB, "jobs"),
];

const STATEFUL_SET: &str = "StatefulSet";
pub(super) const JOB: &str = "Job";

/// Time for which a pod must have been ready. Without a probe, a container is ready until it crashes.
const STEADY: Duration = Duration::from_secs(5);

/// The reasons of a container whose image cannot be had. It gets only a fifth of the timeout.
const NO_IMAGE: [&str; 4] =
    ["ErrImageNeverPull", "ErrImagePull", "ImagePullBackOff", "InvalidImageName"];

/// Most nodes that one check of a workload asks about.
const MAX_NODES: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    pub(crate) now: UnixMillis,
    /// Time for which the workloads have been seen unready.
    pub(crate) waited: Duration,
    /// Time for which a workload may make no progress.
    pub(crate) timeout: Duration,
}

/// The reason why a workload is not ready.
#[derive(Debug, Default)]
pub(crate) struct Delay {
    /// It has only names and Kubernetes' codes.
    pub(crate) subject: String,
    /// Kubernetes' message, which may quote the workload's fields.
    pub(crate) cause: String,
    pub(crate) is_stuck: bool,
    /// The uid of the object whose events tell more.
    uid: String,
}

pub(crate) fn is_workload(name: &ObjectName) -> bool {
    KINDS.iter().any(|(api, kind, _)| name.api_version == *api && name.kind == *kind)
}

/// Returns the time since a timestamp of the API; zero for one that is absent or in the future.
pub(crate) fn age(timestamp: &str, now: UnixMillis) -> Duration {
    time_of(timestamp).map_or_default(|at| now.saturating_duration_since(at))
}

fn time_of(timestamp: &str) -> Option<UnixMillis> {
    timestamp.parse::<Timestamp>().ok().map(|at| UnixMillis::from_millis(at.as_millisecond()))
}

/// Returns the delay of a workload that is stuck, or else of the first one that is not ready. `namespace` is that of the
/// names without one.
pub(crate) async fn check(
    client: &mut KubernetesApiClient,
    namespace: &str,
    names: &[ObjectName],
    wait: Wait,
) -> Result<Option<Delay>, ApiError> {
    let mut found = None::<Delay>;
    for name in names {
        let namespace = if name.namespace.is_empty() { namespace } else { &name.namespace };
        let delay = check_one(
            client,
            &ObjectName { namespace: namespace.to_owned(), ..name.clone() },
            wait,
        )
        .await?;
        if let Some(delay) =
            delay.filter(|new| found.as_ref().is_none_or(|old| new.is_stuck && !old.is_stuck))
        {
            found = Some(delay);
        }
    }
    if let Some(delay) =
        found.as_mut().filter(|delay| delay.cause.is_empty() && !delay.uid.is_empty())
    {
        let path = format!(
            "/api/v1/namespaces/{namespace}/events?fieldSelector=type%3DWarning,involvedObject.uid%3D{}",
            delay.uid
        );
        let events: List<Event> = client.get(&path).await?;
        let last = events
            .items
            .into_iter()
            .max_by(|one, other| one.last_timestamp.cmp(&other.last_timestamp));
        delay.cause = last.map_or_default(|event| event.message);
    }
    Ok(found)
}

async fn check_one(
    client: &mut KubernetesApiClient,
    name: &ObjectName,
    wait: Wait,
) -> Result<Option<Delay>, ApiError> {
    let Some((api, kind, collection)) = KINDS.into_iter().find(|(_, kind, _)| name.kind == *kind)
    else {
        return Ok(None);
    };
    let namespace = &name.namespace;
    let Some(workload) = client
        .find::<Workload>(&format!("/apis/{api}/namespaces/{namespace}/{collection}/{}", name.name))
        .await?
    else {
        // Kubernetes may delete a Job that has ended.
        let missing = || Delay {
            subject: sanitize(&format!("{name} does not exist")),
            is_stuck: wait.waited > wait.timeout,
            ..Delay::default()
        };
        return Ok((kind != JOB).then(missing));
    };
    let labels: Vec<_> = workload
        .spec
        .selector
        .match_labels
        .iter()
        .map(|(key, value)| format!("{key}%3D{value}"))
        .collect();
    let mut pods = Vec::new();
    let keep = |pod: Pod| pods.extend(is_pod_of(kind, &workload, &pod).then_some(pod));
    client
        .list(
            &format!("/api/v1/namespaces/{namespace}/pods?labelSelector={}", labels.join(",")),
            keep,
        )
        .await?;
    for pod in pods.iter().filter(|pod| kind == STATEFUL_SET && blocks_set(&workload, pod)) {
        client
            .delete(&format!("/api/v1/namespaces/{namespace}/pods/{}", pod.metadata.name))
            .await?;
        info!(pod = pod.metadata.full_name(), "deleted the unready pod of an abandoned revision");
    }
    let unready =
        pods.iter().filter(|pod| !pod.has_condition("Ready") && !pod.spec.node_name.is_empty());
    let nodes: BTreeSet<_> = unready.map(|pod| pod.spec.node_name.clone()).collect();
    let mut silent = BTreeSet::new();
    for name in nodes.into_iter().take(MAX_NODES) {
        let node: Node = client.find(&format!("/api/v1/nodes/{name}")).await?.unwrap_or_default();
        if Condition::find(&node.status.conditions, "Ready")
            .is_some_and(|ready| ready.status == "Unknown")
        {
            silent.insert(name);
        }
    }
    Ok(judge(kind, &workload, &pods, &silent, wait))
}

/// The pods of a hook often have the same labels.
fn is_pod_of(kind: &str, workload: &Workload, pod: &Pod) -> bool {
    let is_controlled = pod.metadata.owner_references.iter().any(|owner| match kind {
        "Deployment" => {
            owner.kind == "ReplicaSet"
                && owner
                    .name
                    .rsplit_once('-')
                    .is_some_and(|(name, _)| name == workload.metadata.name)
        }
        _ => owner.uid == workload.metadata.uid,
    });
    is_controlled && (kind == JOB || !pod.has_ended())
}

/// A `StatefulSet` never replaces a pod that is not ready, even after the template that broke it is gone.
fn blocks_set(set: &Workload, pod: &Pod) -> bool {
    let status = &set.status;
    let revision = pod.metadata.label("controller-revision-hash");
    status.observed_generation >= set.metadata.generation
        && set.spec.update_strategy.r#type == "RollingUpdate"
        && revision != status.update_revision
        && (revision != status.current_revision
            || status.ready_replicas == 0 && set.spec.update_strategy.rolling_update.partition == 0)
        && !pod.has_condition("Ready")
        && pod.metadata.deletion_timestamp.is_none()
}

/// Says what a workload lacks. Pods of an earlier template count as missing.
pub(super) fn shortage(kind: &str, workload: &Workload) -> Option<String> {
    let Workload { metadata, spec, status } = workload;
    let has =
        |condition| Condition::find(&status.conditions, condition).is_some_and(Condition::is_true);
    let (wanted, ready, updated) = match kind {
        "DaemonSet" => {
            (status.desired_number_scheduled, status.number_ready, status.updated_number_scheduled)
        }
        _ => (
            spec.replicas.unwrap_or(1).max(status.replicas),
            status.ready_replicas,
            status.updated_replicas,
        ),
    };
    let is_manual = spec.paused || spec.update_strategy.r#type == "OnDelete";
    let lack = match kind {
        JOB if has("Complete") || spec.suspend => return None,
        JOB => "has not completed".to_owned(),
        _ if ready < wanted => format!("has {ready} of {wanted} pods ready"),
        _ if status.observed_generation < metadata.generation => {
            "has not begun its update".to_owned()
        }
        _ if !is_manual && updated < wanted - spec.update_strategy.rolling_update.partition => {
            format!("has {updated} of {wanted} pods updated")
        }
        _ => return None,
    };
    Some(sanitize(&format!("{kind} {} {lack}", metadata.full_name())))
}

/// `silent`: the nodes that do not report. Their pods say nothing about a chart.
fn judge(
    kind: &str,
    workload: &Workload,
    pods: &[Pod],
    silent: &BTreeSet<String>,
    wait: Wait,
) -> Option<Delay> {
    let is_away = |pod: &&Pod| {
        silent.contains(&pod.spec.node_name) || pod.metadata.deletion_timestamp.is_some()
    };
    let Some(subject) =
        shortage(kind, workload).filter(|_| !covers_living_nodes(workload, pods, silent))
    else {
        let fresh =
            pods.iter().find(|pod| kind != JOB && !is_away(pod) && !is_steady(pod, wait.now))?;
        return Some(Delay {
            subject: format!("the pod {} has only just started", fresh.metadata.full_name()),
            ..Delay::default()
        });
    };
    let seen_for = |pod: &Pod| age(&pod.metadata.creation_timestamp, wait.now).min(wait.waited);
    // Each new pod is progress, so a rollout over many nodes may take any time.
    let is_idle = pods.iter().map(seen_for).min().unwrap_or(wait.waited) > wait.timeout;
    let failure = ["Failed", "ReplicaFailure"].iter().find_map(|name| {
        Condition::find(&workload.status.conditions, name).filter(|one| one.is_true())
    });
    let has_failed = kind == JOB && failure.is_some();
    let unready = pods.iter().filter(|pod| {
        !is_away(pod) && !pod.has_condition("Ready") && pod.status.phase != "Succeeded"
    });
    let lacks_image = |pod: &Pod| {
        containers(pod).any(|one| NO_IMAGE.contains(&one.state.waiting.reason.as_str()))
    };
    if let Some(pod) =
        unready.max_by_key(|pod| (lacks_image(pod), &pod.metadata.creation_timestamp))
    {
        let (code, cause) = reason_of(pod);
        let subject = sanitize(&format!("{subject}; the pod {} {code}", pod.metadata.name));
        let is_stuck =
            has_failed || is_idle || lacks_image(pod) && seen_for(pod) > wait.timeout / 5;
        return Some(Delay { subject, cause, is_stuck, uid: pod.metadata.uid.clone() });
    }
    if let Some(pod) = pods.iter().find(is_away).filter(|_| !has_failed) {
        let why = if silent.contains(&pod.spec.node_name) {
            "is on a node that does not report"
        } else {
            "is ending"
        };
        return Some(Delay {
            subject: format!("{subject}; the pod {} {why}", pod.metadata.name),
            ..Delay::default()
        });
    }
    let is_working = kind == JOB && !pods.is_empty();
    let cause = failure.map_or_default(|condition| condition.message.clone());
    Some(Delay {
        subject,
        cause,
        is_stuck: has_failed || is_idle && !is_working,
        uid: workload.metadata.uid.clone(),
    })
}

/// Returns true for a `DaemonSet` that lacks only the pods of silent nodes. Many tolerate every taint.
fn covers_living_nodes(set: &Workload, pods: &[Pod], silent: &BTreeSet<String>) -> bool {
    let template = set.metadata.annotation("deprecated.daemonset.template.generation");
    let is_done = |pod: &Pod| {
        pod.has_condition("Ready")
            && pod.metadata.deletion_timestamp.is_none()
            && pod.metadata.label("pod-template-generation") == template
    };
    !template.is_empty()
        && set.status.observed_generation >= set.metadata.generation
        && i64::try_from(pods.len()).is_ok_and(|count| count >= set.status.desired_number_scheduled)
        && pods.iter().any(is_done)
        && pods.iter().all(|pod| is_done(pod) || silent.contains(&pod.spec.node_name))
}

/// A time that lies further ahead is that of a node whose clock is wrong.
fn is_steady(pod: &Pod, now: UnixMillis) -> bool {
    let ready = Condition::find(&pod.status.conditions, "Ready").filter(|ready| ready.is_true());
    let since = ready.and_then(|ready| time_of(&ready.last_transition_time));
    since.is_some_and(|at| {
        now.saturating_duration_since(at).max(at.saturating_duration_since(now)) >= STEADY
    })
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses)
}

/// Returns the words that follow the pod's name, and Kubernetes' message. The message of an ended container is left out,
/// because it may be a part of its log.
fn reason_of(pod: &Pod) -> (String, String) {
    if let Some(scheduled) =
        Condition::find(&pod.status.conditions, "PodScheduled").filter(|one| !one.is_true())
    {
        return (format!("is {}", scheduled.reason), scheduled.message.clone());
    }
    let of_container = |ContainerStatus { name, state, last_state, .. }: &ContainerStatus| {
        let ended =
            [&state.terminated, &last_state.terminated].into_iter().find(|end| end.exit_code != 0);
        match (ended, state.waiting.reason.as_str()) {
            (Some(end), "" | "CrashLoopBackOff") => Some((
                format!("crashes: {name} has ended with {} ({})", end.exit_code, end.reason),
                String::new(),
            )),
            (_, "" | "PodInitializing" | "ContainerCreating") => None,
            (_, reason) => {
                Some((format!("has {reason}"), state.waiting.message.clone().unwrap_or_default()))
            }
        }
    };
    containers(pod)
        .filter(|container| !container.ready)
        .find_map(of_container)
        .unwrap_or_else(|| ("is not ready".to_owned(), String::new()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::api::parse;

    fn workload(spec: &Value, status: &Value) -> Workload {
        let mut object = json!({"metadata": {"generation": 2}, "spec": spec, "status": status});
        object["status"]["observedGeneration"] =
            status.get("observedGeneration").cloned().unwrap_or(2.into());
        parse(&object).unwrap()
    }

    fn ago(seconds: i64) -> String {
        Timestamp::from_second(10_000 - seconds).unwrap().to_string()
    }

    #[test]
    fn a_workload_is_ready_only_with_all_pods_of_its_present_template() {
        let two = json!({"replicas": 2});
        let status = |all: i64, ready: i64, updated: i64| json!({"replicas": all, "readyReplicas": ready, "updatedReplicas": updated});
        for (spec, status, is_short) in [
            (&two, status(2, 2, 2), false),
            (&json!({"replicas": 0}), json!({}), false),
            (&two, status(2, 1, 2), true),
            (&two, status(3, 2, 1), true),
            // The bug: the old pods of a Deployment that is recreated counted for a moment.
            (&two, status(2, 2, 0), true),
            (
                &two,
                json!({"observedGeneration": 1, "replicas": 2, "readyReplicas": 2, "updatedReplicas": 2}),
                true,
            ),
            (
                &json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}}),
                status(2, 2, 0),
                false,
            ),
            (
                &json!({"replicas": 2, "updateStrategy": {"rollingUpdate": {"partition": 1}}}),
                status(2, 2, 1),
                false,
            ),
        ] {
            assert_eq!(
                shortage("Deployment", &workload(spec, &status)).is_some(),
                is_short,
                "{spec} {status}"
            );
        }
    }

    #[test]
    fn a_workload_is_stuck_only_without_progress_and_by_its_own_fault() {
        let short = workload(&json!({}), &json!({"desiredNumberScheduled": 1}));
        for (reason, node, pod_age, waited, expected) in [
            ("CrashLoopBackOff", "a", 301, 301, true),
            ("CrashLoopBackOff", "a", 100, 100, false),
            // A long rollout has just made this pod.
            ("CrashLoopBackOff", "a", 10, 3600, false),
            // The cluster was off.
            ("CrashLoopBackOff", "a", 3600, 10, false),
            ("CrashLoopBackOff", "silent", 3600, 3600, false),
            ("ImagePullBackOff", "a", 61, 61, true),
            ("ImagePullBackOff", "a", 30, 61, false),
        ] {
            let status = json!({"containerStatuses": [{"state": {"waiting": {"reason": reason}}}]});
            let pod = json!({"metadata": {"creationTimestamp": ago(pod_age)}, "spec": {"nodeName": node}, "status": status});
            let now = UnixMillis::from_millis(10_000_000);
            let wait =
                Wait { now, waited: Duration::from_secs(waited), timeout: Duration::from_mins(5) };
            let delay = judge(
                "DaemonSet",
                &short,
                &[parse(&pod).unwrap()],
                &["silent".to_owned()].into(),
                wait,
            )
            .unwrap();
            assert_eq!(delay.is_stuck, expected, "{reason} {node} {pod_age} {waited}");
            assert_eq!(delay.subject.contains(reason), node != "silent", "{delay:?}");
        }
    }

    #[test]
    fn a_daemon_set_is_ready_without_the_pods_of_dead_nodes() {
        let pod = |node: &str, template: &str, ready: &str| {
            let condition =
                json!({"type": "Ready", "status": ready, "lastTransitionTime": ago(60)});
            let metadata = json!({"labels": {"pod-template-generation": template}});
            parse(&json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"conditions": [condition]}})).unwrap()
        };
        for (desired, template, is_ready) in [(2, "2", true), (1, "2", true), (2, "1", false)] {
            let status = json!({"desiredNumberScheduled": desired, "numberReady": 1, "updatedNumberScheduled": 1});
            let mut set = workload(&json!({}), &status);
            set.metadata
                .annotations
                .insert("deprecated.daemonset.template.generation".into(), "2".into());
            let pods = [pod("a", template, "True"), pod("silent", "2", "False")];
            let wait = Wait {
                now: UnixMillis::from_millis(10_000_000),
                waited: Duration::ZERO,
                timeout: Duration::ZERO,
            };
            assert_eq!(
                judge("DaemonSet", &set, &pods, &["silent".to_owned()].into(), wait).is_none(),
                is_ready,
                "{desired} {template}"
            );
        }
    }

    #[test]
    fn a_pod_that_has_just_started_may_still_crash() {
        for (ready_for, expected) in [(1, false), (5, true), (-1, false), (-3600, true)] {
            let ready =
                json!({"type": "Ready", "status": "True", "lastTransitionTime": ago(ready_for)});
            let pod = parse(&json!({"status": {"conditions": [ready]}})).unwrap();
            assert_eq!(
                is_steady(&pod, UnixMillis::from_millis(10_000_000)),
                expected,
                "{ready_for}"
            );
        }
    }
}
