//! The commands of the replicated state, one variant each.
//!
//! Commands are stored in the Raft log and exchanged between versions of Muster. Fields are only
//! added, with a default; variants are only added. [`Command::feature_level`] says which of them an
//! older member understands.

mod fencing;
mod gitops;
mod merging;
mod rebuild;
mod request_id;
mod restore;
mod roles;
mod rollout;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use muster_types::kubernetes::ClusterNetwork;
use muster_types::{
    ClusterId, ConfigVersion, DurationMillis, FeatureLevel, LogIndex, NodeId, NodeName,
    NodeSelector, OperatorKey, OperatorRole, PublicKey, Role, Timeline, UnixMillis, VersionText,
};
use serde::{Deserialize, Serialize};

pub use self::fencing::FencingChange;
pub use self::gitops::{
    EtcdHistory, ObjectChange, ObjectPhase, ObjectRelease, ObjectRequest, ObjectRollout,
    RecordObjectChange,
};
pub use self::merging::{AbsorbCluster, FormerMembers, GiveWay, GiveWayNotice};
pub use self::rebuild::{
    BackedUpState, BeginRebuild, FinishRebuild, InheritedKubernetes, InheritedRotation,
    InheritedState, KubernetesAuthorities, RestoredBackup, SetBackupKey,
};
pub use self::request_id::RequestId;
pub use self::restore::{BeginEtcdRestore, EtcdRestoreStep, RestoredEtcd};
pub use self::roles::{ChangeRoles, Promotion, RecordNodeFile, SetStandby};
pub use self::rollout::{
    ControlRollout, PodsStep, RolloutAction, RolloutStep, SlotChange, StartRollout, StepRollout,
    TakeSlot,
};
use super::authorities::ClusterAuthorities;
use super::codec::is_default;
use super::etcd::{EtcdChange, EtcdReport};
use super::event::ObservedEvent;
use muster_pki::encryption_key::EncryptionKey;
use muster_pki::token::{TokenId, TokenVerifier};
use muster_release::{Architecture, Digest, Version};

/// A command with the time at which the leader appended it to the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimestampedCommand {
    /// The time that the voters [agreed on](crate::ClusterState::agreed_time).
    #[serde(rename = "now_ms")]
    pub now: UnixMillis,
    pub command: Command,
}

/// For openraft's messages. It leaves out the command, which may have secrets.
impl std::fmt::Display for TimestampedCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the command of {} ms", self.now.as_millis())
    }
}

