//! A map by node id for lists of all members. A node has several such lists, each with up to 10,000
//! entries, and replaces them as a whole. So they share their memory.

use std::iter::Zip;
use std::ops::Index;
use std::sync::Arc;
use std::{fmt, slice};

use crate::NodeId;

/// A map by node id, in the order of the ids. A clone shares everything until one of the two changes.
/// A map from [`NodeMap::map`] shares the ids. Adding or removing one entry takes linear time.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeMap<V> {
    /// Sorted and distinct.
    ids: Arc<Vec<NodeId>>,
    /// One for each id.
    values: Arc<Vec<V>>,
}

impl<V> NodeMap<V> {
    pub fn new() -> Self {
        Self { ids: Arc::default(), values: Arc::default() }
    }

    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub fn contains_key(&self, id: &NodeId) -> bool {
        self.ids.binary_search(id).is_ok()
    }

    pub fn get(&self, id: &NodeId) -> Option<&V> {
        self.values.get(self.ids.binary_search(id).ok()?)
    }

    pub fn keys(&self) -> slice::Iter<'_, NodeId> {
        self.ids.iter()
    }

    pub fn values(&self) -> slice::Iter<'_, V> {
        self.values.iter()
    }

    pub fn iter(&self) -> Zip<slice::Iter<'_, NodeId>, slice::Iter<'_, V>> {
        self.keys().zip(self.values())
    }

    /// Returns a map with the same ids and other values.
    pub fn map<W>(&self, mut convert: impl FnMut(&NodeId, &V) -> W) -> NodeMap<W> {
        let values = self.iter().map(|(id, value)| convert(id, value)).collect();
        NodeMap { ids: Arc::clone(&self.ids), values: Arc::new(values) }
    }
}

impl<V: PartialEq> NodeMap<V> {
    /// Shares the ids of `other` if they are equal, and likewise its values. Changes no entry.
    pub fn share_with(&mut self, other: &Self) {
        if self.ids == other.ids {
            self.ids = Arc::clone(&other.ids);
        }
        if self.values == other.values {
            self.values = Arc::clone(&other.values);
        }
    }
}

impl<V: Clone> NodeMap<V> {
    pub fn get_mut(&mut self, id: &NodeId) -> Option<&mut V> {
        let at = self.ids.binary_search(id).ok()?;
        Arc::make_mut(&mut self.values).get_mut(at)
    }

    /// Adds an entry, or replaces its value.
    pub fn insert(&mut self, id: NodeId, value: V) {
        let values = Arc::make_mut(&mut self.values);
        match self.ids.binary_search(&id) {
            Ok(at) => values[at] = value,
            Err(at) => {
                values.insert(at, value);
                Arc::make_mut(&mut self.ids).insert(at, id);
            }
        }
    }

    pub fn remove(&mut self, id: &NodeId) -> Option<V> {
        let at = self.ids.binary_search(id).ok()?;
        Arc::make_mut(&mut self.ids).remove(at);
        Some(Arc::make_mut(&mut self.values).remove(at))
    }
}

impl<V> Default for NodeMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: fmt::Debug> fmt::Debug for NodeMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

/// Keeps the last of several entries with one id.
impl<V> FromIterator<(NodeId, V)> for NodeMap<V> {
    fn from_iter<I: IntoIterator<Item = (NodeId, V)>>(entries: I) -> Self {
        let mut entries: Vec<_> = entries.into_iter().collect();
        entries.reverse();
        entries.sort_by_key(|(id, _)| *id);
        entries.dedup_by_key(|(id, _)| *id);
        let (ids, values): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        Self { ids: Arc::new(ids), values: Arc::new(values) }
    }
}

impl<V, const N: usize> From<[(NodeId, V); N]> for NodeMap<V> {
    fn from(entries: [(NodeId, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<'a, V> IntoIterator for &'a NodeMap<V> {
    type Item = (&'a NodeId, &'a V);
    type IntoIter = Zip<slice::Iter<'a, NodeId>, slice::Iter<'a, V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<V> Index<&NodeId> for NodeMap<V> {
    type Output = V;

    fn index(&self, id: &NodeId) -> &V {
        self.get(id).expect("the map has this node")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    #[test]
    fn it_has_the_entries_of_a_tree_after_the_same_changes_and_a_clone_keeps_its_own() {
        let entries = [(id(5), 'a'), (id(1), 'b'), (id(5), 'c'), (id(3), 'd')];
        let (mut map, mut tree) = (NodeMap::from(entries), BTreeMap::from(entries));
        let (clone, original) = (map.clone(), tree.clone());
        for (number, value) in [(0, 'e'), (3, 'f'), (4, 'g'), (9, 'h')] {
            map.insert(id(number), value);
            tree.insert(id(number), value);
        }
        for number in [1, 2] {
            assert_eq!(map.remove(&id(number)), tree.remove(&id(number)));
        }
        *map.get_mut(&id(5)).unwrap() = 'i';
        tree.insert(id(5), 'i');
        assert!(map.iter().eq(&tree), "{map:?}");
        assert!((0..10).all(|number| map.get(&id(number)) == tree.get(&id(number))));
        assert!(clone.iter().eq(&original), "{clone:?}");
    }

    #[test]
    fn maps_of_the_same_nodes_share_their_ids() {
        let first = NodeMap::from([(id(1), 'a'), (id(2), 'b')]);
        assert!(Arc::ptr_eq(&first.ids, &first.map(|_, value| value.is_ascii()).ids));
        let mut second = NodeMap::from([(id(1), 'a'), (id(2), 'c')]);
        second.share_with(&first);
        assert!(Arc::ptr_eq(&first.ids, &second.ids));
        assert_eq!(second[&id(2)], 'c');
        second.insert(id(2), 'b');
        second.share_with(&first);
        assert!(Arc::ptr_eq(&first.values, &second.values));
    }
}
