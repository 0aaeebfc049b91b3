//! The commands of a restore of etcd.

use muster_types::NodeId;
use muster_types::etcd::EtcdGeneration;
use serde::{Deserialize, Serialize};

use super::AuditActor;

/// One step of the restore with this id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtcdRestoreStep {
    Begin(BeginEtcdRestore),
    /// The source has the data directory of this generation on its disk. It replaces etcd.
    Switch {
        id: u64,
        generation: EtcdGeneration,
        restored: RestoredEtcd,
    },
    /// Ends a restore before its switch: the source has failed, or an operator aborts it.
    Fail {
        id: u64,
        reason: String,
        by: AuditActor,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginEtcdRestore {
    /// One more than that of the last restore, so that a late request replaces no newer data.
    pub id: u64,
    /// The node that has the uploaded database.
    pub source: NodeId,
    /// SHA-256 of that database.
    pub digest: [u8; 32],
    /// The backup may be that of another cluster.
    pub allows_foreign: bool,
    pub by: AuditActor,
}

/// The result of the source's preparation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredEtcd {
    /// The revision with which etcd continues.
    pub revision: i64,
    /// The file on the source with the data from before; `None` if it had none.
    pub previous_data: Option<String>,
}