/// One change of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The first command of a cluster, by its first leader. A repetition is harmless.
    FoundCluster(Box<FoundCluster>),
    /// Sets the authorities; the first ones win. A repetition is harmless.
    InstallAuthorities(Box<InstallAuthorities>),
    /// Makes a node a member. A node that is a member already is admitted without spending a use.
    Admit(AdmitMember),
    /// Lists a node that waits for an admin's approval. A repetition is harmless.
    ListApplicant(AdmitMember),
    /// Allows such a node to join the control plane. A repetition is harmless.
    ApproveApplicant(ApproveApplicant),
    /// Ends a membership permanently.
    Remove(RemoveMember),
    /// A member's report about itself.
    Report(MemberReport),
    CreateToken(CreateToken),
    RevokeToken(RevokeToken),
    /// One transition of the etcd plan.
    Etcd(EtcdChange),
    /// An audit entry for an event that changed nothing else: an operator's action outside of the
    /// replicated state, or a rejected peer. The proposer limits the rate of rejections.
    RecordAudit(RecordAudit),
    /// Applies a command unless its id has a result.
    Once(Box<IdentifiedCommand>),
    /// No-op. Once it is applied, every earlier entry is applied too (read barrier).
    Barrier,
    /// Raises the cluster's feature level, if every control-plane member supports it.
    RaiseFeatureLevel(RaiseFeatureLevel),
    /// Makes each replica compute the digest of its state at this index.
    Checkpoint,
    /// Adds an operator, or replaces one. A repetition is harmless.
    PutOperator(PutOperator),
    /// Removes an operator. A repetition is harmless.
    RemoveOperator(RemoveOperator),
    /// The consent of a control-plane node to a new admin. A repetition is harmless.
    ConsentToReset(ConsentToReset),
    /// Makes other files the current configuration.
    ApplyConfig(Box<ApplyConfig>),
    /// Ends the trial of the current configuration: it stays.
    ConfirmConfig(ConfirmConfig),
    /// Ends a trial whose time is over: the configuration before it comes back.
    EndTrial(EndTrial),
    /// Starts a rollout.
    StartRollout(Box<StartRollout>),
    /// An operator's action on a rollout.
    ControlRollout(ControlRollout),
    /// A step of the leader in a rollout.
    StepRollout(StepRollout),
    /// A change of the disruption slot for an operator's call or an updater.
    ChangeSlot(SlotChange),
    /// Adds a release to the catalogue. A repetition is harmless.
    AddRelease(Box<AddRelease>),
    /// Removes a release from the catalogue. A repetition is harmless.
    RemoveRelease(RemoveRelease),
    /// Sets the parameters of Kubernetes; the first ones win. A repetition is harmless.
    EnableKubernetes(Box<EnableKubernetes>),
    /// Adds an observation to the events. A repetition is harmless.
    RecordEvent(RecordEvent),
    /// Records that a removed node can no longer use the keys that it knew. A repetition is harmless.
    DeclareDestroyed(DeclareDestroyed),
    /// Continues the cluster without the nodes that it has lost. A repetition is harmless.
    Recover(RecoverCluster),
    /// Records how far each node's log has reached. Feature level 7.
    RecordProgress(super::RecordProgress),
    /// Adds an archive of images to those that every node keeps. A repetition is harmless.
    AddImageArchive(AddImageArchive),
    /// Removes an archive of images. A repetition is harmless.
    RemoveImageArchive(RemoveImageArchive),
    /// One step of a restore of etcd. A repetition is harmless.
    RestoreEtcd(EtcdRestoreStep),
    /// Demotes or promotes members.
    ChangeRoles(ChangeRoles),
    /// Names a standby for the control plane, or withdraws it. A repetition is harmless.
    SetStandby(SetStandby),
    /// Records what a change of role would do to the settings in a `node.yaml`. A repetition is harmless.
    RecordNodeFile(RecordNodeFile),
    /// Sets or ends the release keys that `musterctl init` has chosen.
    SetFirstReleaseKeys(SetFirstReleaseKeys),
    /// Records the progress of a change from the object in Kubernetes.
    RecordObjectChange(Box<RecordObjectChange>),
    /// Ends an unclaimed cluster, whose machines then join another one. A repetition is harmless.
    GiveWay(Box<GiveWay>),
    /// Records the members of a cluster that has given way. A repetition is harmless.
    AbsorbCluster(Box<AbsorbCluster>),
    /// Sets or ends the key that backups are sealed for. A repetition is harmless.
    SetBackupKey(SetBackupKey),
    /// Takes the keys, the operators and the configuration of a backup. A repetition is harmless.
    BeginRebuild(Box<BeginRebuild>),
    /// Ends a rebuild whose etcd is restored. A repetition is harmless.
    FinishRebuild(FinishRebuild),
    /// Records the boot of a member, fences it, or lifts its fence.
    Fencing(FencingChange),
    /// Deletes a revoked token.
    #[cfg(feature = "next")]
    DeleteToken(RevokeToken),
}

/// A command that takes effect once, however often it is proposed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentifiedCommand {
    pub id: RequestId,
    /// Log index of the proposer's state before its first attempt. If a later result is evicted, it may be this one's.
    pub known_index: LogIndex,
    pub command: Command,
    /// The part of the operator's reply that the proposer knows, encoded; `None` to keep no reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<Vec<u8>>,
}

impl Command {
    /// Returns the command without its id.
    pub fn inner(&self) -> &Self {
        if let Self::Once(once) = self { &once.command } else { self }
    }

    /// Returns false if it has an id, or if a repetition can undo nothing. Those of every member would displace
    /// the results of the others.
    pub const fn needs_id(&self) -> bool {
        !matches!(
            self,
            Self::Once(_)
                | Self::Barrier
                | Self::RecordProgress(_)
                | Self::Checkpoint
                | Self::Admit(_)
                | Self::ListApplicant(_)
                | Self::Report(_)
                | Self::RecordEvent(_)
        )
    }

    /// Returns true if a node may propose it again after a lost reply, as always with an id.
    /// Without one, a resume or a retry can lead straight to the pause for an old API server, and a second one
    /// would end that pause unseen.
    pub const fn is_repeatable(&self) -> bool {
        !matches!(
            self,
            Self::ControlRollout(ControlRollout {
                action: RolloutAction::Resume | RolloutAction::Retry,
                ..
            })
        )
    }
}

/// The author of a command, as named in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditActor {
    /// An operator; key and role are checked again when the command is applied.
    Operator(OperatorKey),
    /// An operator with the address that it called from; checked in the same way.
    RemoteOperator(OperatorOrigin),
    /// A member.
    Node(NodeId),
    /// The leader's own controllers.
    Cluster,
    /// The leader, on behalf of the object in Kubernetes. The setting that allows that has feature level 6.
    Object,
}

/// The key of an operator, and the address of the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorOrigin {
    pub key: OperatorKey,
    /// That of the worker, if one has relayed the call.
    pub address: IpAddr,
}

impl AuditActor {
    /// The operator's key; `None` for other actors.
    pub const fn operator(&self) -> Option<&OperatorKey> {
        match self {
            Self::Operator(key) | Self::RemoteOperator(OperatorOrigin { key, .. }) => Some(key),
            Self::Node(_) | Self::Cluster | Self::Object => None,
        }
    }

