//! Observations about nodes. Together with the changes in the audit log they are the events of the cluster.

use muster_types::VersionText;
use serde::{Deserialize, Serialize};

/// An observation about one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObservedEvent {
    /// The leader's gossip misses it.
    NodeDown,
    /// It answers again.
    NodeUp,
    /// It leads Raft.
    LeaderElected,
    /// Its `musterd` has started.
    NodeStarted {
        version: VersionText,
    },
    /// Its `musterd` stops by itself.
    NodeStopped {
        reason: String,
    },
    UnitStarted {
        unit: String,
    },
    UnitExited {
        unit: String,
        reason: String,
    },
    /// It has restored a setting that something else had changed.
    ConfigDrift {
        path: String,
    },
    /// A worker has admitted a request in the maintenance mode of Muster OS.
    Maintenance {
        request: String,
    },
    /// Its machine is gone, and this number of its pods have left their Services.
    PodsWithdrawn {
        pods: String,
    },
    /// Its machine answers again, and this number of them are back.
    PodsRestored {
        pods: String,
    },
    /// The leader waits to replace this silent control-plane node, or cannot.
    Healing {
        report: String,
    },
    /// It has data that the leader's history lacks.
    NewerData,
    /// It has stopped its member of etcd, whose data differ from those of a majority.
    EtcdDiffered,
    /// Its machine is gone, and this number of its pods were deleted, so that they start elsewhere.
    PodsMoved {
        pods: String,
    },
}

impl ObservedEvent {
    /// Length of the reason why a node has stopped itself, in bytes. Every member may leave one in the state.
    pub const MAX_STOP_REASON: usize = 300;

    /// Returns true if a member may report it about itself. The others are the leader's.
    pub const fn is_self_reported(&self) -> bool {
        !matches!(
            self,
            Self::NodeDown
                | Self::NodeUp
                | Self::LeaderElected
                | Self::Healing { .. }
                | Self::NewerData
                | Self::PodsWithdrawn { .. }
                | Self::PodsRestored { .. }
                | Self::PodsMoved { .. }
        )
    }

    /// Returns its fixed name, its subject and its detail.
    pub(crate) fn describe(&self) -> (&'static str, &str, &str) {
        match self {
            Self::NodeDown => ("node-down", "", ""),
            Self::NodeUp => ("node-up", "", ""),
            Self::LeaderElected => ("leader-elected", "", ""),
            Self::NodeStarted { version } => ("node-started", version.as_str(), ""),
            Self::NodeStopped { reason } => ("node-stopped", reason, ""),
            Self::UnitStarted { unit } => ("unit-started", unit, ""),
            Self::UnitExited { unit, reason } => ("unit-exited", unit, reason),
            Self::ConfigDrift { path } => ("config-drift", path, ""),
            Self::Healing { report } => ("healing", report, ""),
            Self::NewerData => ("newer-data", "", ""),
            Self::EtcdDiffered => ("etcd-differed", "", ""),
            Self::Maintenance { request } => ("os-maintenance", request, ""),
            Self::PodsWithdrawn { pods } => ("pods-withdrawn", pods, ""),
            Self::PodsRestored { pods } => ("pods-restored", pods, ""),
            Self::PodsMoved { pods } => ("pods-moved", pods, ""),
        }
    }
}
