//! `etcd restore`: verifies a backup, shows the plan, uploads the database and follows the cluster's work.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use muster_backup::{BackupError, ChecksumRule, EtcdBackup};
use muster_messages::operator::etcd_restore_reply::Phase;
use muster_messages::operator::{self as wire, EtcdRestoreReply};
use muster_poll::Poller;
use muster_types::error::chain;

use super::restore_view::{RestorePlanView, RestoreProgressView};
use super::restored_nodes;
use crate::cli::backup::source::fetch_etcd;
use crate::cli::confirm::confirm;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, ProgressDisplay, Render as _, format_size};

/// Bytes of one chunk of the upload.
const CHUNK: u64 = 1 << 20;

/// Default timeout of the plan, which waits for dead nodes, and of a chunk.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);

/// Time for which the restore is followed without `--timeout`.
const DEFAULT_WAIT: Duration = Duration::from_mins(30);

/// Time that the members have after that to be ready in Kubernetes, without `--timeout`.
const NODES_WAIT: Duration = Duration::from_mins(3);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Return the etcd of the running cluster to a backup; CAs, nodes and configuration stay
///
/// Shows a plan and asks first. One node (--node, else one with the newest data) saves the present data and
/// restores the backup, and the others copy it. etcd needs no quorum for that. The cluster finishes the restore
/// by itself, also after a power cut.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl etcd restore backup.db --dry-run    check the backup and show the plan\n  \
    musterctl etcd restore backup.db.gz\n  \
    musterctl etcd restore s3://backups/etcd --identity backup.key\n  \
    musterctl etcd restore --status")]
#[expect(clippy::struct_excessive_bools, reason = "flags of the command line")]
pub(crate) struct Restore {
    /// A snapshot, etcd's `db` file or its data directory, also as gzip, zstd, zip or tar; `-` for standard input; a
    /// backup of a whole cluster; or `s3://BUCKET/PREFIX` for the newest upload there that the key opens
    #[arg(value_name = "FILE", required_unless_present_any = ["status", "abort"])]
    file: Option<PathBuf>,
    /// Decrypt the backup with the private key of age in this file
    #[arg(long, value_name = "KEY", requires = "file")]
    identity: Option<PathBuf>,
    /// Check the backup, show the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Accept the backup of another cluster
    #[arg(long)]
    allow_foreign: bool,
    /// Accept a backup without a checksum, such as etcd's `db` file or its data directory
    #[arg(long)]
    allow_no_checksum: bool,
    /// Return once the restore has begun
    #[arg(long)]
    no_wait: bool,
    /// Show the progress of the last restore
    #[arg(long, conflicts_with_all = ["file", "abort"])]
    status: bool,
    /// End a restore that has not replaced any data yet
    #[arg(long, conflicts_with_all = ["file", "dry_run"])]
    abort: bool,
}

#[derive(Debug, thiserror::Error)]
enum RestoreCommandError {
    #[error("cannot restore {}: {}\nnothing was changed", file.display(), chain(cause))]
    Backup { file: PathBuf, cause: BackupError },
    #[error("{0}\ntry: musterctl etcd restore --status")]
    Failed(String),
    #[error(
        "the restore is not finished, and goes on: {0}\n\
         try: `musterctl etcd restore --status`, and `musterctl status` for what a node waits for"
    )]
    Unfinished(String),
    #[error("etcd is restored, but {0}\ntry: musterctl kubernetes status")]
    Unready(String),
}

impl CommandError for RestoreCommandError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Backup { .. } | Self::Failed(_) => ExitCode::Failed,
            Self::Unfinished(_) | Self::Unready(_) => ExitCode::NotReady,
        }
    }
}

impl Restore {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Some(file) = &self.file else {
            let reply = if self.abort { abort(api).await? } else { status(api).await? };
            return Ok(out.show(&RestoreProgressView::from(reply))?);
        };
        let rule = ChecksumRule::from_option(self.allow_no_checksum);
        let mut backup = Box::pin(fetch_etcd((file, self.identity.as_deref()), rule, api)).await?;
        let running = Some(status(api).await?).filter(|last| {
            last.phase() == Phase::Preparing && last.sha256 == backup.digest && !self.dry_run
        });
        let (mut reply, silent) = if let Some(running) = running {
            out.note("The restore of this backup has begun before.");
            (running, Vec::new())
        } else {
            let mut api = api.clone();
            api.set_timeout(timeout.unwrap_or(CALL_TIMEOUT));
            let plan = plan(&mut api, &backup, self.allow_foreign).await?;
            let view = RestorePlanView::new(&backup, plan.clone());
            if self.dry_run {
                return Ok(out.show(&view)?);
            }
            out.note(&view.text());
            let reason = "a restore discards every write since the backup";
            let unseen = if out.is_table() { String::new() } else { view.text() + "\n" };
            confirm(
                self.yes,
                reason,
                &format!("{unseen}Replace all data of etcd with the backup?"),
            )?;
            upload(&mut api, &mut backup, file, &plan.source).await?;
            let request = request(&backup, &plan, self.allow_foreign);
            (api.restore_etcd("restore etcd", request).await?, plan.silent)
        };
        let mut unready = None;
        if !self.no_wait {
            let mut display = ProgressDisplay::new();
            let limit = timeout.unwrap_or(DEFAULT_WAIT);
            let followed = follow(api, reply, &silent, limit, &mut display).await;
            if followed.is_ok() {
                unready =
                    restored_nodes::wait(api, timeout.unwrap_or(NODES_WAIT), &mut display).await;
            }
            display.finish();
            reply = followed?;
        }
        out.show_before_verdict(&RestoreProgressView::from(reply))?;
        unready.map_or(Ok(()), |what| Err(RestoreCommandError::Unready(what).into()))
    }
}

