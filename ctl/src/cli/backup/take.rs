//! Lets a node take a backup. A file is either complete or absent.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use muster_messages::operator::{TakeBackupReply, TakeBackupRequest, TakenBackup};
use muster_types::text::sanitize;
use serde::Serialize;
use tokio::time::timeout;

use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::{ApiClient, CallError};
use crate::files::PendingUserFile;
use crate::output::{Printer, ProgressDisplay, Render, format_size, non_empty, shell_word};

const WHAT: &str = "take a backup";

#[derive(Debug, thiserror::Error)]
enum TakeError {
    #[error("a backup is not written to a terminal\ntry: a file name, or redirect the output")]
    Terminal,
    #[error(
        "a node uploads only to the bucket of the cluster's configuration\ntry: musterctl backup"
    )]
    Url,
    #[error("the backup from {endpoint} has failed: {why}\ntry: musterctl health")]
    Interrupted { endpoint: String, why: String },
    #[error(
        "the backup is kept, but {0}\nkeep the older ones too\ntry: `musterctl health`, then another backup"
    )]
    Unreliable(String),
}

impl CommandError for TakeError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Terminal | Self::Url => ExitCode::Usage,
            Self::Interrupted { .. } => ExitCode::Failed,
            Self::Unreliable(_) => ExitCode::NotReady,
        }
    }
}

pub(super) async fn run(
    file: Option<PathBuf>,
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    let view = match file.as_deref().map(|path| (path, path.to_str())) {
        None => Taken::new(receive(api, true, |_| Ok(())).await?, None),
        Some((_, Some(url))) if url.starts_with("s3:") => return Err(TakeError::Url.into()),
        Some((_, Some("-"))) if io::stdout().is_terminal() => {
            return Err(TakeError::Terminal.into());
        }
        Some((_, Some("-"))) => {
            let taken = receive(api, false, |bytes| Ok(out.raw(bytes)?)).await?;
            return Taken::new(taken, None).verdict();
        }
        Some((path, _)) => {
            let mut pending = PendingUserFile::create(path)?;
            let taken = receive(api, false, |bytes| Ok(pending.write(bytes)?)).await?;
            pending.commit()?;
            Taken::new(taken, file)
        }
    };
    out.show_before_verdict(&view)?;
    view.verdict()
}

async fn receive(
    api: &mut ApiClient,
    to_bucket: bool,
    mut write: impl FnMut(&[u8]) -> Result<(), CommandFailure>,
) -> Result<TakenBackup, CommandFailure> {
    api.deliver_backup_key().await?;
    // A node that is cut off reaches no current member, so every endpoint is asked for one first.
    let request = |only_without_problem| TakeBackupRequest { to_bucket, only_without_problem };
    let mut replies = match api.take_backup(WHAT, request(true)).await {
        Err(CallError::NotReady { .. }) if !to_bucket => {
            api.take_backup(WHAT, request(false)).await
        }
        opened => opened,
    }?;
    let interrupted = |why: &str| TakeError::Interrupted {
        endpoint: api.endpoint().to_owned(),
        why: sanitize(why),
    };
    let (mut progress, mut bytes, mut taken) = (ProgressDisplay::new(), 0, None);
    // The node records the success after its last reply.
    while let Some(reply) = timeout(api.timeout(), replies.message())
        .await
        .map_err(|_| interrupted("the node has fallen silent"))?
        .map_err(|status| interrupted(status.message()))?
    {
        let TakeBackupReply { body, taken: last } = reply;
        write(&body)?;
        (bytes, taken) = (bytes + body.len() as u64, last.or(taken));
        // One plain line each time the size has doubled.
        let magnitude = format!("{:?}", bytes.checked_ilog2());
        let text = if bytes == 0 { "the node takes it".to_owned() } else { format_size(bytes) };
        progress.update_keyed("backup", &magnitude, &text);
    }
    progress.finish();
    let whole = taken.filter(|taken| to_bucket || taken.bytes == bytes);
    Ok(whole.ok_or_else(|| interrupted("it was cut off"))?)
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Taken {
    node: String,
    file: Option<PathBuf>,
    url: Option<String>,
    bytes: u64,
    revision: i64,
    /// Reason not to rely on it.
    problem: Option<String>,
    pruning_problem: Option<String>,
}

impl Taken {
    fn new(taken: TakenBackup, file: Option<PathBuf>) -> Self {
        let text = |text: &str| non_empty(sanitize(text));
        Self {
            file,
            url: text(&taken.url),
            bytes: taken.bytes,
            revision: taken.revision,
            problem: text(&taken.problem),
            pruning_problem: text(&taken.pruning_problem),
            node: taken.node,
        }
    }

    fn verdict(self) -> Result<(), CommandFailure> {
        self.problem.map_or(Ok(()), |problem| Err(TakeError::Unreliable(problem).into()))
    }
}

impl Render for Taken {
    fn prose(&self) -> String {
        let file = self.file.as_ref().map(|file| file.display().to_string());
        let place = shell_word(file.or(self.url.clone()).unwrap_or_default());
        let warning =
            self.pruning_problem.as_ref().map_or_default(|why| format!("\nwarning: {why}"));
        format!(
            "Saved a backup of {} to {place}. It has no volumes.{warning}\n\
             To test it: musterctl backup verify {place} --identity backup.key",
            format_size(self.bytes)
        )
    }
}
