//! The registry: members, and removed nodes that may never return.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;

use muster_types::{
    ConfigVersion, FeatureLevel, LogIndex, NodeId, NodeName, PublicKey, Role, UnixMillis,
    VersionText,
};
use serde::{Deserialize, Serialize};

use super::etcd::report::EtcdReport;
use super::{ApplyContext, ClusterState, CommandRefusal, RefusalKind, limits};
use muster_pki::token::TokenId;
use muster_release::Digest;

/// A node admitted to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub public_key: PublicKey,
    pub name: NodeName,
    pub role: Role,
    /// At least one, preferred first.
    pub addresses: Vec<SocketAddr>,
    /// The Muster version of its last report; empty until a founder has reported.
    #[serde(default)]
    pub version: VersionText,
    /// The highest feature level that it supports; `None` on a worker, and until a founder has reported.
    #[serde(default)]
    pub feature_level: Option<FeatureLevel>,
    /// The configuration version that it runs.
    #[serde(default)]
    pub config_version: ConfigVersion,
    /// The token that the node proved.
    pub token: TokenId,
    /// The member that checked the proof; `None` for a founder.
    #[serde(default)]
    pub verified_by: Option<NodeId>,
    /// Log index of its admission.
    pub admitted_index: LogIndex,
    #[serde(rename = "admitted_ms")]
    pub admitted_at: UnixMillis,
    /// Its last report about its etcd; `None` on a worker, and before the first report.
    #[serde(default)]
    pub etcd: Option<EtcdReport>,
    /// Releases of which it has every byte, by its last report.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub releases: BTreeSet<Digest>,
}

impl Member {
    pub fn is_control_plane(&self) -> bool {
        self.role == Role::ControlPlane
    }
}

/// A removed node. Its identity is refused permanently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    pub name: NodeName,
    /// Log index of its removal.
    pub removed_index: LogIndex,
    #[serde(rename = "removed_ms")]
    pub removed_at: UnixMillis,
    /// The node must delete its state, and then do this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset: Option<PowerAction>,
    /// The node must erase the cluster's keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub erases_keys: bool,
}

/// The last step of a node's reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PowerAction {
    Reboot,
    PowerOff,
}

/// Members and tombstones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRegistry")]
pub(super) struct Registry {
    members: BTreeMap<NodeId, Arc<Member>>,
    removed: BTreeMap<NodeId, Arc<Tombstone>>,
    /// The members by the hash of their name, which never changes. With the names themselves, a copy would
    /// allocate for each member.
    #[serde(skip)]
    names: Arc<BTreeSet<(u64, NodeId)>>,
}

/// The encoded fields of a [`Registry`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredRegistry {
    members: BTreeMap<NodeId, Arc<Member>>,
    removed: BTreeMap<NodeId, Arc<Tombstone>>,
}

impl From<StoredRegistry> for Registry {
    fn from(StoredRegistry { members, removed }: StoredRegistry) -> Self {
        let mut names = BTreeSet::new();
        for (id, member) in &members {
            names.insert((name_hash(&member.name), *id));
        }
        Self { members, removed, names: Arc::new(names) }
    }
}

fn name_hash(name: &NodeName) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name.as_str().as_bytes());
    hasher.finish()
}

impl Registry {
    pub(super) fn get(&self, id: &NodeId) -> Option<&Member> {
        self.members.get(id).map(Arc::as_ref)
    }

    pub(super) fn get_mut(&mut self, id: &NodeId) -> Option<&mut Member> {
        self.members.get_mut(id).map(Arc::make_mut)
    }

    pub(super) fn by_name(&self, name: &NodeName) -> Option<&Member> {
        let hash = name_hash(name);
        let candidates =
            self.names.range((hash, NodeId::default())..).take_while(|(other, _)| *other == hash);
        candidates.filter_map(|(_, id)| self.get(id)).find(|member| member.name == *name)
    }

    pub(super) fn tombstone(&self, id: &NodeId) -> Option<&Tombstone> {
        self.removed.get(id).map(Arc::as_ref)
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.members.len() < limits::MAX_MEMBERS
            && self.members.len() + self.removed.len() < limits::MAX_IDENTITIES
    }

    pub(super) fn insert(&mut self, member: Member) {
        Arc::make_mut(&mut self.names).insert((name_hash(&member.name), member.id));
        self.members.insert(member.id, Arc::new(member));
    }

    pub(super) fn remove(&mut self, id: &NodeId, at: ApplyContext, reset: Option<PowerAction>) {
        if let Some(member) = self.members.remove(id) {
            let name = member.name.clone();
            Arc::make_mut(&mut self.names).remove(&(name_hash(&name), *id));
            let tombstone = Tombstone {
                name,
                removed_index: at.index,
                removed_at: at.now,
                reset,
                erases_keys: false,
            };
            self.removed.insert(*id, Arc::new(tombstone));
        }
    }

    /// Orders a removed node to erase the cluster's keys.
    pub(super) fn order_erasure(&mut self, id: &NodeId) {
        if let Some(gone) = self.tombstone(id).cloned() {
            self.removed.insert(*id, Arc::new(Tombstone { erases_keys: true, ..gone }));
        }
    }
}

