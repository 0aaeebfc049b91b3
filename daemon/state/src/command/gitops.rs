//! The command about the object in Kubernetes, and the record that it carries.

use std::collections::BTreeSet;

use muster_release::Digest;
use muster_types::ConfigVersion;
use muster_types::{DurationMillis, LogIndex, NodeId, Timeline};
use serde::{Deserialize, Serialize};

use super::AuditActor;
use crate::codec::is_default;
use crate::rollout::DrainPolicy;

/// Replaces the record of the last change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordObjectChange {
    pub change: ObjectChange,
    /// The `index` of the record that is replaced; `None` for the first. So a former leader undoes no step.
    pub replaces: Option<LogIndex>,
    pub by: AuditActor,
}

/// What the object asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRequest {
    /// The text of its file of the configuration, with the values of its Secrets.
    pub file: Option<String>,
    pub release: Option<ObjectRelease>,
    pub rollout: ObjectRollout,
}

/// A release in an OCI registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRelease {
    /// A reference with a digest.
    pub image: String,
    /// The name of a Secret with the credentials.
    pub pull_secret: Option<String>,
    pub plain_http: bool,
}

/// The options of the object's rollouts. `None` for a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRollout {
    pub windows: Vec<String>,
    #[serde(rename = "settle_ms")]
    pub settle: Option<DurationMillis>,
    #[serde(rename = "deadline_ms")]
    pub deadline: Option<DurationMillis>,
    /// Time for which the first node runs alone with the change.
    #[serde(rename = "canary_ms")]
    pub canary_time: Option<DurationMillis>,
    pub max_unavailable: u32,
    pub allow_outage: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub drain_policy: DrainPolicy,
}

/// The step of a change. The first five follow each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectPhase {
    /// The release is fetched and verified, before anything changes.
    Fetch,
    Apply,
    Trial,
    Restart,
    Upgrade,
    Done,
    /// The settings are taken back.
    Revert,
    /// The release is taken back.
    Rollback,
    Failed,
}

/// Changes with each restore or recovery of etcd. Both can bring back an earlier object.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdHistory {
    pub timeline: Timeline,
    pub restore: u64,
}

impl EtcdHistory {
    /// Stands for the data of another cluster. No cluster reaches this history, so only an admin ends the suspension.
    pub const FOREIGN: Self = Self { timeline: Timeline(0), restore: u64::MAX };
}

/// The last request that the cluster has accepted, and how far it has come. Any leader continues from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChange {
    pub request: ObjectRequest,
    pub phase: ObjectPhase,
    /// The number of rollouts that this phase has ended.
    pub round: u32,
    /// That of the rollout of this round.
    pub nonce: u64,
    /// The reason for taking the change back.
    pub failure: Option<String>,
    /// An admin has asked to accept the object again, whatever it has.
    pub is_resumed: bool,
    /// That in which the object last had this request.
    pub history: EtcdHistory,
    /// The object's file before the change.
    pub former_file: Option<String>,
    /// The reference of the last release that the object has installed.
    pub installed: Option<String>,
    /// The fetched release, for each architecture of the cluster.
    pub releases: Vec<Digest>,
    /// The nodes that were silent or had a problem before the change. The trial does not depend on them.
    pub excused: BTreeSet<NodeId>,
    /// The newest version of the configuration before the change.
    pub config_version: ConfigVersion,
    /// Log index of this record; `apply` sets it.
    pub index: LogIndex,
}
