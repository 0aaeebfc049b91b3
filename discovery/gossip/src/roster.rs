//! Members of the directory, each with a small number that stands for its node id within one
//! process.
//!
//! The index keeps a view of 10,000 members small and never leaves the process. An index is never
//! reused, so a timer about a removed member cannot hit another one.

use std::collections::BTreeSet;

use muster_types::{NodeId, NodeMap};

/// First 128 bits of a node id; stands for a third node in a datagram. Finding another key with the
/// same prefix is as hard as breaking a 128-bit cipher.
pub(crate) type ShortNodeId = [u8; 16];

/// Index of a member in this process.
pub(crate) type MemberIndex = u32;

/// The directory as gossip uses it. Cheap to share between the engines of a simulation.
#[derive(Debug, Clone, Default)]
pub struct GossipDirectory {
    /// Shares its ids with the directory.
    indices: NodeMap<MemberIndex>,
    /// Position in `indices` of each index that was ever given. `None` for a removed member.
    positions: Vec<Option<u32>>,
}

impl GossipDirectory {
    /// Returns a roster of exactly these members, which keep their indices from `self`.
    #[must_use]
    pub fn with_members(&self, members: &BTreeSet<NodeId>) -> Self {
        self.with_directory(&members.iter().map(|id| (*id, ())).collect::<NodeMap<()>>())
    }

    /// Like [`GossipDirectory::with_members`], without a copy of the ids.
    pub(crate) fn with_directory<T>(&self, members: &NodeMap<T>) -> Self {
        let mut given = self.positions.len();
        let indices = members.map(|id, _| {
            self.index(id).unwrap_or_else(|| {
                given += 1;
                MemberIndex::try_from(given - 1).unwrap_or(MemberIndex::MAX)
            })
        });
        let mut positions = vec![None; given];
        for (position, index) in (0..).zip(indices.values()) {
            positions[*index as usize] = Some(position);
        }
        Self { indices, positions }
    }

    /// Returns true when exactly these are the members.
    pub(crate) fn matches<T>(&self, members: &NodeMap<T>) -> bool {
        self.indices.keys().eq(members.keys())
    }

    /// Returns a value for each member.
    pub(crate) fn map<T>(&self, value: impl Fn(MemberIndex) -> T) -> NodeMap<T> {
        self.indices.map(|_, index| value(*index))
    }

    pub fn len(&self) -> usize {
        self.indices.len()
    }

    pub fn is_empty(&self) -> bool {
        self.indices.is_empty()
    }

    pub(crate) fn index(&self, id: &NodeId) -> Option<MemberIndex> {
        self.indices.get(id).copied()
    }

    /// Returns the member whose id begins so. If two ids ever share their first half, it is one of
    /// them. That is wrong about a member's health, never about trust.
    pub(crate) fn index_of_short(&self, short: &ShortNodeId) -> Option<MemberIndex> {
        let ids = self.indices.keys().as_slice();
        let found = ids.binary_search_by(|id| id.as_bytes()[..short.len()].cmp(short.as_slice()));
        self.indices.values().as_slice().get(found.ok()?).copied()
    }

    pub(crate) fn node(&self, index: MemberIndex) -> Option<NodeId> {
        let position = self.positions.get(index as usize).copied().flatten()?;
        self.indices.keys().as_slice().get(position as usize).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (MemberIndex, NodeId)> {
        self.indices.iter().map(|(id, index)| (*index, *id))
    }
}

pub(crate) fn short_id(id: &NodeId) -> ShortNodeId {
    let mut short = ShortNodeId::default();
    short.copy_from_slice(&id.as_bytes()[..16]);
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: impl IntoIterator<Item = u8>) -> BTreeSet<NodeId> {
        numbers.into_iter().map(|n| NodeId::from_bytes([n; 32])).collect()
    }

    #[test]
    fn a_index_is_kept_while_a_member_stays_and_never_given_to_another() {
        let first = GossipDirectory::default().with_members(&ids([1, 2, 3]));
        let two = NodeId::from_bytes([2; 32]);
        let index = first.index(&two).unwrap();
        let second = first.with_members(&ids([1, 3, 4]));
        assert_eq!(second.len(), 3);
        assert_eq!(second.index(&two), None);
        assert_eq!(second.node(index), None);
        let third = second.with_members(&ids([1, 2, 3, 4, 5]));
        assert_ne!(third.index(&two), Some(index));
        for (index, id) in third.iter() {
            assert_eq!(third.node(index), Some(id));
            assert_eq!(third.index_of_short(&short_id(&id)), Some(index));
        }
        for n in [1, 3] {
            let id = NodeId::from_bytes([n; 32]);
            assert_eq!(first.index(&id), third.index(&id));
        }
    }

    #[test]
    fn half_an_id_is_not_an_id() {
        let roster = GossipDirectory::default().with_members(&ids([1]));
        let mut twin = [1; 32];
        twin[31] = 2;
        assert_eq!(roster.index(&NodeId::from_bytes(twin)), None);
    }
}
