//! What this node has heard and found about restored disks. The APIs and `crate::history` share it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_messages::node::SignedProgress;
use muster_messages::operator::HistoryStatus;
use muster_pki::identity::IdentityKey;
use muster_types::Timeline;

/// The notes behind their lock.
#[derive(Debug, Default)]
pub struct SharedHistoryNotes(Mutex<HistoryNotes>);

impl SharedHistoryNotes {
    pub(crate) fn lock(&self) -> MutexGuard<'_, HistoryNotes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
pub(crate) struct HistoryNotes {
    /// On a worker: the newest record that it has got.
    pub(crate) witnessed: SignedProgress,
    /// On a control-plane node: the key that signs such records.
    pub(crate) identity: Option<Arc<IdentityKey>>,
    /// The highest timeline of a history that this one lacks, and that clients may have seen.
    pub(crate) lost: Option<Timeline>,
    /// The highest timeline that another node has named.
    pub(crate) heard: Timeline,
    /// Set while this node's disk counts as gone back: its timeline when it learned that.
    pub(crate) went_back: Option<Timeline>,
    /// `None` if there is nothing to report.
    pub(crate) status: Option<HistoryStatus>,
}
