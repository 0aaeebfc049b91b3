//! Recent changes of the members, from which the deltas of views are made. The cost of a delta depends on its
//! changes, not on the number of members.

use std::collections::{BTreeMap, VecDeque};

use muster_messages::hello::Peer;
use muster_messages::node::ClusterView;
use muster_types::LogIndex;

/// Number of changes that are kept. A watcher that has missed more gets the whole view.
const MAX_CHANGES: usize = 4096;

/// The changes that have led to the newest view.
#[derive(Debug, Clone, Default)]
pub(super) struct ViewHistory {
    /// The newest view without its present and former members.
    header: ClusterView,
    /// The oldest first.
    changes: VecDeque<MemberChange>,
    /// Index of the newest change that is no longer kept.
    forgotten: LogIndex,
}

#[derive(Debug, Clone)]
struct MemberChange {
    /// Index of the first view that shows it.
    index: LogIndex,
    public_key: Vec<u8>,
    /// `None` if it has left.
    member: Option<Peer>,
}

impl ViewHistory {
    /// Records the step from the newest view to the next. `index` must grow with each call.
    pub(super) fn record(&mut self, index: LogIndex, before: &ClusterView, after: &ClusterView) {
        let change = |key: &[u8], member| MemberChange { index, public_key: key.to_vec(), member };
        let mut former: BTreeMap<_, _> =
            before.members.iter().map(|peer| (&peer.public_key, peer)).collect();
        let changed =
            after.members.iter().filter(|peer| former.remove(&peer.public_key) != Some(peer));
        self.changes.extend(changed.map(|peer| change(&peer.public_key, Some(peer.clone()))));
        self.changes.extend(former.into_keys().map(|key| change(key, None)));
        let excess = self.changes.len().saturating_sub(MAX_CHANGES);
        if let Some(last) = self.changes.drain(..excess).next_back() {
            self.forgotten = last.index;
        }
        self.header = ClusterView { members: Vec::new(), removed: Vec::new(), ..after.clone() };
    }

    /// Returns the newest view as a delta to the one at `index`. `None` if that one is too old.
    pub(super) fn delta_after(&self, index: LogIndex) -> Option<ClusterView> {
        if index < self.forgotten {
            return None;
        }
        let mut newest = BTreeMap::new();
        for change in self.changes.iter().rev().take_while(|change| change.index > index) {
            newest.entry(&change.public_key).or_insert(&change.member);
        }
        let mut delta = ClusterView { is_delta: true, ..self.header.clone() };
        for (key, member) in newest {
            match member {
                Some(member) => delta.members.push(member.clone()),
                None => delta.departed.push(key.clone()),
            }
        }
        Some(delta)
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::hello::NodeRole;
    use muster_transport::endpoint::MemberDirectory;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;
    use crate::machine::convert::{decode_view, directory};

    /// A view of these members, each with a port.
    fn view(members: impl IntoIterator<Item = (usize, u16)>) -> ClusterView {
        let peer = |(number, port)| Peer {
            public_key: format!("{number:032}").into_bytes(),
            name: format!("w{number}"),
            role: NodeRole::Worker.into(),
            addresses: vec![format!("192.0.2.1:{port}")],
        };
        let members: Vec<_> = members.into_iter().map(peer).collect();
        ClusterView { config_version: members.len() as u64, members, ..ClusterView::default() }
    }

    /// The history of these views, at the indices from 1.
    fn history(views: &[ClusterView]) -> ViewHistory {
        let (mut history, mut before) = (ViewHistory::default(), &ClusterView::default());
        for (index, view) in (1..).zip(views) {
            history.record(LogIndex(index), before, view);
            before = view;
        }
        history
    }

    proptest! {
        #[test]
        fn a_delta_leads_from_any_earlier_view_to_the_newest(
            lists in vec(btree_map(0..6_usize, 1..3_u16, 0..6), 1..6),
        ) {
            let views: Vec<_> = lists.into_iter().map(view).collect();
            let receive = |view: &ClusterView, previous: Option<&MemberDirectory>| {
                decode_view(&mut &view.encode_to_vec()[..], &MemberDirectory::new()).unwrap().complete(previous)
            };
            let (history, whole) = (history(&views), receive(views.last().unwrap(), None).unwrap());
            for (index, earlier) in (1..).zip(&views) {
                let delta = history.delta_after(LogIndex(index)).unwrap();
                prop_assert_eq!(&receive(&delta, Some(&directory(&earlier.members))).unwrap(), &whole);
                prop_assert_eq!(receive(&delta, None), None);
            }
        }
    }

    #[test]
    fn there_is_no_delta_once_one_of_its_changes_is_forgotten() {
        let views = [1, 3, MAX_CHANGES + 2].map(|count| view((0..count).map(|number| (number, 1))));
        let history = history(&views);
        let sizes =
            [1, 2, 3].map(|index| Some(history.delta_after(LogIndex(index))?.members.len()));
        assert_eq!(sizes, [None, Some(MAX_CHANGES - 1), Some(0)]);
    }
}
