//! Audit entries of actions that took place without a quorum. Each is a file of this node until the group has it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use muster_files::PRIVATE_MODE;
use muster_state::command::{RecordAudit, RequestId};
use muster_state::{Command, CommandOutcome, RefusalKind};
use muster_types::error::chain;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::raft::RaftGroup;

/// Most entries that wait: half of the operators' part of the audit log.
const MAX_ENTRIES: usize = muster_state::limits::MAX_AUDIT_OPERATORS / 2;

/// Interval between two attempts to commit them.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The entries that wait on this node.
#[derive(Debug, Clone)]
pub(crate) struct DeferredAudit {
    directory: PathBuf,
    added: Arc<Notify>,
}

impl DeferredAudit {
    pub(crate) fn in_state_dir(path: &Path) -> Self {
        Self { directory: path.join("deferred-audit"), added: Arc::default() }
    }

    /// Returns true while an entry waits for a quorum.
    pub(crate) async fn has_entries(&self) -> io::Result<bool> {
        match tokio::fs::read_dir(&self.directory).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            entries => Ok(entries?.next_entry().await?.is_some()),
        }
    }

    /// Writes an entry durably.
    pub(crate) async fn record(&self, record: RecordAudit) -> io::Result<()> {
        let this = self.clone();
        spawn_blocking(move || {
            write(&this.directory, &record)?;
            this.added.notify_one();
            let RecordAudit { action, subject, outcome, operator, .. } = record;
            let operator = operator.map(tracing::field::display);
            warn!(operator, action, subject, outcome, "action audited on this node only");
            Ok(())
        })
        .await?
    }

    /// Commits the entries in their order whenever the group has a leader, until `stop`.
    pub(crate) async fn run(&self, group: &RaftGroup, stop: &CancellationToken) {
        stop.run_until_cancelled(async {
            loop {
                if let Err(error) = self.commit_all(group).await {
                    warn!(error = chain(&error), "cannot read the deferred audit entries");
                }
                self.added.notified().await;
            }
        })
        .await;
    }

    async fn commit_all(&self, group: &RaftGroup) -> io::Result<()> {
        let directory = self.directory.clone();
        for (_, path) in spawn_blocking(move || list(&directory)).await?? {
            if let Ok(record) = serde_json::from_slice(&tokio::fs::read(&path).await?) {
                let id = RequestId::of(&[path.as_os_str().as_encoded_bytes()]);
                commit(group, id, record).await;
                tokio::fs::remove_file(path).await?;
            } else {
                warn!(path = %path.display(), "a deferred audit entry is damaged");
            }
        }
        Ok(())
    }
}

/// Returns once the entry is in the log.
pub(crate) async fn commit(group: &RaftGroup, mut id: RequestId, mut record: RecordAudit) {
    loop {
        match group.propose_once(id, Command::RecordAudit(record.clone()), None).await {
            Ok(CommandOutcome::Done) => return,
            // The operator has been removed meanwhile. Without an address, the log takes the entry of any key.
            Ok(CommandOutcome::Refused(refusal))
                if refusal.kind == RefusalKind::NotAllowed && record.address.is_some() =>
            {
                (id, record.address) = (id.step(0), None);
            }
            _ => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Returns the files with their numbers, oldest first. A name is `NUMBER-RANDOM.json`.
fn list(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    if directory.try_exists()? {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| name.split_once('-')?.0.parse().ok());
            files.extend(number.map(|number| (number, entry.path())));
        }
    }
    files.sort_unstable();
    Ok(files)
}

fn write(directory: &Path, record: &RecordAudit) -> io::Result<()> {
    let files = list(directory)?;
    if files.len() >= MAX_ENTRIES {
        return Err(io::Error::other(format!(
            "{MAX_ENTRIES} entries wait already; use another node"
        )));
    }
    let number = files.last().map_or(0, |(last, _)| last.saturating_add(1));
    let path = directory.join(format!("{number}-{:016x}.json", rand::random::<u64>()));
    muster_files::create_private_directory(directory).map_err(io::Error::other)?;
    muster_files::replace(&path, &serde_json::to_vec(record)?, PRIVATE_MODE)
        .map_err(io::Error::other)
}