    /// The origin of an operator's call, if it is known.
    pub const fn origin(&self) -> Option<OperatorOrigin> {
        match self {
            Self::RemoteOperator(origin) => Some(*origin),
            Self::Operator(_) | Self::Node(_) | Self::Cluster | Self::Object => None,
        }
    }
}

/// The founders' agreement and their common configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundCluster {
    pub cluster_id: ClusterId,
    pub cluster_name: String,
    /// The encoded `muster.hello.v1.BirthCertificate`.
    pub certificate: Vec<u8>,
    /// The certificate's founders, in its order.
    pub founders: Vec<FoundingMember>,
    pub operators: Vec<Operator>,
    pub token: TokenId,
    pub verifier: TokenVerifier,
    /// SHA-256 of the configuration document: version 1.
    pub config_digest: [u8; 32],
    /// The lost cluster whose backup this one waits for. It is a birth field, so every founder reads it at any feature level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild_of: Option<ClusterId>,
}

/// A founder, as the birth certificate names it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingMember {
    pub public_key: PublicKey,
    pub name: NodeName,
    /// At least one, preferred first.
    pub addresses: Vec<SocketAddr>,
}

/// A person or a machine that may use the operator API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    pub public_key: OperatorKey,
    pub name: String,
    pub role: OperatorRole,
    /// The only nodes that it may make calls about. Empty for all; only then it may change the cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes: BTreeSet<NodeSelector>,
    /// Lifetime from `changed_at` on; `None` for one that does not expire.
    #[serde(rename = "ttl_ms", default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<DurationMillis>,
    /// Time and log index of the last change; 0 for an operator of the founding.
    #[serde(rename = "changed_ms", default, skip_serializing_if = "is_default")]
    pub changed_at: UnixMillis,
    #[serde(default, skip_serializing_if = "is_default")]
    pub changed_index: LogIndex,
}

/// An admin's approval of a node that waits with the founding token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveApplicant {
    pub node: NodeId,
    pub by: AuditActor,
}

/// The new access of an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutOperator {
    pub public_key: OperatorKey,
    pub name: String,
    pub role: OperatorRole,
    /// As in [`Operator`].
    pub nodes: BTreeSet<NodeSelector>,
    /// Counted from the stamp of the command; `None` for access that does not end.
    #[serde(rename = "ttl_ms")]
    pub ttl: Option<DurationMillis>,
    /// `changed_index` of the operator that is replaced; `None` for a new one. So two admins cannot undo
    /// each other's changes unknowingly.
    pub replaces: Option<LogIndex>,
    pub by: AuditActor,
}

/// The consent of a node to a new admin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetConsent {
    pub public_key: OperatorKey,
    /// The name of the new admin.
    pub name: String,
    /// The time by the node's clock.
    #[serde(rename = "given_ms")]
    pub given_at: UnixMillis,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsentToReset {
    pub node: NodeId,
    pub consent: ResetConsent,
    /// Signature of the node over [`ResetConsent::signed_bytes`], 64 bytes.
    pub signature: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveOperator {
    pub public_key: OperatorKey,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstallAuthorities {
    pub authorities: ClusterAuthorities,
    /// The leader that created the authorities.
    pub by: NodeId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitMember {
    pub public_key: PublicKey,
    pub name: NodeName,
    pub role: Role,
    /// At least one, preferred first.
    pub addresses: Vec<SocketAddr>,
    pub version: VersionText,
    /// The highest feature level that the node supports.
    pub feature_level: FeatureLevel,
    /// The token that the node proved.
    pub token: TokenId,
    /// The control-plane member that checked the proof.
    pub verified_by: NodeId,
}

/// A removal, which also stops the node's etcd. It is the last step of a
/// [`RemovalPlan`](crate::RemovalPlan).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveMember {
    /// Resolved by the caller (`ClusterState::find`), so that a retry cannot hit a newer node of
    /// the same name.
    pub node: NodeId,
    pub by: AuditActor,
    /// Remove the node even if etcd may lose its quorum.
    pub force: bool,
    /// Log index of the state in which the earlier steps were decided. Below level 5 only the leader
    /// reads it, before the append, so it needs no feature level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decided_index: Option<LogIndex>,
    /// The node is to erase the cluster's keys (`ClusterState::may_erase_keys`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub erases_keys: bool,
}

impl RemoveMember {
    /// Returns a removal without force.
    pub const fn new(node: NodeId, by: AuditActor) -> Self {
        Self { node, by, force: false, decided_index: None, erases_keys: false }
    }
}

/// An admin's word that the machine of a removed node is destroyed, or that node's word that it has erased its keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclareDestroyed {
    pub node: NodeId,
    pub by: AuditActor,
}

/// The command of a [`RecoveryPlan`](crate::RecoveryPlan).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverCluster {
    /// The cluster's timeline afterwards.
    pub timeline: Timeline,
    /// The control-plane nodes that remain.
    pub survivors: BTreeSet<NodeId>,
    /// All other control-plane nodes. They are removed.
    pub lost: BTreeSet<NodeId>,
    /// The survivor whose etcd continues as the only member; `None` if etcd has a majority.
    pub etcd_source: Option<NodeId>,
    pub by: AuditActor,
}

