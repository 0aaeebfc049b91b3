//! Everything that this node publishes about itself. Its tasks write it, each by its own setter. The
//! APIs, readiness and reports read it. Decides nothing: whether the node is ready follows from it,
//! in [`readiness`].

mod config;
pub mod controllers;
pub mod fencing;
pub mod history;
mod kubernetes;
mod other_clusters;
pub mod readiness;
mod releases;
pub mod shutdown;
mod snapshots;
mod telemetry;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use muster_messages::node::ClusterView;
use muster_pki::CertificateDer;
use muster_release::Digest;
use muster_state::EtcdReport;
use muster_storage::LogCheck;
use muster_types::{ClusterId, NodeName};
use muster_units::units::UnitName;
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::Instant;

pub use config::{ALL_CHARTS, ConfigStatus, PartStatus};
pub use kubernetes::{
    BuiltinKubernetesService, DrainBlockers, FloatingAddressStatus, KubernetesStatus,
};
pub use local_node::{LocalNode, MUSTERD};
pub use other_clusters::{OtherClusterContact, OtherClusters, Successor};
pub use releases::{ReleaseStatus, ReleaseStatuses, complete};
pub use snapshots::{SavedSnapshot, SnapshotFiles, SnapshotStatus};
pub use telemetry::{LogDestinationStatus, TelemetryStatus};
pub use units::{PublishedUnit, UnitCertificate, UnitStatusWriter};

use self::controllers::ControllerStatuses;
use self::fencing::FencingStatus;
use self::shutdown::ClusterShutdown;
use crate::raft::RaftGroup;

/// Status of this node.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    pub stage: NodeLifecycleStage,
    /// While it is no member: other nodes reject its token, name or identity.
    pub is_rejected: bool,
    /// The cluster that this node belongs to. Known before the member's tasks start.
    pub cluster: Option<ClusterId>,
    /// On a worker: true while a control-plane node answers. A control-plane node's connectivity is
    /// its group's.
    pub connected: bool,
    /// Handle to the Raft group. `None` on a worker, and before Raft has started.
    pub group: Option<RaftGroup>,
    /// On a worker: the last cluster view that it received, without the members. The directory has them.
    pub cluster_view: Option<Arc<ClusterView>>,
    /// Units that this node runs.
    pub units: BTreeMap<UnitName, PublishedUnit>,
    /// Report of this node's etcd for the etcd plan. `None` until it is known.
    pub etcd_report: Option<EtcdReport>,
    /// On the leader: the error with which etcd has rejected the last change of its members.
    pub etcd_rejection: Option<String>,
    /// The damage of the Raft log on disk, if the last complete scrub has found any.
    pub log_damage: Option<String>,
    /// Reason why the operator port is not open yet.
    pub port_problem: Option<String>,
    /// The difference between this machine's clock and the cluster's, if it makes certificates invalid.
    pub clock_problem: Option<String>,
    /// Reason why the audit log is not written to its file.
    pub audit_problem: Option<String>,
    /// Certificate that the operator port presents.
    pub operator_leaf: Option<CertificateDer<'static>>,
    /// Other clusters for this cluster's token.
    pub other_clusters: OtherClusters,
    pub successor: Option<Successor>,
    /// Address of this machine where the other nodes' packets arrive. `None` until it is known.
    pub local_address: Option<IpAddr>,
    /// Settings that the configuration has for this node.
    pub config: ConfigStatus,
    /// Releases of the catalogue.
    pub releases: ReleaseStatuses,
    pub kubernetes: KubernetesStatus,
    /// `None` on a worker.
    pub snapshots: Option<SnapshotStatus>,
    pub telemetry: TelemetryStatus,
    pub controllers: ControllerStatuses,
    pub cluster_shutdown: ClusterShutdown,
    pub fencing: FencingStatus,
}

impl NodeStatus {
    /// Returns the archives of images that every node keeps, the oldest first; none until they are known.
    pub fn image_archives(&self) -> Vec<Digest> {
        if let Some(group) = &self.group {
            return group.state().image_archives().iter().map(|archive| archive.digest).collect();
        }
        let listed = self.cluster_view.iter().flat_map(|view| &view.image_archives);
        listed.filter_map(|digest| Digest::from_slice(digest)).collect()
    }
}

/// The addresses of this node at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnAddresses {
    /// Address of this machine where the other nodes' packets arrive. etcd listens there.
    pub local: IpAddr,
    /// Addresses that other nodes use, best first. Another one than `local` if a router translates it.
    pub announced: Vec<SocketAddr>,
}

/// Stage of this node's life in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeLifecycleStage {
    /// Its tasks as a member have not started. Holds the condition that it waits for, if known.
    Forming {
        waiting_for: Option<String>,
    },
    Member,
    /// Removed from its cluster. Final.
    Removed,
}

