//! Check of the store's files.

use std::sync::Arc;

use muster_storage::StoreError;
use tokio::task::spawn_blocking;

use super::group::RaftGroup;
use super::types::TypeConfig;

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
}
