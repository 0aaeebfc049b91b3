//! Removed control-plane nodes, and the keys that they still know. Such a node can issue itself any certificate, so
//! only a rotation revokes it, or the end of its machine.
//!
//! A node that has erased its keys is no holder either. A removed one confirms that by [`DeclareDestroyed`], and a
//! demoted one by its first report as a worker.

use std::collections::BTreeSet;

use muster_messages::OperatorMethod;
use muster_pki::authority::AuthorityKind::{Etcd, FrontProxy, Kubernetes, Machine};
use muster_types::NodeId;
use serde::{Deserialize, Serialize};

use super::command::{DeclareDestroyed, RemoveMember};
use super::feature_level::{KEY_ERASURE, REVOCATION};
use super::rotation::RotatedKey::{self, Authority, ServiceAccount};
use super::{
    AuditAction, AuditActor, ClusterState, CommandOutcome, CommandRefusal, QuorumEvidence,
    RefusalKind,
};

/// The keys that give access to every cluster.
const CLUSTER_KEYS: [RotatedKey; 2] = [Authority(Machine), Authority(Etcd)];

/// Those that give access once Kubernetes is enabled. They exist before that. The key for Secrets gives none.
const KUBERNETES_KEYS: [RotatedKey; 3] =
    [Authority(Kubernetes), Authority(FrontProxy), ServiceAccount];

/// A removed or demoted control-plane node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyHolder {
    node: NodeId,
    /// The keys that have not been replaced since its removal.
    keys: BTreeSet<RotatedKey>,
    /// A rotation has begun since its removal. It knows the new keys of one that began before.
    precedes_rotation: bool,
}

impl DeclareDestroyed {
    pub(super) fn audit_action(&self) -> AuditAction {
        if self.by == AuditActor::Node(self.node) {
            AuditAction::EraseKeys
        } else {
            AuditAction::DeclareDestroyed
        }
    }
}

impl ClusterState {
    /// Returns true if the others surely have all of a node's data, so that its removal may erase them with the keys.
    ///
    /// A node that answers the leader has the leader's history. A silent one may have a newer one, and one that is
    /// removed by force may have the last data of etcd. Of two replicas that differ, either may be the right one.
    pub fn may_erase_keys(&self, evidence: &QuorumEvidence, remove: &RemoveMember) -> bool {
        let node = &remove.node;
        self.feature_level() >= KEY_ERASURE
            && self.is_control_plane(node)
            && evidence.answers(node)
            && !remove.force
            && !self.disagreeing().contains(node)
    }

    /// Returns true if the removal of this node has ordered it to erase its keys.
    pub fn must_erase_keys(&self, node: &NodeId) -> bool {
        self.tombstone(node).is_some_and(|gone| gone.erases_keys)
    }

    /// The removed nodes that know keys in use, each with these keys.
    pub fn key_holders(&self) -> impl Iterator<Item = (NodeId, BTreeSet<RotatedKey>)> {
        self.key_holders.iter().filter_map(|holder| {
            let mut keys = holder.keys.clone();
            keys.retain(|key| self.kubernetes.is_some() || CLUSTER_KEYS.contains(key));
            (!keys.is_empty()).then_some((holder.node, keys))
        })
    }

    /// Returns true if the removed node knows a key, in use or not.
    pub fn is_key_holder(&self, node: &NodeId) -> bool {
        self.key_holders.iter().any(|holder| holder.node == *node)
    }

    /// Returns the removed node with this name, id or short id. Of several, it returns the one that knows keys.
    pub fn find_removed(&self, text: &str) -> Result<NodeId, CommandRefusal> {
        let id = text.parse().ok();
        let (holders, others): (Vec<_>, Vec<_>) = self
            .removed()
            .filter(|(node, gone)| {
                gone.name.as_str() == text || id == Some(**node) || node.short() == text
            })
            .partition(|(node, _)| self.is_key_holder(node));
        if holders.len() > 1 {
            let ids: Vec<_> = holders.iter().map(|(node, _)| node.short()).collect();
            let message =
                format!("several removed nodes had this name; name one of {}", ids.join(", "));
            return Err(CommandRefusal::new(RefusalKind::Conflict, message));
        }
        let last = others.iter().max_by_key(|(_, gone)| gone.removed_index);
        holders.first().or(last).map(|(node, _)| **node).ok_or_else(|| {
            let message = self.find(text).map_or_else(
                |_| "no removed node has this name or id; see `musterctl health`".to_owned(),
                |member| {
                    let name = &member.name;
                    format!("{name} is a member; run `musterctl node remove {name} --destroyed`")
                },
            );
            CommandRefusal::new(RefusalKind::NotAMember, message)
        })
    }

    pub(super) fn declare_destroyed(
        &mut self,
        declare: &DeclareDestroyed,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&declare.by, OperatorMethod::DeclareDestroyed)?;
        if !self.is_key_holder(&declare.node) {
            return Ok(CommandOutcome::Unchanged);
        }
        self.remove_key_holder(&declare.node);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn remove_key_holder(&mut self, node: &NodeId) {
        self.key_holders.retain(|holder| holder.node != *node);
    }

    /// Records the keys of a member that is about to be removed or demoted.
    pub(super) fn add_key_holder(&mut self, node: &NodeId) {
        if self.feature_level() >= REVOCATION && self.is_control_plane(node) {
            let keys = CLUSTER_KEYS.into_iter().chain(KUBERNETES_KEYS).collect();
            self.key_holders.push(KeyHolder { node: *node, keys, precedes_rotation: false });
        }
    }

    /// Records that a rotation has made keys which no present holder knows.
    pub(super) fn mark_key_holders(&mut self) {
        self.key_holders.iter_mut().for_each(|holder| holder.precedes_rotation = true);
    }

    /// Records the end of a rotation of these keys.
    pub(super) fn release_key_holders(&mut self, rotated: &BTreeSet<RotatedKey>) {
        self.key_holders.retain_mut(|holder| {
            holder.keys.retain(|key| !holder.precedes_rotation || !rotated.contains(key));
            !holder.keys.is_empty()
        });
    }
}