/// Publishes the status of this node. Cloneable: each task sets its own part.
#[derive(Debug, Clone)]
pub struct StatusWriter {
    node: watch::Sender<NodeStatus>,
    addresses: watch::Sender<Vec<SocketAddr>>,
}

impl StatusWriter {
    /// Creates the status of a node that starts. `cluster` is the one of its membership on disk.
    pub fn new(cluster: Option<ClusterId>, addresses: Vec<SocketAddr>) -> Self {
        let node = NodeStatus {
            stage: NodeLifecycleStage::Forming {
                waiting_for: Some("its tasks to start".to_owned()),
            },
            is_rejected: false,
            cluster,
            connected: false,
            group: None,
            cluster_view: None,
            units: BTreeMap::new(),
            etcd_report: None,
            etcd_rejection: None,
            log_damage: None,
            port_problem: None,
            clock_problem: None,
            audit_problem: None,
            operator_leaf: None,
            other_clusters: OtherClusters::default(),
            successor: None,
            local_address: None,
            config: ConfigStatus::default(),
            releases: ReleaseStatuses::new(),
            kubernetes: KubernetesStatus::default(),
            snapshots: None,
            telemetry: TelemetryStatus::default(),
            controllers: ControllerStatuses::default(),
            cluster_shutdown: ClusterShutdown::default(),
            fencing: FencingStatus::default(),
        };
        Self { node: watch::Sender::new(node), addresses: watch::Sender::new(addresses) }
    }

    pub fn reader(&self) -> StatusReader {
        StatusReader { node: self.node.subscribe(), addresses: self.addresses.subscribe() }
    }

    /// Sets the condition that formation waits for.
    pub fn set_waiting_for(&self, waiting_for: Option<String>) {
        self.set(|node| &mut node.stage, NodeLifecycleStage::Forming { waiting_for });
    }

    pub fn set_rejected(&self, is_rejected: bool) {
        self.set(|node| &mut node.is_rejected, is_rejected);
    }

    pub fn set_cluster(&self, cluster: ClusterId) {
        self.set(|node| &mut node.cluster, Some(cluster));
    }

    /// Ends the formation: the member's tasks start.
    pub fn set_member(&self) {
        self.set(|node| &mut node.stage, NodeLifecycleStage::Member);
    }

    pub fn set_removed(&self) {
        self.set(|node| &mut node.stage, NodeLifecycleStage::Removed);
    }

    pub fn set_connected(&self, connected: bool) {
        self.set(|node| &mut node.connected, connected);
    }

    pub fn set_group(&self, group: Option<RaftGroup>) {
        self.node.send_modify(|node| node.group = group);
    }

    pub fn set_cluster_view(&self, view: Arc<ClusterView>) {
        self.node.send_modify(|node| node.cluster_view = Some(view));
    }

    pub fn set_etcd_report(&self, report: EtcdReport) {
        self.set(|node| &mut node.etcd_report, Some(report));
    }

    pub fn set_etcd_rejection(&self, rejection: Option<String>) {
        self.set(|node| &mut node.etcd_rejection, rejection);
    }

    /// Records the result of a scrub. One that was skipped changes nothing.
    pub fn set_log_check(&self, check: LogCheck) {
        let damage = match check {
            LogCheck::Intact => None,
            LogCheck::Damaged(damage) => Some(damage),
            LogCheck::NotChecked => return,
        };
        self.set(|node| &mut node.log_damage, damage);
    }

    pub fn set_port_problem(&self, problem: Option<String>) {
        self.set(|node| &mut node.port_problem, problem);
    }

    pub fn set_clock_problem(&self, problem: Option<String>) {
        self.set(|node| &mut node.clock_problem, problem);
    }

    /// Sets the reason why the audit log is not written to its file. Returns true if it has changed.
    pub fn set_audit_problem(&self, problem: Option<String>) -> bool {
        self.set(|node| &mut node.audit_problem, problem)
    }

    pub fn set_operator_leaf(&self, certificate: CertificateDer<'static>) {
        self.set(|node| &mut node.operator_leaf, Some(certificate));
    }

    pub fn set_config(&self, config: ConfigStatus) {
        self.set(|node| &mut node.config, config);
    }

    /// Sets the state of a release. Returns true if it has changed.
    pub fn set_release(&self, release: Digest, status: ReleaseStatus) -> bool {
        self.node.send_if_modified(|node| {
            let is_new = node.releases.get(&release) != Some(&status);
            node.releases.insert(release, status);
            is_new
        })
    }

