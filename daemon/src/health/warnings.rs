//! The checks of `musterctl health` for conditions that need an operator soon, while the cluster still works. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_init::units::etcd::EtcdTuning;
use muster_messages::operator as wire;
use muster_state::rollout::RolloutPhase;
use muster_state::{AuditAction, ClusterAuthorities, ClusterState, rotation};
use muster_types::text::{counted, sanitize};
use muster_types::{NodeName, UnixMillis};

use crate::config::agreed;
use crate::process::version::VERSION;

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

/// Names of the checks of lag.
pub(crate) const RAFT_LAG: &str = "raft's replicas are caught up";
pub(crate) const ETCD_LAG: &str = "etcd's members are caught up";

/// Answers of the nodes and of etcd.
#[derive(Debug, Default)]
pub(crate) struct HealthInputs {
    pub(crate) nodes: Vec<wire::NodeStatusReply>,
    /// The status of each member of etcd, and its list of members; `None` without an answer.
    pub(crate) etcd: Option<Vec<wire::EtcdMemberStatus>>,
    pub(crate) listed: Option<Vec<wire::EtcdMember>>,
    pub(crate) cordoned: BTreeSet<NodeName>,
}

impl HealthInputs {
    /// Returns the checks. Those about an etcd that does not answer are left out: another check fails then.
    pub(crate) fn warnings(mut self, state: &ClusterState, now: UnixMillis) -> Vec<wire::Check> {
        self.nodes.retain(|node| node.unreachable.is_empty());
        let nodes = || self.nodes.iter();
        let config = nodes().filter(|node| {
            node.config.as_ref().is_some_and(|config| {
                config.version < state.config_version().0 || !config.problems.is_empty()
            })
        });
        let control_plane = nodes().filter(|node| is_control_plane(state, &node.name));
        let other_version = nodes().filter(|node| node.version != VERSION);
        let agreed = agreed::of_state(state).ok();
        let interval = agreed.as_ref().and_then(|all| all.snapshots().interval);
        let mut checks = vec![
            warning(
                RAFT_LAG,
                "logs musterd -n NODE",
                lagging(control_plane.map(|node| (&node.name, node.applied_index))),
            ),
            warning(
                "every node has applied the configuration",
                "config status",
                config.map(|node| format!("not {}", node.name)),
            ),
            warning(
                "all nodes run one version",
                "members",
                other_version
                    .map(|node| format!("{} runs {}, not {VERSION}", node.name, node.version)),
            ),
            warning("no certificate expires soon", "pki show", expiring(state, &self.nodes, now)),
            warning("disks have free space", "df -n all", nodes().filter_map(filling_disk)),
            warning("no rollout waits for an operator", "rollout status", unfinished(state)),
            warning(
                "etcd has a recent snapshot",
                "etcd snapshot FILE",
                old_snapshot(state, &self.nodes, interval, now),
            ),
            warning(
                "scheduled snapshots succeed",
                "etcd snapshots",
                nodes().filter_map(failed_snapshot),
            ),
            warning(
                "etcd accepts changes of its members",
                "etcd members",
                nodes().filter_map(|node| rejected_change(state, node)),
            ),
        ];
        checks.extend(self.of_etcd(state));
        if state.kubernetes().is_some() {
            checks.push(warning(
                "machines have enough memory",
                "memory -n all",
                nodes().filter_map(|node| little_memory(state, node)),
            ));
            let cert_sans = agreed.map(|all| all.cert_sans()).unwrap_or_default();
            checks.push(warning(
                "machines suit Kubernetes",
                "status",
                nodes().flat_map(of_machine).chain(workers_among(&cert_sans, state)),
            ));
            checks.push(warning(
                "every node takes pods",
                "kubernetes status",
                self.cordoned.iter().map(|node| cordon(state, node)),
            ));
        }
        checks
    }

    fn of_etcd(&self, state: &ClusterState) -> Vec<wire::Check> {
        let mut checks = Vec::new();
        if let Some(members) = &self.etcd {
            let used = members
                .iter()
                .map(|member| (&member.node, member.db_size / (EtcdTuning::default().quota / 100)));
            let full = used
                .filter(|(_, percent)| *percent >= 80)
                .map(|(node, percent)| format!("{node} uses {percent} %"));
            checks.push(warning("etcd is below its quota", "etcd defrag -n NODE", full));
            checks.push(warning(
                ETCD_LAG,
                "etcd status",
                lagging(members.iter().map(|member| (&member.node, member.raft_applied_index))),
            ));
            checks.push(warning("etcd's members run one version", "etcd status", mixed(members)));
        }
        if let Some(listed) = &self.listed {
            let others = listed.iter().filter(|member| !is_control_plane(state, &member.name));
            checks.push(warning(
                "etcd's members are control-plane nodes",
                "etcd members",
                others.map(|member| format!("not {}", member.id)),
            ));
        }
        checks
    }
}

