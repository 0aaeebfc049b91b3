//! The rules of conditions that need an operator soon, while the cluster still works. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_messages::operator as wire;
use muster_os::data_disks::PROBLEM_PATH;
use muster_state::{AuditAction, ClusterAuthorities, ClusterState};
use muster_types::text::{counted, sanitize, short_list};
use muster_types::{NodeName, UnixMillis};

use super::charts;
use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use crate::config::agreed;
use crate::process::version::{VERSION, build};
use crate::status::controllers::keeps_failing;

/// Log entries that a replica may be behind. The nodes are not asked in the same instant.
const MAX_LAG: u64 = 1_000;

/// Interval of an operator's snapshots of etcd, unless that of the schedule is longer.
const DAILY: Duration = Duration::from_hours(24);

/// Time by which a snapshot may be late. An upload may take an hour, and may be repeated.
const SNAPSHOT_SLACK: Duration = Duration::from_hours(2);

/// Time before its expiry at which an authority is reported. kubelet's certificate needs 60 days of it.
const AUTHORITY_NOTICE: Duration = Duration::from_hours(180 * 24);

/// Time by which the renewal of a leaf may be late, in milliseconds.
const RENEWAL_SLACK: i64 = 10 * 60 * 1000;

/// Memory of a control-plane node with Kubernetes, in bytes: kubeadm's minimum. A worker needs half of it.
const MIN_MEMORY: u64 = 1_700 << 20;

/// Findings that one check lists.
pub(crate) const MAX_FINDINGS: usize = 10;

/// Duration of a commit from which a disk is slow: etcd's default heartbeat interval.
const SLOW_COMMIT: Duration = Duration::from_millis(100);

pub(super) fn raft_lag(inputs: &HealthInputs) -> RuleOutcome {
    let replicas = inputs.answering().filter(|node| is_control_plane(inputs.state, &node.name));
    inputs.compared(lagging(replicas.map(|node| (&node.name, node.applied_index))))
}

pub(super) fn unapplied_config(
    state: &ClusterState,
    node: &wire::NodeStatusReply,
) -> Option<String> {
    let (config, current) = (node.config.as_ref()?, state.config_version().0);
    if config.version < current {
        return Some(format!("{} has version {}, not {current}", node.name, config.version));
    }
    if let Some(disk) = config.problems.iter().find(|one| one.path.starts_with(PROBLEM_PATH)) {
        return Some(format!("{}: {}: {}", node.name, disk.path, disk.message));
    }
    let is_news = |one: &&wire::ConfigProblem| !charts::reports(config, &one.path);
    let problems = config.problems.iter().filter(is_news).filter(|one| !one.harmless).count();
    if problems > 0 && config.failures().find(is_news).is_none() {
        let units = sanitize(&config.outdated_units.join(", "));
        return Some(format!("{}: `musterctl config rollout` must restart {units}", node.name));
    }
    if problems > 0 {
        return Some(format!("{} has {}", node.name, counted(problems, "problem")));
    }
    let pending = config.pending.iter().find(is_news)?;
    Some(format!("{}: {}: {}", node.name, pending.path, pending.message))
}

pub(super) fn other_version(node: &wire::NodeStatusReply) -> Option<String> {
    if node.version != VERSION {
        return Some(format!("{} runs {}, not {VERSION}", node.name, node.version));
    }
    let is_comparable = node.architecture == std::env::consts::ARCH && !node.build.is_empty();
    (is_comparable && node.build != build()).then(|| {
        format!(
            "{} runs the build {} of {VERSION}, not {}",
            node.name,
            sanitize(&node.build),
            build()
        )
    })
}

pub(super) fn failing_watches(node: &wire::NodeStatusReply) -> Option<String> {
    let failure = sanitize(node.failing_watches.first()?);
    Some(format!("{} cannot follow {failure}", node.name))
}