    /// Removes all releases but these.
    pub fn retain_releases(&self, catalogue: &BTreeSet<Digest>) {
        self.node.send_if_modified(|node| {
            let before = node.releases.len();
            node.releases.retain(|release, _| catalogue.contains(release));
            node.releases.len() < before
        });
    }

    /// Records a meeting with a member of another cluster for this cluster's token. Returns true if that
    /// cluster was not known.
    pub fn meet_cluster(&self, member: Option<(ClusterId, NodeName)>, address: SocketAddr) -> bool {
        let (cluster, node) = member.unzip();
        let meeting = OtherClusterContact { node, address, at: Instant::now().into_std() };
        self.node.send_if_modified(|node| node.other_clusters.meet(cluster, meeting))
    }

    /// Stops reporting a cluster that has given way.
    pub fn forget_cluster(&self, cluster: ClusterId) {
        self.node.send_if_modified(|node| node.other_clusters.forget(cluster));
    }

    pub fn set_successor(&self, successor: Successor) {
        self.set(|node| &mut node.successor, Some(successor));
    }

    /// Sets the addresses at which other nodes reach this one.
    pub fn set_addresses(&self, own: &OwnAddresses) {
        // etcd's relay dials from the local address, which may change alone.
        let has_moved = self.set(|node| &mut node.local_address, Some(own.local));
        self.addresses.send_if_modified(|known| {
            let changed = has_moved || *known != own.announced;
            known.clone_from(&own.announced);
            changed
        });
    }

    /// Registers a unit. From now on the node is ready only if the unit is, and operators see it.
    pub fn register_unit(&self, name: UnitName) -> UnitStatusWriter {
        let writer = UnitStatusWriter { name, node: self.node.clone() };
        writer.publish(PublishedUnit::STOPPED);
        writer
    }

    /// Sets one part, and notifies readers if it differs. Returns true if it does.
    fn set<T: PartialEq>(&self, part: impl FnOnce(&mut NodeStatus) -> &mut T, value: T) -> bool {
        self.node.send_if_modified(|node| {
            let part = part(node);
            let differs = *part != value;
            if differs {
                *part = value;
            }
            differs
        })
    }
}

/// Reads the status of this node.
#[derive(Debug, Clone)]
pub struct StatusReader {
    node: watch::Receiver<NodeStatus>,
    addresses: watch::Receiver<Vec<SocketAddr>>,
}

impl StatusReader {
    pub(crate) fn cluster_shutdown(&self) -> ClusterShutdown {
        self.get(|node| node.cluster_shutdown.clone())
    }

    pub(crate) fn fencing(&self) -> FencingStatus {
        self.get(|node| node.fencing.clone())
    }

    /// Returns true on a worker that knows its cluster to have at least this feature level.
    pub fn is_worker_at(&self, level: muster_types::FeatureLevel) -> bool {
        self.cluster_view().is_some_and(|view| view.feature_level >= u32::from(level))
    }

    /// Reads a part. The status is locked meanwhile, so `read` must not read it again.
    pub fn get<T>(&self, read: impl FnOnce(&NodeStatus) -> T) -> T {
        read(&self.node.borrow())
    }

    /// Like [`Self::get`]; marks the status as seen for [`Self::changed`].
    pub fn get_and_update<T>(&mut self, read: impl FnOnce(&NodeStatus) -> T) -> T {
        read(&self.node.borrow_and_update())
    }

    pub fn group(&self) -> Option<RaftGroup> {
        self.get(|node| node.group.clone())
    }

    pub fn cluster_view(&self) -> Option<Arc<ClusterView>> {
        self.get(|node| node.cluster_view.clone())
    }

    /// Returns a receiver of the addresses at which other nodes reach this one, best first.
    pub fn addresses(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.addresses.clone()
    }

    /// Waits for a change of any part. Cancel-safe.
    pub async fn changed(&mut self) -> Result<(), RecvError> {
        self.node.changed().await
    }

    /// Waits until the status satisfies `holds`; for ever if it has ended. Cancel-safe.
    pub async fn wait_until(&mut self, holds: impl FnMut(&NodeStatus) -> bool) {
        let has_ended = self.node.wait_for(holds).await.is_err();
        if has_ended {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until this node is known to be removed. Returns false if its status has ended.
    pub async fn wait_for_removal(&mut self) -> bool {
        self.node.wait_for(|node| node.stage == NodeLifecycleStage::Removed).await.is_ok()
    }

    /// Waits for Raft to start. `None` if the status has ended.
    pub async fn wait_for_group(&mut self) -> Option<RaftGroup> {
        let node = self.node.wait_for(|node| node.group.is_some()).await.ok()?;
        node.group.clone()
    }
}

pub mod instances;
mod local_node;
#[cfg(test)]
mod tests;
pub mod unit_orders;
