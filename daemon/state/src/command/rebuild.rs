//! The commands of backups and of a rebuild, and the part of the state that a backup has.

use std::collections::BTreeSet;

use muster_pki::authority::{Authority, ServiceAccountKey};
use muster_pki::encryption_key::EncryptionKey;
use muster_types::{ClusterId, ConfigFiles, NodeId, UnixMillis};
use serde::{Deserialize, Serialize};

use super::{AuditActor, KubernetesParameters, Operator};
use crate::rotation::{RotatedKey, RotationPhase};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetBackupKey {
    /// A public key of age; `None` ends the present key.
    pub recipient: Option<String>,
    /// Changes nothing if the cluster has, or has had, a key.
    pub only_as_first: bool,
    pub by: AuditActor,
}

/// Gives a new cluster all of a backup except etcd's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRebuild {
    pub cluster_id: ClusterId,
    pub backup: RestoredBackup,
    pub inherited: InheritedState,
    /// The present machine authority, certified by that of the backup, and then the backup's own; DER.
    pub cross_certificates: Vec<Vec<u8>>,
    pub config_files: ConfigFiles,
    pub by: AuditActor,
}

/// Lets Kubernetes start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishRebuild {
    /// As in [`RestoredBackup`].
    pub digest: [u8; 32],
    pub by: AuditActor,
}

/// What a cluster remembers of the backup that it was rebuilt from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredBackup {
    /// SHA-256 of etcd's database.
    pub digest: [u8; 32],
    /// By the clocks of the former cluster.
    #[serde(rename = "taken_ms")]
    pub taken_at: UnixMillis,
    /// The members of the former cluster.
    pub members: BTreeSet<NodeId>,
}

/// The field `state` of a backup's description. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpState {
    /// It only certifies the new machine authority, so that the operators' contexts follow.
    pub machine: Authority,
    /// Those of the former cluster, newest first; DER.
    pub cross_certificates: Vec<Vec<u8>>,
    pub inherited: InheritedState,
}

/// The part of a backup that enters the state of the new cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedState {
    pub operators: Vec<Operator>,
    /// `None` for a cluster without Kubernetes.
    pub kubernetes: Option<InheritedKubernetes>,
    /// The key of [`SetBackupKey`].
    pub backup_key: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedKubernetes {
    pub parameters: KubernetesParameters,
    pub authorities: KubernetesAuthorities,
    /// The key for Secrets is no longer the first one.
    pub has_new_encryption_key: bool,
    pub rotation: Option<InheritedRotation>,
}

/// The keys that clients of Kubernetes depend on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesAuthorities {
    pub kubernetes: Authority,
    pub front_proxy: Authority,
    pub service_account: ServiceAccountKey,
}

/// A rotation of keys of Kubernetes that was under way, as in [`KeyRotation`](crate::rotation::KeyRotation).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedRotation {
    pub keys: BTreeSet<RotatedKey>,
    pub phase: RotationPhase,
    pub other: KubernetesAuthorities,
    pub other_encryption_key: Option<EncryptionKey>,
}