/// Lists the nodes of each release, if there are several. Two releases may have the same `musterd`.
pub(super) fn mixed_releases(inputs: &HealthInputs) -> RuleOutcome {
    let mut releases = BTreeMap::<_, Vec<_>>::new();
    for node in inputs.answering() {
        if let Some(boot) = &node.boot {
            releases.entry(&boot.release).or_default().push(node.name.clone());
        }
    }
    let mixed = releases.iter().filter(|_| releases.len() > 1);
    found(mixed.map(|(release, nodes)| format!("{} on {}", sanitize(release), short_list(nodes))))
}

/// A node needs some commits for its first measurement.
pub(super) fn slow_disks(inputs: &HealthInputs) -> RuleOutcome {
    let outcome = inputs.each_node(|node| slow_disk(inputs.state, node));
    let mut nodes = inputs.answering().filter(|node| is_control_plane(inputs.state, &node.name));
    match nodes.find(|node| node.disk_commit_us.is_none()) {
        Some(node) if outcome.holds() => {
            let text = format!("{} has not measured its disk yet", node.name);
            RuleOutcome::BeyondLimit(Finding::on(&node.name, text).with_next(""))
        }
        _ => outcome,
    }
}

fn slow_disk(state: &ClusterState, node: &wire::NodeStatusReply) -> Option<String> {
    let commit = Duration::from_micros(node.disk_commit_us?);
    (commit >= SLOW_COMMIT && is_control_plane(state, &node.name)).then(|| {
        let millis = commit.as_millis();
        format!("the disk of {} is slow: a write with fsync takes {millis} ms", node.name)
    })
}

pub(super) fn unsuitable_machines(inputs: &HealthInputs) -> RuleOutcome {
    let cert_sans = agreed::of_state(inputs.state).map_or_default(|all| all.cert_sans());
    let workers = workers_among(&cert_sans, inputs.state).map(Finding::from);
    found(inputs.answering().flat_map(of_machine).chain(workers))
}

pub(super) fn unschedulable_nodes(inputs: &HealthInputs) -> RuleOutcome {
    let cordons = inputs.cordoned.iter().map(|node| (node, cordon(inputs.state, node)));
    let shortages = inputs.shortages.iter().map(|(node, lacked)| {
        (node, format!("{node} is short of {lacked}, so its kubelet refuses and evicts pods"))
    });
    found(cordons.chain(shortages).map(|(node, text)| Finding::on(node.as_str(), text)))
        .unless((!inputs.has_listed_nodes).then(|| "this node cannot list the Nodes".to_owned()))
}

pub(super) fn missing_snapshot(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    let interval = agreed::of_state(state).ok().and_then(|all| all.snapshots().interval);
    let overdue = old_snapshot(state, &inputs.nodes, interval, inputs.now);
    let nodes = inputs.answering().filter(|node| is_control_plane(state, &node.name));
    let scheduled: Vec<_> = nodes.filter_map(|node| node.snapshots.as_ref()).collect();
    let is_uploaded = scheduled.iter().any(|of| of.last_upload_ms.is_some());
    let next = super::backups::has_key(state).then(|| "backup cluster.backup".to_owned());
    let finding = |text: String| Finding { text, node: None, next: next.clone() };
    if overdue.is_some() || is_uploaded || last_download(state).is_some() {
        return found(overdue.map(finding));
    }
    let text = if inputs.silent.iter().any(|node| state.is_control_plane(node)) {
        "the nodes that answer know of no snapshot outside of the cluster"
    } else if scheduled.iter().all(|of| of.saved.is_empty()) {
        "no snapshot has been taken yet"
    } else {
        "no snapshot has left the cluster yet; the scheduled ones are only on its own disks"
    };
    RuleOutcome::NotDue(finding(text.to_owned()))
}

/// Returns the time of the last snapshot or backup that an operator has taken.
fn last_download(state: &ClusterState) -> Option<UnixMillis> {
    let actions = [AuditAction::EtcdSnapshot, AuditAction::TakeBackup].map(AuditAction::as_str);
    let last = state.audit().rfind(|entry| actions.contains(&&*entry.action) && entry.is_ok());
    last.map(|entry| entry.time)
}

