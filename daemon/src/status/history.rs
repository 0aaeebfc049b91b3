//! What this node has heard and found about restored disks. The APIs and `crate::history` share it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_messages::node::SignedProgress;
use muster_messages::operator::HistoryStatus;
use muster_pki::identity::IdentityKey;
use muster_state::ClusterState;
use muster_state::feature_level::ONE_HISTORY;
use muster_types::{NodeId, Timeline};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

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
    /// The latest epoch of which a control-plane node has told this one, itself or through a worker.
    pub(crate) latest: Epoch,
    /// The control-plane nodes that have answered the last comparison.
    pub(crate) compared: BTreeSet<NodeId>,
    /// Cancelled once an operator has chosen another history, and the order to give up this one is on the disk.
    pub(crate) given_up: CancellationToken,
}

impl HistoryNotes {
    /// Notes an epoch. Returns true if it is later than any before.
    pub(crate) fn note_epoch(&mut self, epoch: &Epoch) -> bool {
        let order = |it: &Epoch| (it.timeline, it.restored_revision);
        let is_later = order(epoch) > order(&self.latest);
        if is_later {
            self.latest = epoch.clone();
        }
        is_later
    }
}

/// The life of a cluster between two restores or recoveries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Epoch {
    pub(crate) timeline: Timeline,
    /// The timeline of an operator's last recovery.
    pub(crate) chosen: Timeline,
    pub(crate) restored_revision: i64,
    /// The control plane at some time in it.
    pub(crate) control_plane: BTreeSet<NodeId>,
}

impl Epoch {
    /// Below feature level 7 it is always the first: a node of 0.2.0 tells no epoch, and a node must not wait for that.
    pub(crate) fn of(state: &ClusterState) -> Self {
        if state.feature_level() < ONE_HISTORY {
            return Self::default();
        }
        Self {
            timeline: state.timeline(),
            chosen: state.chosen_timeline(),
            restored_revision: state.restored_revision(),
            control_plane: state.control_plane_ids(),
        }
    }

    /// Returns true if an operator has recovered the cluster after that timeline.
    pub(crate) fn supersedes(&self, timeline: Timeline) -> bool {
        self.chosen > timeline
    }

    /// Returns true if it has a restore of etcd that `state` lacks.
    pub(crate) fn has_restore_after(&self, state: &ClusterState) -> bool {
        self.timeline >= state.timeline() && self.restored_revision > state.restored_revision()
    }
}
