//! Takes a backup. etcd's snapshot streams into the encryption, so no plain copy reaches the disk.

use std::fs::File;
use std::io::{self, Seek as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use muster_backup::BackupParts;
use muster_state::feature_level::BACKUPS;
use muster_state::{AWAITS_RESTORE, ClusterState};
use muster_types::UnixMillis;
use muster_types::error::chain;
use muster_units::releases::ReleaseStore;
use muster_units::units::etcd::client::MemberClient;
use muster_units::units::etcd::client::snapshot::{self, SnapshotStream, SnapshotVerifier};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::io::{InspectReader, StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use super::parts;
use super::recipients::{self, NO_KEY};
use crate::config::agreed;
use crate::etcd::snapshot::{MinFreeSpace, check_space};
use crate::operation_error::OperationError;
use crate::raft::RaftGroup;
use crate::status::LocalNode;

/// Leaves room for etcd's growth, and for Raft and the logs.
const RESERVE: MinFreeSpace = MinFreeSpace { copies: 1, bytes: 256 << 20 };

/// Time for which a backup waits for a leader. Without one, this node's state is the best that there is.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The inputs of this node's backups.
#[derive(Debug, Clone)]
pub(crate) struct BackupTaker {
    pub(crate) group: RaftGroup,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) uploads: ReleaseStore,
}

/// A backup in a file without a name.
#[derive(Debug)]
pub(crate) struct SealedBackup {
    pub(crate) file: File,
    pub(crate) bytes: u64,
    pub(crate) taken_at: UnixMillis,
    /// The reason not to rely on it.
    pub(crate) problem: Option<String>,
}

/// Returns the keys for a backup of this state, or the reason why it allows none.
pub(crate) fn check(state: &ClusterState) -> Result<Vec<String>, OperationError> {
    state.check_feature_level(BACKUPS)?;
    // Its empty etcd would pass for the newest backup.
    if state.awaits_restore() {
        return Err(OperationError::refused(AWAITS_RESTORE));
    }
    let config = agreed::of_state(state).map_err(OperationError::refused)?;
    let recipients = recipients::of_backups(state, &config);
    if recipients.is_empty() { Err(OperationError::refused(NO_KEY)) } else { Ok(recipients) }
}

impl BackupTaker {
    /// Returns the newest state that this node can get.
    pub(crate) async fn state(&self) -> Arc<ClusterState> {
        let current = timeout(LEADER_TIMEOUT, self.group.catch_up()).await;
        current.ok().and_then(Result::ok).unwrap_or_else(|| self.group.state())
    }

    /// `problem` is the reason not to rely on this member's data.
    pub(crate) async fn take(
        &self,
        member: &MemberClient,
        problem: Option<String>,
    ) -> anyhow::Result<SealedBackup> {
        let directory = &self.node.paths.state_dir;
        check_space(member, directory, RESERVE).await?;
        let (mut parts, recipients, snapshot) = loop {
            let state = self.state().await;
            let recipients = check(&state)?;
            let parts = parts::gather(&state, &self.node, &self.uploads).await?;
            let snapshot = snapshot::sized_stream(member).await?;
            // The snapshot has the data of this moment. A rotation may have begun since the keys were read.
            if self.group.state().encryption_keys() == state.encryption_keys() {
                break (parts, recipients, snapshot);
            }
        };
        let description = &mut parts.description;
        let own = Some(description.problem.clone()).filter(|text| !text.is_empty());
        let problem = problem.or(own);
        description.problem = problem.clone().unwrap_or_default();
        let taken_at = UnixMillis::from_millis(description.taken_ms);
        let mut file = seal(parts, snapshot, recipients, tempfile::tempfile_in(directory)?).await?;
        let bytes = file.stream_position()?;
        file.rewind()?;
        Ok(SealedBackup { file, bytes, taken_at, problem })
    }
}

async fn seal(
    parts: BackupParts,
    (size, chunks): (u64, SnapshotStream),
    recipients: Vec<String>,
    file: File,
) -> anyhow::Result<File> {
    // The thread ends when this future is dropped.
    let dropped = CancellationToken::new();
    let _guard = dropped.clone().drop_guard();
    let chunks = chunks.map_ok(Bytes::from).map_err(|error| io::Error::other(chain(&error)));
    let reader = StreamReader::new(Box::pin(chunks.take_until(dropped.cancelled_owned())));
    spawn_blocking(move || {
        let mut verifier = SnapshotVerifier::default();
        let inspected = InspectReader::new(reader, |bytes: &[u8]| verifier.update(bytes));
        parts.seal((size, SyncIoBridge::new(inspected)), &recipients, &file)?;
        verifier.finish()?;
        Ok(file)
    })
    .await?
}