/// Finds the workers that have a name or an address of the API servers. Their kubelets get no certificate for it.
fn workers_among(cert_sans: &[String], state: &ClusterState) -> impl Iterator<Item = String> {
    state.members().filter(|member| !member.is_control_plane()).filter_map(move |member| {
        let ips = member.addresses.iter().map(|address| address.ip().to_string());
        let host = ips.chain([member.name.to_string()]).find(|host| cert_sans.contains(host))?;
        Some(format!(
            "{}: `kubectl logs` may fail there; remove {host} from cluster.apiServer.certSANs",
            member.name
        ))
    })
}

fn cordon(state: &ClusterState, node: &NodeName) -> String {
    let mut drained = state.rollout().into_iter().flat_map(|rollout| rollout.draining());
    if drained.any(|holder| state.name_or_id(&holder.node) == node.as_str()) {
        return format!("{node} is cordoned (`musterctl rollout status`)");
    }
    format!("{node} is cordoned (`musterctl uncordon {node}`)")
}

pub(super) fn is_control_plane(state: &ClusterState, name: &str) -> bool {
    state.etcd().nodes().any(|(_, node)| node.peer.name.as_str() == name)
}

/// Takes the applied index of each node; 0 for unknown.
pub(super) fn lagging<'a>(nodes: impl Iterator<Item = (&'a String, u64)> + Clone) -> Vec<Finding> {
    let newest = nodes.clone().map(|(_, index)| index).max().unwrap_or_default();
    let behind = nodes.filter(move |(_, index)| *index > 0 && newest - index > MAX_LAG);
    behind
        .map(|(name, index)| {
            Finding::on(name, format!("{name} is {} entries behind", newest - index))
        })
        .collect()
}

pub(super) fn expiring(
    state: &ClusterState,
    nodes: &[wire::NodeStatusReply],
    now: UnixMillis,
) -> Vec<String> {
    let mut findings = Vec::new();
    for authority in state.authorities().into_iter().flat_map(ClusterAuthorities::all) {
        let left = UnixMillis::from(authority.not_after()).saturating_duration_since(now);
        if left < AUTHORITY_NOTICE {
            let (kind, days) = (authority.kind(), left.as_secs() / (24 * 60 * 60));
            findings.push(format!(
                "the {kind} authority has {} left (`musterctl pki rotate {kind}`)",
                counted(days, "day")
            ));
        }
    }
    for node in nodes {
        let late =
            node.leaves.iter().filter(|leaf| leaf.renew_at_ms < now.as_millis() - RENEWAL_SLACK);
        findings.extend(late.map(|leaf| format!("{} has not renewed {}", node.name, leaf.name)));
    }
    findings
}

/// Fails once a disk has nothing left. Those disks come first.
pub(super) fn disk_space(of: &HealthInputs) -> RuleOutcome {
    let (full, others): (Vec<_>, Vec<_>) = of.answering().partition(|node| {
        node.resources.is_some_and(|sizes| sizes.disk_free < (sizes.disk / 100).min(64 << 20))
    });
    let others =
        others.into_iter().filter_map(|node| Some(Finding::on(&node.name, filling_disk(node)?)));
    if full.is_empty() {
        return found(others).unless(unmeasured(of));
    }
    let full = full.into_iter().map(|node| {
        let finding =
            Finding::on(&node.name, format!("{} has no space or no inodes left", node.name));
        let member = of.state.find(&node.name).ok().filter(|_| node.os.is_some());
        let Some((member, address)) = member.and_then(|one| Some((one, one.addresses.first()?)))
        else {
            return finding;
        };
        // A worker knows no operator, and takes the code on its screen instead.
        let code = if member.is_control_plane() { "" } else { " --code" };
        finding.with_next(&format!("os space {}{code}", address.ip()))
    });
    RuleOutcome::Failed(full.chain(others).collect())
}

