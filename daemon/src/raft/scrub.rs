//! Periodic check of the store's files. Without it, damage on several nodes would show only when
//! all of them start again.

use std::sync::Arc;

use muster_storage::StoreError;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::group::RaftGroup;
use super::types::TypeConfig;
use crate::tick::scrub_period;

impl RaftGroup {
    /// Checks the files once. Writes a damaged snapshot again; returns an error if the log is damaged.
    pub async fn scrub(&self) -> Result<(), StoreError> {
        let scrubber = Arc::clone(&self.channels.scrubber);
        let check =
            move || scrubber.check_log::<TypeConfig>().map(|()| scrubber.is_snapshot_damaged());
        // A runtime that stops cancels the task, and a panic is logged by its hook.
        let is_snapshot_damaged = spawn_blocking(check).await.unwrap_or(Ok(false))?;
        if is_snapshot_damaged {
            // The state machine rebuilds a snapshot that it cannot read. A failure stops Raft.
            self.raft.get_snapshot().await.ok();
        }
        Ok(())
    }

    /// Scrubs periodically, until the log is damaged.
    pub(crate) async fn wait_for_damage(&self) -> StoreError {
        loop {
            sleep(scrub_period()).await;
            if let Err(damage) = self.scrub().await {
                return damage;
            }
        }
    }
}
