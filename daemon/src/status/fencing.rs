//! This node's part in fencing: as a machine that resets itself, and as a witness of others. Does not act.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_state::fencing::witness::Witness;
use tokio::sync::watch;

#[derive(Debug, Clone, Default)]
pub(crate) struct OwnFencing {
    /// The reason why kubelet must not start. Reads well after "waits for …".
    pub(crate) hold: Option<String>,
    /// The guard runs.
    pub(crate) is_armed: bool,
    /// On a node with the setting: the reason why it has no record to use, and why it makes no promise with its record.
    pub(crate) record_problem: Option<String>,
    pub(crate) beat_problem: Option<String>,
    /// `musterd` is about to stop.
    pub(crate) is_leaving: bool,
    /// A witness has refused this node as a member since the last [`FencingStatus::take_rejection`].
    pub(crate) was_rejected: bool,
}

/// Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct FencingStatus {
    pub(crate) own: watch::Sender<OwnFencing>,
    witness: Arc<Mutex<Witness>>,
}

impl FencingStatus {
    /// A node that was removed has only seconds to learn that, or its watchdog resets it.
    pub(crate) fn take_rejection(&self) -> bool {
        self.own.send_if_modified(|own| std::mem::take(&mut own.was_rejected))
    }

    /// A panic leaves the memory as it is: each change is one step.
    pub(crate) fn witness(&self) -> MutexGuard<'_, Witness> {
        self.witness.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
