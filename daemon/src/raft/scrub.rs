//! Periodic check of the store's files. Without it, damage on several nodes would show only when
//! all of them start again.

use std::sync::Arc;

use muster_storage::StoreError;
use muster_types::error::chain;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::error;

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

    /// Scrubs periodically, until the log is damaged and the group has a majority without this node. It cannot start
    /// again, and its memory may have the only good state.
    pub(crate) async fn wait_for_damage(&self) -> StoreError {
        loop {
            // Nodes that started together must not stop together.
            sleep(scrub_period().mul_f64(rand::random_range(0.8..1.0))).await;
            let Err(damage) = self.scrub().await else { continue };
            let evidence = self.quorum_evidence().await;
            if evidence.is_ok_and(|found| found.has_quorum_without(&self.me())) {
                return damage;
            }
            error!(
                error = chain(&damage),
                "the log is damaged, but the majority needs this node; do not restart it before others can replace it"
            );
        }
    }
}