impl ClusterState {
    /// Every member, by node id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.members.values().map(Arc::as_ref)
    }

    /// The member with this id.
    pub fn member(&self, id: &NodeId) -> Option<&Member> {
        self.members.get(id)
    }

    /// The member with this name.
    pub fn member_by_name(&self, name: &NodeName) -> Option<&Member> {
        self.members.by_name(name)
    }

    /// The name of a member, or the short id of another node.
    pub fn name_or_id(&self, node: &NodeId) -> String {
        self.member(node).map_or_else(|| node.short(), |member| member.name.to_string())
    }

    /// Every removed node.
    pub fn removed(&self) -> impl ExactSizeIterator<Item = (&NodeId, &Tombstone)> {
        self.members.removed.iter().map(|(id, tombstone)| (id, tombstone.as_ref()))
    }

    /// The record of a removed identity.
    pub fn tombstone(&self, id: &NodeId) -> Option<&Tombstone> {
        self.members.tombstone(id)
    }

    /// Returns whether this identity was removed.
    pub fn is_removed(&self, id: &NodeId) -> bool {
        self.members.removed.contains_key(id)
    }

    /// Returns whether this node is a member of the control plane.
    pub fn is_control_plane(&self, node: &NodeId) -> bool {
        self.member(node).is_some_and(Member::is_control_plane)
    }

    /// The control-plane nodes: the desired voters of the Raft group. Reads all members.
    pub fn control_plane_ids(&self) -> BTreeSet<NodeId> {
        self.members().filter(|m| m.is_control_plane()).map(|m| m.id).collect()
    }

    /// Returns the member with this name or node id; otherwise a refusal that suggests the nearest
    /// name.
    pub fn find(&self, text: &str) -> Result<&Member, CommandRefusal> {
        let by_name = text.parse().ok().and_then(|name| self.members.by_name(&name));
        let by_id = || text.parse().ok().and_then(|id| self.members.get(&id));
        let by_short_id = || {
            let mut found = self.members().filter(|member| member.id.short() == text);
            found.next().filter(|_| found.next().is_none())
        };
        by_name.or_else(by_id).or_else(by_short_id).ok_or_else(|| self.unknown(text))
    }

    fn unknown(&self, text: &str) -> CommandRefusal {
        let shown: String = text.chars().take(64).collect();
        let nearest = self
            .members()
            .map(|m| (strsim::damerau_levenshtein(&shown, m.name.as_str()), &m.name))
            .min()
            .filter(|(distance, _)| *distance <= 3);
        let is_removed = self.members.removed.iter().any(|(_, gone)| gone.name.as_str() == text)
            || text.parse().is_ok_and(|id| self.is_removed(&id));
        let advice = match nearest {
            _ if is_removed => "it was removed".to_owned(),
            Some((_, name)) => format!("did you mean {name}?"),
            None => "see `musterctl members`".to_owned(),
        };
        CommandRefusal::new(
            RefusalKind::NotAMember,
            format!("no member has the name or node id {shown:?}; {advice}"),
        )
    }
}

/// Refuses addresses that cannot be dialled.
pub(super) fn check_addresses(addresses: &[SocketAddr]) -> Result<(), CommandRefusal> {
    let invalid = |why: String| Err(CommandRefusal::new(RefusalKind::Invalid, why));
    if addresses.is_empty() || addresses.len() > limits::MAX_ADDRESSES {
        return invalid(format!(
            "a node has 1 to {} addresses, not {}; check machine.network in its configuration",
            limits::MAX_ADDRESSES,
            addresses.len()
        ));
    }
    for address in addresses {
        if address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0 {
            return invalid(format!(
                "{address} is not an address that others can dial; check machine.network in the \
                 node's configuration"
            ));
        }
    }
    Ok(())
}

/// Refuses a version text that is too long or not plain ASCII.
pub(super) fn check_version(version: &VersionText) -> Result<(), CommandRefusal> {
    if version.is_valid() {
        return Ok(());
    }
    Err(CommandRefusal::new(
        RefusalKind::Invalid,
        format!("a version is at most {} printable ASCII characters", limits::MAX_VERSION),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(number: usize) -> NodeId {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        NodeId::from_bytes(bytes)
    }

    #[test]
    fn members_are_limited() {
        let replica = crate::fixtures::TestReplica::founded(1);
        let template = replica.state.members().next().unwrap();
        let mut registry = Registry::default();
        for number in 1..limits::MAX_MEMBERS {
            registry.insert(Member { id: numbered(number), ..template.clone() });
        }
        assert!(registry.has_capacity());
        registry.insert(Member { id: numbered(0), ..template.clone() });
        assert!(!registry.has_capacity());
    }

    #[test]
    fn names_are_found_after_a_removal_and_after_decoding() {
        let replica = crate::fixtures::TestReplica::founded(3);
        let [gone, kept] = [0, 1].map(|at| replica.state.members().nth(at).unwrap());
        let mut registry = replica.state.members.clone();
        let at = ApplyContext { index: LogIndex(9), now: UnixMillis::default() };
        registry.remove(&gone.id, at, None);
        let bytes = crate::codec::encode(&registry);
        let decoded: Registry = crate::codec::decode(&bytes, "registry").unwrap();
        assert_eq!(decoded, registry);
        assert_eq!(decoded.by_name(&gone.name), None);
        assert_eq!(decoded.by_name(&kept.name), Some(kept));
    }

    #[test]
    fn identities_are_limited() {
        let name: NodeName = "gone".parse().unwrap();
        let tombstone = Arc::new(Tombstone {
            name,
            removed_index: LogIndex(1),
            removed_at: UnixMillis::from_millis(1),
            reset: None,
            erases_keys: false,
        });
        let mut registry = Registry::default();
        for number in 1..limits::MAX_IDENTITIES {
            registry.removed.insert(numbered(number), Arc::clone(&tombstone));
        }
        assert!(registry.has_capacity());
        registry.removed.insert(numbered(0), tombstone);
        assert!(!registry.has_capacity());
    }
}
