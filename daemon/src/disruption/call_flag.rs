//! Exclusion of operators' calls below the feature level of holds, where the state cannot record them.
//!
//! The node that takes a call raises a flag in its answers about its health, and then reads those of the others. Of
//! two calls, at least one sees the other's flag. A leader of any version grants no slot while it sees one.

use std::sync::Arc;

use muster_messages::node::CheckHealthReply;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The flag of this node.
#[derive(Debug)]
pub struct CallFlag(Arc<Semaphore>);

impl Default for CallFlag {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl CallFlag {
    /// Raises the flag until the permit is dropped. `None` if another call has raised it.
    pub fn raise(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_owned().ok()
    }

    /// Adds the flag to an answer. Without a planned order, `is_preparing` has no other meaning.
    pub fn show_in(&self, health: &mut CheckHealthReply) {
        if self.0.available_permits() == 0 {
            health.is_preparing = true;
            "the end of an operator's call that disrupts a node"
                .clone_into(&mut health.waiting_for);
        }
    }
}
