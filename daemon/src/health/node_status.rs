//! This node's status as a message: readiness, units, certificates. Operators read it through a
//! control-plane node; greetings include what the node waits for. Owns no status: see
//! [`crate::status`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_config::ConfigProblem;
use muster_kubernetes::policy::PolicyStatus;
use muster_messages::operator as wire;
use muster_os::paths::is_muster_os;
use muster_os::report::{Condition, UnitReport};
use muster_pki::CertificateDer;
use muster_pki::authority::AuthorityKind;
use muster_pki::inspect::describe;
use muster_pki::leaf::{ETCD_RENEWAL_AGE, LeafCertificate};
use muster_release::Digest;
use muster_state::view::authority_kind;
use muster_types::kubernetes::{CommandLineFlags, KUBELET};
use muster_types::{ClusterId, NodeId, UnixMillis};
use muster_units::units::{UnitName, UnitPhase, UnitStatus};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::port_probes::PortProber;
use super::traffic;
use crate::config::agreed;
use crate::process::service_status::{self, ServiceStatus};
use crate::process::tick::next_tick;
use crate::process::version::VERSION;
use crate::process::{clock, clock_control};
use crate::raft::RaftGroup;
use crate::status::readiness::{unit_reason, waiting_for};
use crate::status::{
    ConfigStatus, KubernetesStatus, LocalNode, NodeLifecycleStage, NodeStatus, OtherClusterContact,
    PartStatus, PublishedUnit, ReleaseStatus, SnapshotStatus, UnitCertificate,
};

/// Interval at which the status of the systemd service is compared. People read it.
const SERVICE_STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the reply to `NodeStatus`. Probes the others' ports if the request asks for it.
pub async fn answer(own: &LocalNode, request: wire::NodeStatusRequest) -> wire::NodeStatusReply {
    let mut reply = reply(own);
    if request.probe_ports {
        let (ports, paths) =
            (port_prober(own), own.status.get(|node| node.kubernetes.paths.clone()));
        (reply.port_probes, reply.traffic_probes) =
            tokio::join!(ports.probe_all(), Box::pin(traffic::probe(paths)));
    }
    reply
}

/// Keeps the status of the systemd service current, until `stop`.
pub(crate) async fn tell_systemd(own: Arc<LocalNode>, stop: CancellationToken) {
    if !service_status::is_wanted() {
        return stop.cancelled().await;
    }
    let mut told = None;
    while !stop.is_cancelled() {
        let is_member = own.status.get(|node| node.stage == NodeLifecycleStage::Member);
        let status = match own.waiting_for() {
            None => ServiceStatus::Ready,
            Some(condition) if is_member => ServiceStatus::Joined(condition),
            Some(condition) if own.status.get(|node| node.is_rejected) => {
                ServiceStatus::Rejected(condition)
            }
            Some(condition) => ServiceStatus::Outside(condition),
        };
        if told.as_ref() != Some(&status) && status.publish() {
            told = Some(status);
        }
        if is_muster_os() {
            let units: Vec<_> = own.status.get(|node| node.units.iter().map(unit_report).collect());
            UnitReport::store_all(&units);
        }
        stop.run_until_cancelled(next_tick(SERVICE_STATUS_INTERVAL)).await;
    }
}

fn port_prober(own: &LocalNode) -> PortProber {
    PortProber {
        me: own.name.clone(),
        endpoint: own.endpoint.clone(),
        trust: Arc::clone(&own.trust.borrow()),
        state: own.status.group().map(|group| group.state()),
    }
}