/// Creates a check that passes, and warns if there are findings. `next`: arguments of `musterctl`.
fn warning(name: &str, next: &str, findings: impl IntoIterator<Item = String>) -> wire::Check {
    let findings: Vec<_> = findings.into_iter().take(MAX_FINDINGS).collect();
    let warning = !findings.is_empty();
    let next = if warning { format!("musterctl {next}") } else { String::new() };
    wire::Check {
        name: name.to_owned(),
        passed: true,
        detail: findings.join("; "),
        unknown: false,
        warning,
        next,
    }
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

fn is_control_plane(state: &ClusterState, name: &str) -> bool {
    state.etcd().nodes().any(|(_, node)| node.peer.name.as_str() == name)
}

/// Takes the applied index of each node; 0 for unknown.
fn lagging<'a>(
    nodes: impl Iterator<Item = (&'a String, u64)> + Clone,
) -> impl Iterator<Item = String> {
    let newest = nodes.clone().map(|(_, index)| index).max().unwrap_or_default();
    let behind = nodes.filter(move |(_, index)| *index > 0 && newest - index > MAX_LAG);
    behind.map(move |(name, index)| format!("{name} is {} entries behind", newest - index))
}

/// Lists the versions of the members that answer, if they differ.
fn mixed(members: &[wire::EtcdMemberStatus]) -> Option<String> {
    let versions = members.iter().map(|member| member.version.as_str());
    let versions: BTreeSet<_> = versions.filter(|version| !version.is_empty()).collect();
    (versions.len() > 1).then(|| versions.into_iter().collect::<Vec<_>>().join(" and "))
}

fn expiring(state: &ClusterState, nodes: &[wire::NodeStatusReply], now: UnixMillis) -> Vec<String> {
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

/// kubelet evicts pods below 15 %.
fn filling_disk(node: &wire::NodeStatusReply) -> Option<String> {
    let Some(wire::NodeResources { disk, disk_free, .. }) = node.resources else {
        return Some(format!("{} cannot read the sizes of its disk and memory", node.name));
    };
    let percent = disk_free.saturating_mul(100).checked_div(disk)?;
    (percent < 20 || disk_free < 1 << 30)
        .then(|| format!("{} has {} MiB ({percent} %)", node.name, disk_free >> 20))
}

fn little_memory(state: &ClusterState, node: &wire::NodeStatusReply) -> Option<String> {
    let needed = if is_control_plane(state, &node.name) { MIN_MEMORY } else { MIN_MEMORY / 2 };
    let memory = node.resources?.memory;
    (memory < needed).then(|| format!("{} has {} of {} MiB", node.name, memory >> 20, needed >> 20))
}

fn of_machine(node: &wire::NodeStatusReply) -> Vec<String> {
    let texts = node.machine_warnings.iter().take(MAX_FINDINGS);
    texts.map(|text| format!("{}: {}", node.name, sanitize(text))).collect()
}

fn unfinished(state: &ClusterState) -> Option<String> {
    match state.rollout() {
        Some(rollout) => matches!(rollout.phase, RolloutPhase::Paused(_))
            .then(|| format!("rollout {} is paused", rollout.id)),
        None => Some(format!(
            "`musterctl pki rotate {}` is not finished",
            rotation::names(&state.rotation()?.keys)
        )),
    }
}

/// Counts only the snapshots that survive the loss of the machines: those of operators, and uploaded ones. An upload
/// is due after the `interval` of the schedule.
fn old_snapshot(
    state: &ClusterState,
    nodes: &[wire::NodeStatusReply],
    interval: Option<Duration>,
    now: UnixMillis,
) -> Option<String> {
    let taken = state
        .audit()
        .rfind(|entry| entry.action == AuditAction::EtcdSnapshot.as_str() && entry.is_ok());
    let nodes = nodes.iter().filter(|node| is_control_plane(state, &node.name));
    let uploaded = nodes.filter_map(|node| node.snapshots.as_ref()?.last_upload_ms);
    let interval = interval.unwrap_or(DAILY);
    let (of_upload, of_operator) =
        (interval + SNAPSHOT_SLACK, interval.max(DAILY) + SNAPSHOT_SLACK);
    let uploaded = uploaded
        .map(UnixMillis::from_millis)
        .filter(|time| *time <= now.saturating_add(of_upload))
        .max();
    let taken = taken.map(|entry| entry.time);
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
fn rejected_change(state: &ClusterState, node: &wire::NodeStatusReply) -> Option<String> {
    (!node.etcd_rejection.is_empty() && is_control_plane(state, &node.name))
        .then(|| format!("{}: {}", node.name, node.etcd_rejection))
}

fn failed_snapshot(node: &wire::NodeStatusReply) -> Option<String> {
    let problem = &node.snapshots.as_ref()?.problem;
    (!problem.is_empty()).then(|| format!("{}: {problem}", node.name))
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::{TestReplica, enable_kubernetes, install};

    use super::*;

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
        let checks = HealthInputs { nodes, ..Default::default() }.warnings(&state, state.now());
        let check = checks.iter().find(|check| check.name == "etcd accepts changes of its members");
        assert_eq!(check.unwrap().detail, "node-1: denied");
    }

    #[test]
    fn a_disk_that_cannot_be_examined_is_reported() {
        assert!(filling_disk(&wire::NodeStatusReply::default()).is_some());
    }

    #[test]
    fn each_condition_is_found_and_a_sound_cluster_has_none() {
        let mut replica = TestReplica::with_etcd(3);
        replica.run(install(0, 1));
        replica.done(enable_kubernetes("10.244.0.0/16", 1));
        let node = |index, size| wire::NodeStatusReply {
            name: "node-1".to_owned(),
            version: VERSION.to_owned(),
            applied_index: index,
            resources: Some(wire::NodeResources { memory: size, disk: 10 << 30, disk_free: size }),
            ..Default::default()
        };
        let member = |raft_applied_index, db_size, version: &str| wire::EtcdMemberStatus {
            raft_applied_index,
            db_size,
            version: version.to_owned(),
            ..Default::default()
        };
        let listed = |name: &str| {
            Some(vec![wire::EtcdMember { name: name.to_owned(), ..Default::default() }])
        };
        let sound = HealthInputs {
            nodes: vec![node(0, 4 << 30), node(5_000, 4 << 30)],
            etcd: Some(vec![member(1, 6 << 30, "3.4.23"), member(900, 1, "")]),
            listed: listed("node-1"),
            ..Default::default()
        };
        let checks = sound.warnings(&replica.state, replica.state.now());
        assert!(checks.iter().all(|check| !check.warning), "{checks:?}");
        let old = wire::NodeStatusReply {
            version: "0.0.1".to_owned(),
            etcd_rejection: "MemberAdd: permission denied".to_owned(),
            machine_warnings: vec!["swap is on".to_owned()],
            config: Some(wire::NodeConfigStatus::default()),
            snapshots: Some(wire::SavedSnapshots {
                problem: "full".to_owned(),
                ..Default::default()
            }),
            ..node(1, 1 << 30)
        };
        let unsound = HealthInputs {
            nodes: vec![old, node(5_000, 4 << 30)],
            etcd: Some(vec![member(1, 7 << 30, "3.4.23"), member(5_000, 1, "3.5.16")]),
            listed: listed("other"),
            cordoned: ["node-1".parse().unwrap()].into(),
        };
        let checks = unsound.warnings(
            &replica.state,
            replica.state.now().saturating_add(Duration::from_hours(3_600 * 24)),
        );
        let silent: Vec<_> =
            checks.iter().filter(|check| !check.warning).map(|check| &check.name).collect();
        assert_eq!(silent, ["no rollout waits for an operator"]);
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
        let checks = HealthInputs { nodes, ..Default::default() }.warnings(&state, state.now());
        let check = checks.iter().find(|check| check.name == RAFT_LAG);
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
        let checks = HealthInputs::default().warnings(&replica.state, replica.state.now());
        let check = checks.iter().find(|check| check.name.contains("suit Kubernetes")).unwrap();
        assert!(
            check.detail.starts_with("node-7: ") && !check.detail.contains("node-1"),
            "{check:?}"
        );
    }
}
