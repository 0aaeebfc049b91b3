//! Cache of the release that each member runs. A release changes only with a restart, which gossip announces.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_types::NodeId;

/// The last answer of each member, with gossip's run number from before the question.
#[derive(Debug, Default)]
pub(crate) struct RunningReleases(Mutex<BTreeMap<NodeId, (u32, String)>>);

impl RunningReleases {
    /// Returns the release of this run of a member; empty for a node without `muster-init`.
    pub(crate) fn get(&self, node: &NodeId, run: u32) -> Option<String> {
        self.lock().get(node).filter(|(known, _)| *known == run).map(|(_, release)| release.clone())
    }

    pub(crate) fn insert(&self, node: NodeId, run: u32, release: String) {
        self.lock().insert(node, (run, release));
    }

    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.lock().retain(|node, _| is_member(node));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (u32, String)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