/// Returns the status as it is in memory. Makes no call.
pub(crate) fn reply(own: &LocalNode) -> wire::NodeStatusReply {
    let (inputs, now) = (own.readiness_inputs(), Instant::now().into_std());
    let waiting_for = waiting_for(&inputs);
    let other_clusters = inputs.node.other_clusters.recent(now);
    let other_clusters = other_clusters.map(|(id, last)| other_cluster(*id, last)).collect();
    let copied = copied_identities(own, now);
    let NodeStatus {
        units,
        operator_leaf,
        mut config,
        releases,
        mut kubernetes,
        group,
        snapshots,
        etcd_rejection,
        telemetry,
        controllers,
        fencing,
        ..
    } = inputs.node;
    let fencing = fencing.own.borrow().clone();
    if (kubernetes.manifests.is_none() || kubernetes.charts.is_none())
        && group.as_ref().is_some_and(owes_manifests)
    {
        kubernetes.manifests = Some(PartStatus::default());
    }
    let other_address = kubernetes.paths.as_ref().and_then(|paths| paths.other_address);
    let parts = kubernetes.config_parts(config.version);
    let outdated = outdated_units(&config, &kubernetes);
    let commit = group.as_ref().and_then(RaftGroup::disk_latency);
    wire::NodeStatusReply {
        disk_commit_us: commit.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        applied_index: group.map_or(0, |group| group.state().index().0),
        unit_versions: unit_versions(&kubernetes),
        architecture: std::env::consts::ARCH.to_owned(),
        secret_files: std::mem::take(&mut config.secret_files),
        name: own.name.to_string(),
        ready: waiting_for.is_none(),
        waiting_for: waiting_for.unwrap_or_default(),
        version: VERSION.to_owned(),
        build: crate::process::version::build().to_owned(),
        pod_network_address: other_address.as_ref().map_or_default(ToString::to_string),
        controllers: controllers.messages(),
        history: own.history.lock().status.clone(),
        timeline: timeline(own),
        is_fencing_armed: fencing.is_armed,
        fencing_problem: fencing.record_problem.or(fencing.beat_problem).unwrap_or_default(),
        failing_watches: muster_kubernetes::api::watch::failures(),
        units: units.iter().map(|(name, unit)| unit_with_reason(*name, unit)).collect(),
        clock_ms: clock::now_millis().as_millis(),
        clock_offset_ms: 0,
        time_source: clock_control::source().into(),
        leaves: leaves(own, operator_leaf, units.into_values().flat_map(|unit| unit.leaves)),
        other_clusters,
        port_probes: Vec::new(),
        traffic_probes: None,
        copied_identities: copied,
        config: Some(wire::NodeConfigStatus {
            charts: kubernetes.releases,
            ..config_message(own.name.to_string(), config, parts, outdated, &own.blanks)
        }),
        releases: releases.into_iter().map(release_message).collect(),
        snapshots: snapshots.map(snapshots_message),
        etcd_rejection: etcd_rejection.unwrap_or_default(),
        network_policy: kubernetes.network_policy.map(policy_message),
        lacks_pod_security: kubernetes.lacks_pod_security && own.status.confines_pods(),
        log_destinations: telemetry.log_destination_messages(),
        metrics_listener: telemetry.metrics_listener,
        ..Default::default()
    }
}

/// Returns the timeline of the control plane that this node follows.
fn timeline(own: &LocalNode) -> Option<u64> {
    let of_replica = own.status.group().map(|group| group.state());
    let of_replica = of_replica.filter(|state| state.birth().is_some());
    let of_view = || own.status.cluster_view().map(|view| view.timeline);
    of_replica.map(|state| state.timeline().0).or_else(of_view)
}

fn unit_versions<T: FromIterator<(String, String)>>(kubernetes: &KubernetesStatus) -> T {
    let versions = kubernetes.versions.iter();
    versions.filter_map(|(unit, found)| Some((unit.to_string(), (*found)?.into()))).collect()
}