/// kubelet evicts pods below 15 %.
fn filling_disk(node: &wire::NodeStatusReply) -> Option<String> {
    let wire::NodeResources { disk, disk_free, .. } = node.resources?;
    let percent = disk_free.saturating_mul(100).checked_div(disk)?;
    (percent < 20 || disk_free < 1 << 30)
        .then(|| format!("{} has {} MiB ({percent} %)", node.name, disk_free >> 20))
}

fn unmeasured(inputs: &HealthInputs) -> Option<String> {
    let node = inputs.answering().find(|node| node.resources.is_none())?;
    Some(format!("{} cannot read the sizes of its disk and memory", node.name))
}

pub(super) fn memory(inputs: &HealthInputs) -> RuleOutcome {
    inputs.each_node(|node| little_memory(inputs.state, node)).unless(unmeasured(inputs))
}

fn little_memory(state: &ClusterState, node: &wire::NodeStatusReply) -> Option<String> {
    let needed = if is_control_plane(state, &node.name) { MIN_MEMORY } else { MIN_MEMORY / 2 };
    let memory = node.resources?.memory;
    (memory < needed).then(|| format!("{} has {} of {} MiB", node.name, memory >> 20, needed >> 20))
}

fn of_machine(node: &wire::NodeStatusReply) -> Vec<Finding> {
    let texts = node.machine_warnings.iter().take(MAX_FINDINGS);
    texts
        .map(|text| Finding::on(&node.name, format!("{}: {}", node.name, sanitize(text))))
        .collect()
}

/// Counts only the snapshots that survive the loss of the machines: those of operators, and uploaded ones. An upload
/// is due after the `interval` of the schedule.
fn old_snapshot(
    state: &ClusterState,
    nodes: &[wire::NodeStatusReply],
    interval: Option<Duration>,
    now: UnixMillis,
) -> Option<String> {
    let nodes = nodes.iter().filter(|node| is_control_plane(state, &node.name));
    let uploaded = nodes.filter_map(|node| node.snapshots.as_ref()?.last_upload_ms);
    let interval = interval.unwrap_or(DAILY);
    let (of_upload, of_operator) =
        (interval + SNAPSHOT_SLACK, interval.max(DAILY) + SNAPSHOT_SLACK);
    let uploaded = uploaded
        .map(UnixMillis::from_millis)
        .filter(|time| *time <= now.saturating_add(of_upload))
        .max();
    let taken = last_download(state);
    let is_recent =
        |time: UnixMillis, limit: Duration| now.saturating_duration_since(time) <= limit;
    if uploaded.is_some_and(|time| is_recent(time, of_upload)) {
        return None;
    }
    let founded_at = state.birth()?.founded_at;
    // A new cluster has as much time for its first one as an operator.
    let awaited = taken.or(uploaded.is_none().then_some(founded_at));
    let age = now.saturating_duration_since(uploaded.max(taken).unwrap_or(founded_at));
    awaited
        .is_none_or(|time| !is_recent(time, of_operator))
        .then(|| format!("none has left the cluster for {} h", age.as_secs() / (60 * 60)))
}

/// Only a control-plane node changes etcd's members, so the claim of a worker is ignored.
pub(super) fn rejected_change(
    state: &ClusterState,
    node: &wire::NodeStatusReply,
) -> Option<String> {
    (!node.etcd_rejection.is_empty() && is_control_plane(state, &node.name))
        .then(|| format!("{}: {}", node.name, node.etcd_rejection))
}

