//! The decisions about pods: which are surely ready, which are still wanted, and which are returning. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_kubernetes_objects::{
    Condition, Container, Labels, Pod, Probe, Workload as WorkloadObject,
};
use muster_state::ClusterState;
use muster_state::rollout::{NodeProgress, NotedPod, Rollout, Workload};
use muster_types::UnixMillis;

/// Time after the return of a node within which its kubelet has usually reported on each pod.
const REPORT_TIME: Duration = Duration::from_secs(30);

/// The kind of the workload of a pod that has no controller.
pub(super) const BARE: &str = "Pod";

/// The reason why the API may call a pod of a node ready although it is not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// The node holds the slot.
    Away,
    /// It has returned, and a new kubelet may not have reported yet.
    Recent(NodeReturn),
}

/// The return of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeReturn {
    pub(super) ready_for: Duration,
    /// Longest time for which a lack of evidence counts against a pod. That alone must not pause a rollout.
    pub(super) max_doubt: Duration,
    pub(super) rebooted_after: Option<UnixMillis>,
}

impl NodeReturn {
    fn is_older_than(&self, time: Duration) -> bool {
        self.ready_for > time.min(self.max_doubt)
    }

    /// Returns true if kubelet's `metrics` show that the probes of a pod keep it ready. A counter appears with its first
    /// result since kubelet's start, so one that has kept running has them all.
    ///
    /// A new kubelet runs each probe within two periods, or never: from 1.35 on, it repeats no startup probe.
    pub(super) fn has_passed_probes(&self, pod: &Pod, metrics: &str) -> bool {
        probes(pod).all(|(container, kind, probe)| {
            let labels = [
                format!("pod_uid=\"{}\"", pod.metadata.uid),
                format!("container=\"{}\"", container.name),
                format!("probe_type=\"{kind}\""),
            ];
            let counters = metrics.lines().filter(|line| line.starts_with("prober_probe_total{"));
            let results: Vec<_> =
                counters.filter(|line| labels.iter().all(|label| line.contains(label))).collect();
            let period = Duration::from_secs(probe.period_seconds.unsigned_abs());
            results.iter().any(|line| line.contains("result=\"successful\""))
                || results.is_empty() && self.is_older_than(period.saturating_mul(2))
        })
    }
}

/// The disturbed nodes, by name.
pub(super) type Disturbances = BTreeMap<String, Disturbance>;

pub(super) fn disturbances(state: &ClusterState, now: UnixMillis) -> Disturbances {
    let mut found = Disturbances::new();
    for rollout in state.rollouts().filter(|rollout| state.disturbs_pods(rollout)) {
        let reboots = rollout.disruption.ends_pods() || rollout.options.reboots;
        for node in &rollout.nodes {
            let age = now.abs_diff(node.since);
            let disturbance = match node.progress {
                NodeProgress::Disrupted { .. } => Disturbance::Away,
                NodeProgress::Done if age < REPORT_TIME || rollout.is_returning(node) => {
                    let noted = rollout.pods.by_node.get(&node.node);
                    let before = noted.map_or(rollout.created_at, |noted| noted.noted_at);
                    Disturbance::Recent(NodeReturn {
                        ready_for: rollout.options.settle.as_duration() + age,
                        max_doubt: rollout.options.deadline.as_duration() / 2,
                        rebooted_after: reboots.then_some(before),
                    })
                }
                _ => continue,
            };
            found.insert(state.name_or_id(&node.node), disturbance);
        }
    }
    found
}

/// What the API proves about the readiness of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    Ready,
    NotReady,
    /// It is ready if it [has passed its probes](NodeReturn::has_passed_probes).
    IfProbed(NodeReturn),
}

pub(super) fn readiness(pod: &Pod, disturbances: &Disturbances) -> Readiness {
    match disturbances.get(&pod.spec.node_name) {
        _ if !is_live(pod) || !pod.has_condition("Ready") => Readiness::NotReady,
        Some(Disturbance::Away) => Readiness::NotReady,
        Some(Disturbance::Recent(back))
            if back.rebooted_after.is_some_and(|time| changed_at(pod) < time)
                && !back.is_older_than(REPORT_TIME) =>
        {
            Readiness::NotReady
        }
        Some(Disturbance::Recent(back)) if probes(pod).next().is_some() => {
            Readiness::IfProbed(*back)
        }
        Some(Disturbance::Recent(_)) | None => Readiness::Ready,
    }
}

/// Returns the probes that decide about readiness, each with its container and its type in kubelet's metrics.
fn probes(pod: &Pod) -> impl Iterator<Item = (&Container, &'static str, &Probe)> {
    pod.spec.containers.iter().chain(pod.sidecars()).flat_map(|container| {
        [("Readiness", &container.readiness_probe), ("Startup", &container.startup_probe)]
            .into_iter()
            .filter_map(move |(kind, probe)| Some((container, kind, probe.as_ref()?)))
    })
}

/// Returns true unless it has ended or is being deleted.
pub(super) fn is_live(pod: &Pod) -> bool {
    !pod.has_ended() && pod.metadata.deletion_timestamp.is_none()
}

fn time(text: &str) -> Option<UnixMillis> {
    let time = text.parse::<jiff::Timestamp>().ok()?;
    Some(UnixMillis::from_millis(time.as_millisecond()))
}

/// Returns the time at which its readiness has last changed, or else that of its creation.
fn changed_at(pod: &Pod) -> UnixMillis {
    let ready = Condition::find(&pod.status.conditions, "Ready");
    let changed = ready.and_then(|ready| time(&ready.last_transition_time));
    changed.or_else(|| time(&pod.metadata.creation_timestamp)).unwrap_or(UnixMillis::from_millis(0))
}