/// Replaces the data of a cluster that waits for this backup, without a question. Continues an earlier attempt.
pub(crate) async fn restore_for_rebuild(
    api: &mut ApiClient,
    (backup, name): (&mut EtcdBackup, &Path),
    timeout: Option<Duration>,
) -> Result<(), CommandFailure> {
    let (mut reply, mut silent) = (status(api).await?, Vec::new());
    if reply.phase() != Phase::Preparing || reply.sha256 != backup.digest {
        let plan = plan(api, backup, true).await?;
        upload(api, backup, name, &plan.source).await?;
        let request =
            wire::RestoreEtcdRequest { only_in_rebuild: true, ..request(backup, &plan, true) };
        reply = api.restore_etcd("restore etcd", request).await?;
        silent = plan.silent;
    }
    let mut display = ProgressDisplay::new();
    let followed = follow(api, reply, &silent, timeout.unwrap_or(DEFAULT_WAIT), &mut display).await;
    display.finish();
    Ok(followed.map(drop)?)
}

async fn plan(
    api: &mut ApiClient,
    backup: &EtcdBackup,
    allow_foreign: bool,
) -> Result<wire::PlanEtcdRestoreReply, CallError> {
    let what = "plan the restore of etcd";
    if api.has_target_node() {
        api.fix_target_node(what).await?;
    }
    let contents = backup.contents.clone();
    let request = wire::PlanEtcdRestoreRequest {
        etcd_version: contents.etcd_version,
        peer_urls: contents.peer_urls,
        encrypted_samples: contents.encrypted_samples,
        allow_foreign,
    };
    api.plan_etcd_restore(what, request).await
}

fn request(
    backup: &EtcdBackup,
    plan: &wire::PlanEtcdRestoreReply,
    allow_foreign: bool,
) -> wire::RestoreEtcdRequest {
    wire::RestoreEtcdRequest {
        source: plan.source.clone(),
        sha256: backup.digest.to_vec(),
        allow_foreign,
        last_id: plan.last_id,
        only_in_rebuild: false,
    }
}

async fn status(api: &mut ApiClient) -> Result<EtcdRestoreReply, CallError> {
    api.etcd_restore_status("look up the last restore of etcd", wire::EtcdRestoreStatusRequest {})
        .await
}

async fn abort(api: &mut ApiClient) -> Result<EtcdRestoreReply, CallError> {
    api.abort_etcd_restore("abort the restore", wire::AbortEtcdRestoreRequest {}).await
}

async fn upload(
    api: &mut ApiClient,
    backup: &mut EtcdBackup,
    file: &Path,
    source: &str,
) -> Result<(), CommandFailure> {
    let unreadable = |error| RestoreCommandError::Backup {
        file: file.to_owned(),
        cause: BackupError::Io(error),
    };
    let (size, digest) = (backup.size, backup.digest);
    let (mut database, mut display) =
        (backup.database().map_err(unreadable)?, ProgressDisplay::new());
    for offset in (0..size.div_ceil(CHUNK)).map(|number| number * CHUNK) {
        let text = format!("uploading, {} of {}", format_size(offset), format_size(size));
        display.update_keyed(source, "upload", &text);
        let mut body = Vec::new();
        database.by_ref().take(CHUNK).read_to_end(&mut body).map_err(unreadable)?;
        let (source, sha256) = (source.to_owned(), digest.to_vec());
        let request = wire::UploadEtcdBackupRequest { source, sha256, size, offset, body };
        let what = "upload the backup, and etcd is unchanged";
        api.upload_etcd_backup(what, request).await?;
    }
    display.finish();
    Ok(())
}

/// Waits until every node but the `silent` ones has the restored data. Outlasts a cluster that does not answer.
async fn follow(
    api: &mut ApiClient,
    mut last: EtcdRestoreReply,
    silent: &[String],
    limit: Duration,
    display: &mut ProgressDisplay,
) -> Result<EtcdRestoreReply, RestoreCommandError> {
    let poller = Poller::new(POLL_INTERVAL, limit);
    loop {
        let summary = RestoreProgressView::from(last.clone()).text();
        match last.phase() {
            Phase::Done => return Ok(last),
            Phase::Joining if last.waiting.iter().all(|name| silent.contains(name)) => {
                return Ok(last);
            }
            Phase::Failed => return Err(RestoreCommandError::Failed(summary)),
            _ => display.update("restore", &summary),
        }
        if !poller.next_attempt().await {
            return Err(RestoreCommandError::Unfinished(summary));
        }
        match status(api).await {
            Ok(reply) if reply.id == last.id => last = reply,
            Ok(_) => return Err(RestoreCommandError::Failed("another restore has begun".into())),
            Err(error) => display.update_keyed("cluster", "error", &error.to_string()),
        }
    }
}