/// Only a control-plane node runs controllers, so the claim of a worker is ignored.
pub(super) fn failing_controllers(
    state: &ClusterState,
    node: &wire::NodeStatusReply,
) -> Option<String> {
    let failing = node.controllers.iter().filter(|controller| keeps_failing(controller));
    let errors: Vec<_> = failing
        .take(MAX_FINDINGS)
        .map(|controller| sanitize(&format!("{}: {}", controller.name, controller.last_error)))
        .collect();
    if errors.is_empty() || !is_control_plane(state, &node.name) {
        return None;
    }
    Some(format!("{}: {}", node.name, errors.join("; ")))
}

pub(super) fn failed_snapshot(node: &wire::NodeStatusReply) -> Option<String> {
    let problem = &node.snapshots.as_ref()?.problem;
    (!problem.is_empty()).then(|| format!("{}: {problem}", node.name))
}

/// Checks the addresses for metrics or for logs.
pub(super) fn failing_endpoints(
    inputs: &HealthInputs,
    endpoints: fn(&wire::NodeStatusReply) -> &[wire::TelemetryEndpoint],
) -> RuleOutcome {
    inputs.each_node(|node| {
        let failing = endpoints(node).iter().filter(|endpoint| !endpoint.problem.is_empty());
        let texts: Vec<_> =
            failing.map(|one| format!("{}: {}", one.address, one.problem)).collect();
        (!texts.is_empty()).then(|| format!("{}: {}", node.name, sanitize(&texts.join(", "))))
    })
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::TestReplica;

    use super::*;

    #[test]
    fn another_build_of_this_version_is_named_unless_it_is_for_another_processor() {
        let node = |build: &str, architecture: &str| wire::NodeStatusReply {
            version: VERSION.to_owned(),
            build: build.to_owned(),
            architecture: architecture.to_owned(),
            ..Default::default()
        };
        let own = std::env::consts::ARCH;
        assert_eq!(build().len(), 8);
        assert_eq!(other_version(&node(build(), own)), None);
        assert_eq!(other_version(&node("0123abcd", "other")), None);
        assert!(other_version(&node("0123abcd", own)).unwrap().contains("0123abcd"));
    }

    #[test]
    fn a_scheduled_snapshot_is_a_backup_once_it_is_uploaded() {
        let state = TestReplica::with_etcd(3).state;
        let now = state.now().saturating_add(Duration::from_hours(100));
        for (name, uploaded) in [("node-1", false), ("node-1", true), ("worker", true)] {
            let snapshots = Some(wire::SavedSnapshots {
                saved: vec![wire::SavedSnapshot { time_ms: now.as_millis(), ..Default::default() }],
                last_upload_ms: uploaded.then_some(now.as_millis()),
                problem: String::new(),
            });
            let node =
                wire::NodeStatusReply { name: name.to_owned(), snapshots, ..Default::default() };
            assert_eq!(
                old_snapshot(&state, &[node], None, now).is_none(),
                uploaded && name != "worker"
            );
        }
    }

    /// The bug: the limit was always 26 hours. Weekly uploads caused a warning, and hourly ones could stop for a day.
    #[test]
    fn the_age_of_a_snapshot_is_measured_by_the_schedule() {
        let state = TestReplica::with_etcd(3).state;
        let at = |hours| state.now().saturating_add(Duration::from_hours(hours));
        // In hours: the interval, the time of the last upload, and the last time without a warning.
        for (interval, upload, limit) in [
            (Some(1), Some(5), 8),
            (Some(168), Some(5), 175),
            (None, Some(5), 31),
            (Some(1), None, 25),
            (Some(168), None, 169),
        ] {
            let last_upload_ms = upload.map(|hours| at(hours).as_millis());
            let nodes = [wire::NodeStatusReply {
                name: "node-1".to_owned(),
                snapshots: Some(wire::SavedSnapshots { last_upload_ms, ..Default::default() }),
                ..Default::default()
            }];
            let warns = |hours| {
                old_snapshot(&state, &nodes, interval.map(Duration::from_hours), at(hours))
                    .is_some()
            };
            assert_eq!((warns(limit), warns(limit + 2)), (false, true), "{interval:?} {upload:?}");
        }
    }
}
