//! Check of the store's files.

use std::sync::Arc;

use muster_storage::LogCheck;
use tokio::task::spawn_blocking;

use super::group::RaftGroup;
use super::types::TypeConfig;

impl RaftGroup {
    /// Checks the files once. Writes a damaged snapshot again, unless the log is damaged too.
    pub async fn scrub(&self) -> LogCheck {
        let scrubber = Arc::clone(&self.channels.scrubber);
        let check = move || (scrubber.check_log::<TypeConfig>(), scrubber.is_snapshot_damaged());
        // A runtime that stops cancels the task, and a panic is logged by its hook.
        let (log, is_snapshot_damaged) =
            spawn_blocking(check).await.unwrap_or((LogCheck::NotChecked, false));
        if is_snapshot_damaged && !matches!(log, LogCheck::Damaged(_)) {
            // The state machine rebuilds a snapshot that it cannot read. A failure stops Raft.
            self.raft.get_snapshot().await.ok();
        }
        log
    }
}