/// Returns the units that run with other settings than the configuration has.
fn outdated_units(config: &ConfigStatus, kubernetes: &KubernetesStatus) -> Vec<String> {
    let has_old_logins =
        kubernetes.started_logins.as_ref().is_some_and(|old| *old != config.registry_logins);
    let has_old_network = kubernetes
        .started_pod_network
        .as_ref()
        .is_some_and(|started| *started != config.pod_network);
    let is_outdated = |(unit, flags): &(&UnitName, &CommandLineFlags)| {
        let documents = kubernetes.started_documents.get(*unit);
        !config.digest.is_empty()
            && (config.flags.get(unit.as_str()).cloned().unwrap_or_default() != **flags
                || has_old_network && unit.as_str() == KUBELET
                || documents
                    .is_some_and(|started| *started != config.documents.of_unit(unit.as_str()))
                || has_old_logins && unit.as_str() == muster_types::kubernetes::CONTAINERD)
    };
    kubernetes.started_flags.iter().filter(is_outdated).map(|(unit, _)| unit.to_string()).collect()
}

/// Returns true if this node leads a cluster that has Kubernetes, and manifests or charts.
fn owes_manifests(group: &RaftGroup) -> bool {
    let state = group.state();
    group.is_leader()
        && state.kubernetes().is_some()
        && agreed::of_state(&state)
            .is_ok_and(|config| !config.manifests().is_empty() || !config.charts().is_empty())
}

fn leaves(
    own: &LocalNode,
    operator_api: Option<CertificateDer<'static>>,
    of_units: impl Iterator<Item = UnitCertificate>,
) -> Vec<wire::Leaf> {
    let credentials = own.trust.borrow().credentials.clone();
    let node = credentials.and_then(|credentials| credentials.chain().first().cloned());
    let of_node = [("node", node), ("operator-api", operator_api)].into_iter();
    let of_node = of_node.filter_map(|(name, certificate)| {
        Some(UnitCertificate { name, authority: AuthorityKind::Machine, certificate: certificate? })
    });
    of_node.chain(of_units).filter_map(leaf_message).collect()
}

fn copied_identities(own: &LocalNode, now: std::time::Instant) -> Vec<wire::CopiedIdentity> {
    let message = |node: NodeId, machines: &[SocketAddr], is_held| {
        let addresses = machines.iter().map(ToString::to_string).collect();
        wire::CopiedIdentity { node: node.to_vec(), addresses, is_held }
    };
    let members = own.trust.borrow().directory.len();
    let running = own.instances.copied(members, now);
    let running = running.into_iter().map(|(node, at)| message(node, &at, false));
    let held = own.instances.held(now).into_iter().map(|(node, at)| message(node, &[at], true));
    running.chain(held).collect()
}

fn policy_message(status: PolicyStatus) -> wire::NetworkPolicyStatus {
    let PolicyStatus { policies, is_enabled, problems, .. } = status;
    wire::NetworkPolicyStatus { policies: policies as u64, enabled: is_enabled, problems }
}

fn release_message((release, status): (Digest, ReleaseStatus)) -> wire::NodeRelease {
    let ReleaseStatus { held, problem, .. } = status;
    wire::NodeRelease { release: release.as_bytes().to_vec(), held, problem }
}

fn snapshots_message(status: SnapshotStatus) -> wire::SavedSnapshots {
    let saved = status.files.saved.into_iter().map(|saved| wire::SavedSnapshot {
        path: saved.path.display().to_string(),
        time_ms: saved.time.as_millis(),
        bytes: saved.bytes,
        uploaded: saved.is_uploaded,
    });
    wire::SavedSnapshots {
        saved: saved.collect(),
        problem: status.problem.unwrap_or_default(),
        last_upload_ms: status.files.last_upload.map(UnixMillis::as_millis),
    }
}

