//! Operator calls that take a backup of the whole cluster, and set its key.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use muster_age::Recipients;
use muster_messages::operator as wire;
use muster_services::BoxStream;
use muster_state::command::SetBackupKey;
use muster_state::feature_level::BACKUPS;
use muster_state::{AuditAction, ClusterState, Command};
use muster_types::error::chain;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;
use tonic::Status;

use super::context::{CallContext, OperatorContext, refusal_status};
use crate::backup::bucket::BucketDirectory;
use crate::backup::take::{self, BackupTaker};
use crate::config::agreed;
use crate::etcd::snapshot_source::{self, SnapshotSource, SourceProblem};

/// Longest silence of the stream. The caller takes a longer one for a dead node.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Bytes of a backup in one reply.
const CHUNK: usize = 256 << 10;

type Replies = BoxStream<wire::TakeBackupReply>;

fn failed(error: impl Into<anyhow::Error>) -> Status {
    Status::failed_precondition(chain(&*error.into()))
}

impl OperatorContext {
    pub(super) async fn take_backup(
        &self,
        caller: &CallContext,
        request: wire::TakeBackupRequest,
    ) -> Result<Replies, Status> {
        let taker = self.operations.backup_taker();
        let state = taker.state().await;
        take::check(&state)?;
        let bucket = if request.to_bucket { Some(open_bucket(&state).await?) } else { None };
        let permit = Arc::clone(&self.backups).try_acquire_owned();
        let permit = permit.map_err(|_| Status::unavailable("it takes another backup already"))?;
        let members = self.snapshot_members(caller, &state)?;
        let mut source = snapshot_source::choose(&state, members).await?;
        source.problem.take_if(|problem| *problem == SourceProblem::NoSpace);
        let flaw = source.problem.as_ref().map(ToString::to_string);
        if let Some(flaw) = &flaw
            && (request.to_bucket || request.only_without_problem)
        {
            let node = self.operations.name(&source.node);
            return Err(Status::unavailable(format!("the etcd of {node}: {flaw}")));
        }
        let subject = if request.to_bucket { "to the bucket" } else { "to a file" };
        let action =
            self.operations.record_audit_or_defer(caller, AuditAction::TakeBackup, subject).await?;
        let replies = stream::once(deliver(taker, source, bucket)).try_flatten();
        let replies = stream::unfold((Box::pin(replies), permit), async |(mut replies, permit)| {
            let heartbeat = || Some(Ok(wire::TakeBackupReply::default()));
            let reply = timeout(HEARTBEAT, replies.next()).await.unwrap_or_else(|_| heartbeat())?;
            Some((reply, (replies, permit)))
        });
        Ok(action.finish_with_flaw(Box::pin(replies), flaw))
    }

    pub(super) async fn set_backup_key(
        &self,
        caller: &CallContext,
        request: wire::SetBackupKeyRequest,
    ) -> Result<wire::SetBackupKeyReply, Status> {
        let wire::SetBackupKeyRequest { recipient, only_as_first, dry_run } = request;
        let invalid = |why: String| Status::invalid_argument(format!("recipient: {why}"));
        let recipients = [muster_config::parse_age_key(&recipient).map_err(invalid)?];
        Recipients::parse(&recipients).map_err(|error| invalid(error.to_string()))?;
        let state = self.operations.before_change().await?;
        state.check_feature_level(BACKUPS).map_err(refusal_status)?;
        let config = agreed::of_state(&state).map_err(Status::failed_precondition)?;
        let store = config.snapshot_store();
        let of_snapshots = store.as_ref().map_or(&[][..], |store| &store.recipients);
        if of_snapshots.contains(&recipients[0]) {
            return Err(Status::failed_precondition(
                "readers see this key in cluster.etcd.snapshots.s3.recipients, and could forge backups for it; \
                 name a file that does not exist yet",
            ));
        }
        let reply = wire::SetBackupKeyReply {
            replaces_key: state.backup_key().is_some_and(|key| key != recipients[0]),
            has_snapshot_recipients: !of_snapshots.is_empty(),
            has_bucket: store.is_some(),
        };
        let is_configured = config.backup_recipients().is_some();
        if is_configured && !only_as_first {
            return Err(Status::failed_precondition(
                "cluster.backup.recipients names the keys; change that list with `musterctl config edit`",
            ));
        }
        if !dry_run && !is_configured {
            let [recipient] = recipients.map(Some);
            let set = SetBackupKey { recipient, only_as_first, by: caller.actor };
            self.operations.propose(Command::SetBackupKey(set)).await?;
        }
        Ok(reply)
    }
}

async fn open_bucket(state: &ClusterState) -> Result<BucketDirectory, Status> {
    let store = agreed::of_state(state).map_err(Status::failed_precondition)?.snapshot_store();
    let (store, birth) = store.zip(state.birth()).ok_or_else(|| {
        Status::failed_precondition(
            "the cluster has no bucket; set cluster.etcd.snapshots.s3, or name a file: `musterctl backup cluster.backup`",
        )
    })?;
    BucketDirectory::open(store, birth).await.map_err(failed)
}

/// Takes the backup, and puts it into the bucket or into the replies.
async fn deliver(
    taker: BackupTaker,
    source: SnapshotSource,
    bucket: Option<BucketDirectory>,
) -> Result<Replies, Status> {
    let problem = source.problem.map(|problem| problem.to_string());
    let backup = Box::pin(taker.take(&source.member, problem)).await.map_err(failed)?;
    let mut result = wire::TakenBackup {
        node: taker.node.name.to_string(),
        bytes: backup.bytes,
        revision: source.revision,
        problem: backup.problem.clone().unwrap_or_default(),
        ..wire::TakenBackup::default()
    };
    let last = |last| stream::iter([Ok(wire::TakeBackupReply { body: Vec::new(), taken: last })]);
    let Some(bucket) = bucket else {
        let chunks = ReaderStream::with_capacity(tokio::fs::File::from_std(backup.file), CHUNK);
        let replies =
            chunks.map_ok(|body| wire::TakeBackupReply { body: body.into(), taken: None });
        return Ok(Box::pin(replies.map_err(failed).chain(last(Some(result)))));
    };
    let (url, pruning_problem) = bucket.store(backup, &taker.node.name).await.map_err(failed)?;
    (result.url, result.pruning_problem) = (url, pruning_problem.unwrap_or_default());
    Ok(Box::pin(last(Some(result))))
}
