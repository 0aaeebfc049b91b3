//! First-start parameters of a member, and the record of them that outlives its data. Reads and
//! writes no file: `dir` does.

use muster_types::etcd::{EtcdPeer, InitialClusterState};
use muster_types::{NodeName, Timeline};
use serde::{Deserialize, Serialize};

use crate::units::ProgramVersion;

/// Format version of the start records that this build writes, and the newest it reads.
pub(super) const FORMAT: u32 = 1;

/// First-start parameters; ignored once the member has data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialCluster {
    pub state: InitialClusterState,
    /// Equal for all founders, unique per cluster: etcd derives its ids from it.
    pub token: String,
    /// Every member, this one included, sorted by name.
    pub members: Vec<EtcdPeer>,
}

impl InitialCluster {
    /// The peer URL of the member with this name.
    pub fn peer_url(&self, name: &NodeName) -> Option<&str> {
        self.members.iter().find(|peer| peer.name == *name).map(|peer| peer.url.as_str())
    }
}

/// Start record: the parameters that a generation was started with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StartRecord {
    format: u32,
    pub name: NodeName,
    pub initial: InitialCluster,
    /// Data was seen on disk. Until then, a missing write-ahead log means that etcd has never
    /// acknowledged anything.
    pub had_data: bool,
    /// SHA-256 of the snapshot it was restored from, in hexadecimal; `None` if not restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<String>,
    /// Version of etcd that was started last; `None` if an earlier Muster started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ProgramVersion>,
    /// Newest agreed version that this node has known (see `EtcdSpec`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agreed_version: Option<ProgramVersion>,
    /// The last recovery that has begun with this data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) recovery: Option<RecoveryRecord>,
}

/// Progress of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RecoveryRecord {
    pub(super) timeline: Timeline,
    /// etcd's term when the recovery began; `None` once it is over.
    pub(super) from_term: Option<u64>,
    /// The revision with which etcd will continue. While this is set, it has served no client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) revision: Option<i64>,
}

impl RecoveryRecord {
    /// Returns true if other members may have been added since. Dropping those would make two clusters.
    ///
    /// An older `musterd` records no revision, and lets etcd serve as soon as its term has risen.
    pub(super) fn is_over(&self, term: u64) -> bool {
        self.revision.is_none() && self.from_term.is_none_or(|from| term > from)
    }
}

impl StartRecord {
    pub(super) fn new(name: NodeName, initial: InitialCluster) -> Self {
        Self {
            format: FORMAT,
            name,
            initial,
            had_data: false,
            restored_from: None,
            version: None,
            agreed_version: None,
            recovery: None,
        }
    }
}