fn config_message(
    node: String,
    mut status: ConfigStatus,
    parts: impl Iterator<Item = PartStatus>,
    mut outdated_units: Vec<String>,
    blanks: &[ConfigProblem],
) -> wire::NodeConfigStatus {
    status.problems.append(&mut status.refused);
    let mut pending = BTreeMap::new();
    for part in parts {
        status.problems.extend(part.failed);
        pending.extend(part.pending);
    }
    for unit in &outdated_units {
        status.problems.insert(
            unit.clone(),
            "runs with earlier flags or files until `musterctl config rollout`".to_owned(),
        );
    }
    if status.needs_reboot {
        let why = "runs with earlier settings until `musterctl config rollout` reboots it";
        status.problems.insert(muster_config::MACHINE.to_owned(), why.to_owned());
        outdated_units.push(muster_config::MACHINE.to_owned());
    }
    // The code that finds a problem of the machine does not know the node's name.
    for why in status.problems.values_mut() {
        *why = why.replace("-n NODE`", &format!("-n {node}`"));
    }
    let blanks = blanks.iter().take(super::warnings::MAX_FINDINGS);
    let drift =
        |(path, time): (_, UnixMillis)| wire::ConfigDrift { path, time_ms: time.as_millis() };
    wire::NodeConfigStatus {
        node,
        version: status.version.0,
        digest: status.digest,
        outdated_units,
        problems: agreed::problem_messages(status.problems, status.ineffective),
        pending: agreed::problem_messages(pending, BTreeMap::new()),
        drift: status.drift.into_iter().map(drift).collect(),
        unreachable: String::new(),
        charts: Vec::new(),
        node_file_blanks: blanks.map(|blank| format!("{}: {}", blank.line, blank.path)).collect(),
        node_file: None,
    }
}

fn other_cluster(cluster: Option<ClusterId>, last: &OtherClusterContact) -> wire::OtherCluster {
    let OtherClusterContact { node, address, .. } = last;
    wire::OtherCluster {
        cluster_id: cluster.map_or_default(ClusterId::to_vec),
        node: node.as_ref().map_or_default(ToString::to_string),
        address: address.to_string(),
    }
}

pub(crate) fn unit_message(name: UnitName, status: &UnitStatus) -> wire::Unit {
    let last_exit = status.last_exit.map(|exit| match &status.last_error {
        _ if status.is_exit_planned => format!("planned ({exit})"),
        Some(words) => format!("{exit}: {words}"),
        None => exit.to_string(),
    });
    wire::Unit {
        name: name.to_string(),
        phase: unit_phase(status.phase).into(),
        pid: status.pid.unwrap_or_default(),
        restarts: u32::try_from(status.unplanned_restarts).unwrap_or(u32::MAX),
        last_exit: last_exit.unwrap_or_default(),
        ..wire::Unit::default()
    }
}

/// Returns the message of a unit, with the condition that it waits for.
pub(crate) fn unit_with_reason(name: UnitName, unit: &PublishedUnit) -> wire::Unit {
    let waiting_for = unit_reason(name, unit).unwrap_or_default();
    wire::Unit { waiting_for, ..unit_message(name, &unit.status) }
}

/// Returns a unit as the screen of Muster OS shows it.
fn unit_report((name, unit): (&UnitName, &PublishedUnit)) -> UnitReport {
    let condition = match unit.status.phase {
        UnitPhase::BackingOff | UnitPhase::Lost | UnitPhase::Refused => Condition::Failed,
        _ if unit_reason(*name, unit).is_some() => Condition::Waiting,
        _ => Condition::Ready,
    };
    UnitReport { name: name.to_string(), condition, phase: unit_phase(unit.status.phase).word() }
}

const fn unit_phase(phase: UnitPhase) -> wire::unit::Phase {
    match phase {
        UnitPhase::Stopped => wire::unit::Phase::Stopped,
        UnitPhase::Starting => wire::unit::Phase::Starting,
        UnitPhase::Running => wire::unit::Phase::Running,
        UnitPhase::BackingOff => wire::unit::Phase::BackingOff,
        UnitPhase::Stopping => wire::unit::Phase::Stopping,
        UnitPhase::Lost => wire::unit::Phase::Lost,
        UnitPhase::Refused => wire::unit::Phase::Refused,
    }
}

