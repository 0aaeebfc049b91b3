//! The handles that every part of this node shares.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_config::{ConfigProblem, HostConfig};
use muster_messages::hello::Presence;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::{NodeName, Role};
use muster_units::logs::ProcessLog;
use muster_units::units::UnitName;
use tokio::sync::watch;

use super::history::SharedHistoryNotes;
use super::instances::{CallerInstances, new_presence};
use super::readiness::{RaftReadiness, ReadinessInputs, waiting_for};
use super::unit_orders::UnitOrders;
use super::{NodeStatus, StatusReader};
use crate::machine::kept_settings::KeptSettings;
use crate::machine::node_paths::NodePaths;

/// Name of the daemon among the units.
pub const MUSTERD: &str = "musterd";

/// This node, as its controllers and APIs see it.
#[derive(Debug)]
pub struct LocalNode {
    pub name: NodeName,
    pub role: Role,
    pub paths: Arc<NodePaths>,
    /// QUIC endpoint, for calls to other nodes.
    pub endpoint: Endpoint,
    /// Current credentials and directory.
    pub trust: watch::Receiver<Arc<ClusterTrust>>,
    /// Status that the node's tasks write.
    pub status: StatusReader,
    /// Orders to stop, start and restart the units.
    pub orders: UnitOrders,
    /// The settings that the units start with until their turn.
    pub kept_settings: KeptSettings,
    /// Logs by the name of their unit.
    pub logs: Mutex<BTreeMap<&'static str, ProcessLog>>,
    /// This start of `musterd`, as another machine with its key sees it.
    pub presence: Presence,
    pub started: std::time::Instant,
    /// Instances of members that called this node.
    pub instances: CallerInstances,
    /// The address from which another machine with this node's key has called it last.
    pub calling_twin: watch::Sender<Option<std::net::SocketAddr>>,
    pub history: SharedHistoryNotes,
    /// The machine's settings in the `node.yaml` that this node has started with.
    pub own_host: HostConfig,
    /// The blanks in that file.
    pub blanks: Vec<ConfigProblem>,
    /// The path of that file.
    pub config_file: std::path::PathBuf,
}

impl LocalNode {
    /// Creates a node without logs, and without anything from `node.yaml` but its name and role.
    pub fn new(
        name: NodeName,
        role: Role,
        paths: NodePaths,
        endpoint: Endpoint,
        trust: watch::Receiver<Arc<ClusterTrust>>,
        status: StatusReader,
    ) -> Self {
        Self {
            name,
            role,
            kept_settings: KeptSettings::open(&paths.state_dir, role),
            paths: Arc::new(paths),
            endpoint,
            trust,
            status,
            orders: UnitOrders::default(),
            logs: Mutex::default(),
            presence: new_presence(),
            started: std::time::Instant::now(),
            instances: CallerInstances::default(),
            calling_twin: watch::Sender::default(),
            history: SharedHistoryNotes::default(),
            own_host: HostConfig::default(),
            blanks: Vec::new(),
            config_file: std::path::PathBuf::new(),
        }
    }

    /// Returns `presence` as of now.
    pub(crate) fn present_now(&self) -> Presence {
        let running_ms = muster_types::time::whole_millis(self.started.elapsed());
        Presence { running_ms, ..self.presence }
    }

    /// Returns the one thing that this node waits for; `None` if it is ready.
    pub fn waiting_for(&self) -> Option<String> {
        waiting_for(&self.readiness_inputs())
    }

    pub(crate) fn readiness_inputs(&self) -> ReadinessInputs {
        let node = self.status.get(NodeStatus::clone);
        let raft = node.group.as_ref().map(RaftReadiness::of);
        let has_certificate = self.trust.borrow().credentials.is_some();
        let is_history_open = self.history.lock().status.is_some();
        ReadinessInputs { role: self.role, node, has_certificate, raft, is_history_open }
    }

    /// Adds the log of a unit.
    pub fn add_log(&self, unit: UnitName, log: ProcessLog) {
        self.lock_logs().insert(unit.as_str(), log);
    }

    /// Returns the logs by the name of their unit.
    pub(crate) fn unit_logs(&self) -> BTreeMap<&'static str, ProcessLog> {
        self.lock_logs().clone()
    }

    /// A panic leaves the map as it is: each change is one step.
    fn lock_logs(&self) -> MutexGuard<'_, BTreeMap<&'static str, ProcessLog>> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