/// A member's report about itself. Proposed only if `ClusterState::would_change` is true.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    pub node: NodeId,
    /// At least one, preferred first.
    pub addresses: Vec<SocketAddr>,
    pub version: VersionText,
    /// The highest feature level that the member supports; `None` on a worker.
    #[serde(default)]
    pub feature_level: Option<FeatureLevel>,
    /// The configuration version that the member runs.
    #[serde(default)]
    pub config_version: ConfigVersion,
    /// `None` on a worker.
    #[serde(default)]
    pub etcd: Option<EtcdReport>,
    /// The last checkpoint of the member's replica; `None` on a worker.
    #[serde(default)]
    pub checkpoint: Option<StateCheckpoint>,
    /// Releases of which the member has every byte.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub releases: BTreeSet<Digest>,
}

/// The digest of a state at a log index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateCheckpoint {
    pub index: LogIndex,
    /// The first eight bytes of a SHA-256.
    pub digest: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateToken {
    pub token: TokenId,
    pub verifier: TokenVerifier,
    pub grant: TokenGrant,
    pub by: AuditActor,
}

/// The permissions of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenGrant {
    pub roles: BTreeSet<Role>,
    /// Counted from the stamp of the command; `None` for a token that does not expire.
    #[serde(rename = "ttl_ms")]
    pub ttl: Option<DurationMillis>,
    /// `None` for any number.
    pub uses_allowed: Option<u32>,
    /// The only node name that may use the token; `None` for any.
    pub node_name: Option<NodeName>,
    pub description: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeToken {
    pub token: TokenId,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordAudit {
    /// The member that observed the event.
    pub by: NodeId,
    /// The operator that acted; `None` for a rejected peer.
    #[serde(default)]
    pub operator: Option<OperatorKey>,
    pub action: String,
    pub subject: String,
    pub outcome: String,
    /// The address that the operator called from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// True for a call of the operator that was denied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_denial: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseFeatureLevel {
    pub level: FeatureLevel,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyConfig {
    /// Text of each file by its name, checked by the proposer.
    pub files: BTreeMap<String, String>,
    /// Refuse if another version is current; `None` for any.
    pub base: Option<ConfigVersion>,
    /// `None` for a version that needs no confirmation.
    #[serde(rename = "trial_ms")]
    pub trial: Option<DurationMillis>,
    /// One line that the operator gives as the reason; may be empty.
    pub message: String,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmConfig {
    pub version: ConfigVersion,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndTrial {
    /// The version on trial.
    pub version: ConfigVersion,
}

/// A release of the catalogue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Digest of its manifest: identifies it.
    pub digest: Digest,
    pub version: Version,
    pub architecture: Architecture,
    /// The highest feature level that its `musterd` supports.
    pub feature_level: FeatureLevel,
    /// The oldest version that may be upgraded to it.
    pub upgrade_from: Version,
    /// Later versions that may not be upgraded to it.
    pub blocked: Vec<Version>,
    /// Version of its programs of Kubernetes; `None` if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Version>,
    /// Bytes of its programs.
    pub size: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddRelease {
    pub release: Release,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveRelease {
    /// Resolved by the caller, so that a retry cannot hit a newer release of the same version.
    pub digest: Digest,
    pub by: AuditActor,
}

/// Only the first one with keys has an effect. One without keys ends them for good.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetFirstReleaseKeys {
    pub keys: Vec<muster_release::MinisignKey>,
    pub by: AuditActor,
}

/// An archive of images that every node keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageArchive {
    /// Digest of its manifest: identifies it.
    pub digest: Digest,
    /// Size in bytes.
    pub size: u64,
    /// Names of its images.
    pub images: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddImageArchive {
    pub archive: ImageArchive,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveImageArchive {
    pub digest: Digest,
    pub by: AuditActor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnableKubernetes {
    pub parameters: KubernetesParameters,
    /// The control-plane node whose file has them.
    pub by: NodeId,
}

/// Parameters that the data of Kubernetes depend on. They never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesParameters {
    pub network: ClusterNetwork,
    pub encryption_key: EncryptionKey,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordEvent {
    /// The member that it is about.
    pub node: NodeId,
    pub event: ObservedEvent,
    /// A random number. A repetition with the same one changes nothing.
    pub nonce: u64,
}