pub(super) fn workload(pod: &Pod) -> Workload {
    let (kind, name) = match pod.metadata.owner_references.iter().find(|owner| owner.controller) {
        None => (BARE, pod.metadata.name.as_str()),
        // A Deployment names each ReplicaSet after itself and the hash of the template.
        Some(owner)
            if owner.kind == "ReplicaSet"
                && let Some((deployment, hash)) = owner.name.rsplit_once('-')
                && hash == pod.metadata.label("pod-template-hash") =>
        {
            ("Deployment", deployment)
        }
        Some(owner) => (owner.kind.as_str(), owner.name.as_str()),
    };
    let namespace = pod.metadata.namespace.clone();
    Workload { namespace, kind: kind.to_owned(), name: name.to_owned() }
}

/// Returns true if `pod` has the place of the noted one, on that one's node.
pub(super) fn is_successor(pod: &Pod, noted: &NotedPod) -> bool {
    is_live(pod)
        && (pod.metadata.name == noted.name || noted.workload.kind == "DaemonSet")
        && workload(pod) == noted.workload
}

/// Returns true for the pod of a Job that has done its work. The Job's later pods do not replace it.
pub(super) fn has_completed(present: &[Pod], noted: &NotedPod) -> bool {
    let is_it = |pod: &&Pod| pod.metadata.name == noted.name && workload(pod) == noted.workload;
    noted.workload.kind == "Job"
        && present.iter().find(is_it).is_some_and(|pod| pod.status.phase == "Succeeded")
}

/// Returns true if `pod` may replace the noted one, for a controller whose rules are unknown.
pub(super) fn may_replace(pod: &Pod, noted: &NotedPod, noted_at: UnixMillis) -> bool {
    // The API's times have whole seconds.
    let is_new = time(&pod.metadata.creation_timestamp)
        .is_some_and(|created| created.saturating_add(Duration::from_secs(1)) > noted_at);
    is_live(pod) && (is_new || pod.metadata.name == noted.name) && workload(pod) == noted.workload
}

/// Describes what a controller of the group `apps` lacks for a noted pod that has no successor. `None` if it has replaced
/// the pod, or no longer wants it.
pub(super) fn shortfall(noted: &NotedPod, object: &WorkloadObject) -> Option<String> {
    let WorkloadObject { metadata, spec, status } = object;
    let Workload { kind, name, .. } = &noted.workload;
    let replicas = spec.replicas.unwrap_or(1);
    let is_absent = match kind.as_str() {
        _ if metadata.deletion_timestamp.is_some() => false,
        "DaemonSet" => status.current_number_scheduled < status.desired_number_scheduled,
        "StatefulSet" => {
            let ordinal = noted.name.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
            let wanted = spec.ordinals.start..spec.ordinals.start + replicas;
            ordinal.is_some_and(|ordinal: i64| wanted.contains(&ordinal))
        }
        _ => {
            let (ready, wanted) =
                (status.ready_replicas, replicas.min(noted.ready_replicas.into()));
            return (ready < wanted)
                .then(|| format!("is not replaced ({kind} {name} has {ready} of {wanted} ready)"));
        }
    };
    is_absent.then(|| format!("is not replaced by {kind} {name}"))
}

/// Returns true if a Service with this selector has the pod. One without a selector has none.
pub(super) fn selects(selector: &Labels, pod: &Pod) -> bool {
    !selector.is_empty()
        && selector.iter().all(|(key, value)| pod.metadata.labels.get(key) == Some(value))
}

/// The rules by which a pod that is not surely ready counts as returning, and not as broken.
#[derive(Debug)]
pub(super) struct Returning<'a> {
    pub(super) rollout: &'a Rollout,
    pub(super) disturbances: &'a Disturbances,
    /// A pod that has been unready for longer is broken.
    pub(super) since: UnixMillis,
}

impl<'a> Returning<'a> {
    pub(super) fn new(
        state: &ClusterState,
        rollout: &'a Rollout,
        disturbances: &'a Disturbances,
        now: UnixMillis,
    ) -> Self {
        let deadline = rollout.options.deadline.as_duration().as_millis();
        let oldest = now.as_millis().saturating_sub(deadline.try_into().unwrap_or(i64::MAX));
        let oldest = UnixMillis::from_millis(oldest);
        // A repair waits for no pod that was unready before it began.
        let since = if state.is_repair(rollout) { oldest.max(rollout.created_at) } else { oldest };
        Self { rollout, disturbances, since }
    }

    /// Returns a pod of this workload that the rollout waits for. It may not exist now.
    pub(super) fn awaited(&self, workload: &Workload) -> Option<&'a NotedPod> {
        let rollout = self.rollout;
        let nodes = rollout.unavailable().filter_map(|node| rollout.pods.by_node.get(&node.node));
        nodes.flat_map(|noted| &noted.pods).find(|noted| noted.workload == *workload)
    }

    pub(super) fn includes(&self, pod: &Pod) -> bool {
        if pod.has_condition("Ready") {
            return self.disturbances.contains_key(&pod.spec.node_name);
        }
        let workload = workload(pod);
        let mut statuses = pod.status.container_statuses.iter();
        let crashes = statuses.any(|status| status.state.waiting.reason == "CrashLoopBackOff");
        // The end of a cordon may give it a place.
        let has_no_place = self.disturbances.is_empty()
            && Condition::find(&pod.status.conditions, "PodScheduled")
                .is_some_and(|it| !it.is_true());
        let is_hopeful = changed_at(pod) >= self.since
            && !crashes
            && !has_no_place
            && !self.rollout.pods.skipped.contains(&workload);
        is_live(pod) && (is_hopeful || self.awaited(&workload).is_some())
    }
}