fn leaf_message(unit_leaf: UnitCertificate) -> Option<wire::Leaf> {
    let UnitCertificate { name, authority, certificate } = unit_leaf;
    let described = describe(&certificate).ok()?;
    let leaf = LeafCertificate::from_chain(vec![certificate]).ok()?;
    let ms = |time| UnixMillis::from(time).as_millis();
    let renew_at = match authority {
        AuthorityKind::Etcd => leaf.renew_at().min(leaf.issued_at() + ETCD_RENEWAL_AGE),
        _ => leaf.renew_at(),
    };
    Some(wire::Leaf {
        name: name.to_owned(),
        authority: authority_kind(authority).into(),
        subject: described.subject,
        alternative_names: described.alternative_names,
        not_before_ms: ms(leaf.not_before),
        not_after_ms: ms(leaf.not_after),
        renew_at_ms: ms(renew_at),
        fingerprint: described.fingerprint,
    })
}

#[cfg(test)]
mod tests {
    use muster_pki::identity::IdentityKey;
    use muster_transport::endpoint::EndpointOptions;
    use muster_units::supervisor::ProcessExit;

    use muster_transport::endpoint::Endpoint;
    use muster_types::Role;
    use tokio::sync::watch;

    use super::*;
    use crate::machine::node_paths::NodePaths;
    use crate::status::StatusWriter;

    #[tokio::test]
    async fn a_registered_unit_is_listed_without_another_line() {
        let status = StatusWriter::new(None, Vec::new());
        let (_sender, trust) = watch::channel(Arc::default());
        let (endpoint, _task) = Endpoint::bind(EndpointOptions {
            address: "127.0.0.1:0".parse().unwrap(),
            identity: Arc::new(IdentityKey::generate()),
            trust: trust.clone(),
        })
        .unwrap();
        let (name, paths) = ("worker-1".parse().unwrap(), NodePaths::default());
        let node = LocalNode::new(name, Role::Worker, paths, endpoint, trust, status.reader());
        assert_eq!(reply(&node).units, []);
        let _kubelet = status.register_unit(UnitName::new("kubelet"));
        let units = reply(&node).units;
        let listed: Vec<_> =
            units.iter().map(|unit| (unit.name.as_str(), unit.phase().word())).collect();
        assert_eq!(listed, [("kubelet", "stopped".to_owned())]);
    }

    #[test]
    fn every_phase_of_a_unit_has_a_value_with_its_word() {
        use UnitPhase::{BackingOff, Lost, Refused, Running, Starting, Stopped, Stopping};
        let phases = [Stopped, Starting, Running, BackingOff, Stopping, Lost, Refused];
        let words = phases.map(|phase| unit_phase(phase).word()).join(" ");
        assert_eq!(words, "stopped starting running backing-off stopping lost refused");
    }

    /// The bug: it was counted like a crash, and the last line of the log was shown as its cause.
    #[test]
    fn a_planned_restart_is_not_shown_as_a_crash() {
        let shown = |unplanned_restarts, is_exit_planned| {
            let status = UnitStatus {
                restarts: 1,
                unplanned_restarts,
                last_exit: Some(ProcessExit::Signal(9)),
                is_exit_planned,
                last_error: Some("a line".to_owned()),
                ..UnitStatus::STOPPED
            };
            let published = PublishedUnit { status, ..PublishedUnit::STOPPED };
            let unit = unit_with_reason(UnitName::new("kubelet"), &published);
            assert_eq!(unit.waiting_for.contains("a line"), !is_exit_planned);
            (unit.restarts, unit.last_exit)
        };
        assert_eq!(shown(0, true), (0, format!("planned ({})", ProcessExit::Signal(9))));
        assert_eq!(shown(1, false), (1, format!("{}: a line", ProcessExit::Signal(9))));
    }
}
