//! `etcd snapshot`: saves all of etcd's data to a file that is either complete or absent.

use std::error::Error;
use std::io::Write as _;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use clap::Args;
use muster_backup::read_revision;
use muster_messages::operator::{EtcdSnapshotChunk, EtcdSnapshotRequest, EtcdSnapshotSource};
use serde::Serialize;
use tokio::time::timeout;
use tonic::Streaming;

use super::error::EtcdError;
use crate::cli::failure::CommandFailure;
use crate::client::{ApiClient, CallError};
use crate::files::FileError;
use crate::files::PendingUserFile;
use crate::output::{Printer, ProgressDisplay, Render, format_size, non_empty};

/// Length of the SHA-256 at the end of every snapshot that etcd streams: the hash of all bytes
/// before it (`etcdserver/api/v3rpc/maintenance.go`). `etcdctl snapshot restore` checks it again.
const DIGEST_LEN: usize = SHA256_OUTPUT_LEN;

const WHAT: &str = "take a snapshot of etcd";

/// Save etcd's data to FILE, from one member; `etcd restore FILE` returns the cluster to it
///
/// Takes a member that is current and has no alarm. If there is none, the file has the best data that could be found,
/// and the exit code is 3.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl etcd snapshot backup.db\n  \
    musterctl etcd snapshot backup.db -n cp-2        from the etcd of cp-2\n  \
    musterctl etcd snapshot - | age -r RECIPIENT > backup.age")]
pub(crate) struct Snapshot {
    /// Path of the new file; `-` for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

impl Snapshot {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if self.file.as_os_str() == "-" {
            return to_standard_output(api, out).await;
        }
        let mut pending = PendingUserFile::create(&self.file)?;
        let mut write = |bytes: &[u8]| Ok(pending.write(bytes)?);
        let mut saved = save(api, false, &mut write, "nothing was written").await?;
        pending.commit()?;
        saved.revision = read_revision(&self.file).unwrap_or(saved.revision);
        saved.file = self.file;
        out.show_before_verdict(&saved)?;
        Ok(saved.verdict()?)
    }
}

/// Takes a snapshot, and reads it as a database without keeping it. Returns a description.
pub(in crate::cli) async fn test_snapshot(api: &mut ApiClient) -> Result<String, Box<dyn Error>> {
    // A file without a name is gone after a signal too.
    let mut file = tempfile::tempfile()?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let failed = |error| FileError::Write(std::env::temp_dir(), error);
    let mut write = |bytes: &[u8]| Ok(file.write_all(bytes).map_err(failed)?);
    let saved = save(api, true, &mut write, "nothing was kept").await?;
    if let Some(problem) = saved.problem {
        return Err(problem.into());
    }
    Ok(format!("{} at revision {}", format_size(saved.bytes), read_revision(&path)?))
}

/// Writes the snapshot to standard output. The report goes to standard error.
async fn to_standard_output(
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    if io::stdout().is_terminal() {
        return Err(EtcdError::Terminal.into());
    }
    let mut write = |bytes: &[u8]| out.raw(bytes).map_err(EtcdError::StandardOutput);
    let saved =
        save(api, false, &mut write, "what was written to standard output is incomplete").await?;
    out.note(&saved.prose());
    Ok(saved.verdict()?)
}

/// Takes a snapshot and passes its bytes to `write`. `left` says what is left if it fails.
async fn save(
    api: &mut ApiClient,
    is_test: bool,
    write: &mut impl FnMut(&[u8]) -> Result<(), EtcdError>,
    left: &'static str,
) -> Result<Saved, CommandFailure> {
    let target = if api.has_target_node() { Some(api.target_node(WHAT).await?) } else { None };
    // A node that is cut off reaches no current member, so every endpoint is asked for one first.
    let request = |only_without_problem| EtcdSnapshotRequest { only_without_problem, is_test };
    let opened = match api.etcd_snapshot(WHAT, request(true)).await {
        Err(CallError::NotReady { .. }) => api.etcd_snapshot(WHAT, request(false)).await,
        opened => opened,
    };
    let stream = opened.map_err(|error| name_target(error, target.as_deref()))?;
    // The first chunk replaces this.
    let mut source = EtcdSnapshotSource {
        node: target.unwrap_or_else(|| "a member".to_owned()),
        revision: 0,
        problem: "the node has not said whether the data are current".to_owned(),
    };
    let mut progress = ProgressDisplay::new();
    let received = receive(api, stream, write, &mut source, left, &mut progress).await;
    progress.finish();
    let (bytes, sha256) = received?;
    Ok(Saved {
        node: source.node,
        file: PathBuf::from("standard output"),
        bytes,
        sha256,
        revision: source.revision,
        problem: non_empty(source.problem),
    })
}

/// Names the target before the endpoint that was tried last: every endpoint has asked the same etcd.
fn name_target(error: CallError, target: Option<&str>) -> CommandFailure {
    match (error, target) {
        (CallError::NotReady { message, endpoint, .. }, Some(node)) => {
            EtcdError::SnapshotUnavailable {
                node: node.to_owned(),
                why: format!("{message} (asked through {endpoint})"),
            }
            .into()
        }
        (error, _) => error.into(),
    }
}

async fn receive(
    api: &ApiClient,
    mut stream: Streaming<EtcdSnapshotChunk>,
    write: &mut impl FnMut(&[u8]) -> Result<(), EtcdError>,
    source: &mut EtcdSnapshotSource,
    left: &'static str,
    progress: &mut ProgressDisplay,
) -> Result<(u64, String), EtcdError> {
    let endpoint = || api.endpoint().to_owned();
    let mut verifier = ChecksumVerifier::default();
    loop {
        let bytes = verifier.bytes;
        let waited = api.timeout();
        let piece = timeout(waited, stream.message())
            .await
            .map_err(|_| EtcdError::Stalled {
                node: source.node.clone(),
                endpoint: endpoint(),
                bytes,
                waited,
                left,
            })?
            .map_err(|status| EtcdError::Interrupted {
                node: source.node.clone(),
                endpoint: endpoint(),
                bytes,
                why: status.message().to_owned(),
                left,
            })?;
        let Some(EtcdSnapshotChunk { body, source: stated }) = piece else { break };
        if let Some(stated) = stated {
            *source = stated;
        }
        write(&body)?;
        verifier.update(&body);
        // One plain line each time the size has doubled.
        let magnitude = verifier.bytes.checked_ilog2().unwrap_or_default();
        progress.update_keyed("snapshot", &magnitude.to_string(), &format_size(verifier.bytes));
    }
    let bytes = verifier.bytes;
    let hash = verifier.finish().ok_or_else(|| EtcdError::ChecksumMismatch {
        node: source.node.clone(),
        endpoint: endpoint(),
        bytes,
        left,
    })?;
    Ok((bytes, hash))
}

/// Hashes a stream whose last [`DIGEST_LEN`] bytes are the hash of the others.
struct ChecksumVerifier {
    hash: Context,
    tail: Vec<u8>,
    bytes: u64,
}

impl Default for ChecksumVerifier {
    fn default() -> Self {
        Self { hash: Context::new(&SHA256), tail: Vec::new(), bytes: 0 }
    }
}

impl ChecksumVerifier {
    fn update(&mut self, piece: &[u8]) {
        self.bytes += u64::try_from(piece.len()).unwrap_or(0);
        self.tail.extend_from_slice(piece);
        let body = self.tail.len().saturating_sub(DIGEST_LEN);
        self.hash.update(&self.tail[..body]);
        self.tail.drain(..body);
    }

    /// Returns the hash of the whole stream in hexadecimal, as `sha256sum` prints it. `None` if the
    /// hash at its end does not match.
    fn finish(self) -> Option<String> {
        let right = self.tail.len() == DIGEST_LEN && self.bytes > DIGEST_LEN as u64;
        let mut whole = self.hash.clone();
        whole.update(&self.tail);
        let is_right = right && self.hash.finish().as_ref() == self.tail;
        is_right.then(|| data_encoding::HEXLOWER.encode(whole.finish().as_ref()))
    }
}

#[derive(Debug, Serialize)]
struct Saved {
    node: String,
    file: PathBuf,
    bytes: u64,
    sha256: String,
    revision: i64,
    /// Reason not to rely on it.
    problem: Option<String>,
}

impl Saved {
    fn verdict(self) -> Result<(), EtcdError> {
        let source = format!("{} at revision {}", self.node, self.revision);
        let Some(problem) = self.problem else { return Ok(()) };
        Err(EtcdError::Unreliable { file: self.file, of: source, problem })
    }
}

impl Render for Saved {
    fn prose(&self) -> String {
        format!(
            "Saved {} of the etcd of {} at revision {} to {} (SHA-256 {}).",
            format_size(self.bytes),
            self.node,
            self.revision,
            self.file.display(),
            self.sha256
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::failure::ExitCode;

    fn verify(pieces: &[&[u8]]) -> Option<String> {
        let mut verifier = ChecksumVerifier::default();
        for piece in pieces {
            verifier.update(piece);
        }
        verifier.finish()
    }

    #[test]
    fn the_hash_may_be_cut_anywhere_and_must_be_right() {
        let data = vec![7; 1000];
        let hash = aws_lc_rs::digest::digest(&SHA256, &data);
        let whole: Vec<u8> = data.iter().chain(hash.as_ref()).copied().collect();
        let of_file = aws_lc_rs::digest::digest(&SHA256, &whole);
        let of_file = data_encoding::HEXLOWER.encode(of_file.as_ref());
        for cut in [0, 1, 500, 990, 1000, 1001, 1031, 1032] {
            let told = verify(&[&whole[..cut], &whole[cut..]]);
            assert_eq!(told, Some(of_file.clone()), "cut at {cut}");
        }
        assert!(verify(&[&whole[..1031]]).is_none(), "a byte is missing");
        let mut damaged = whole.clone();
        damaged[3] ^= 1;
        assert!(verify(&[&damaged]).is_none());
        assert!(verify(&[]).is_none());
        assert!(verify(&[aws_lc_rs::digest::digest(&SHA256, &[]).as_ref()]).is_none(), "no data");
    }

    #[test]
    fn an_etcd_that_is_down_is_named_instead_of_the_last_endpoint() {
        let down = || CallError::NotReady {
            what: "do it",
            kind: muster_messages::operator::Idempotency::Idempotent,
            endpoint: "10.0.0.3".to_owned(),
            message: "refused".to_owned(),
        };
        let failure = name_target(down(), Some("cp-2"));
        let text = failure.to_string();
        assert!(text.starts_with("cannot take a snapshot of the etcd of cp-2: refused"), "{text}");
        assert!(matches!(failure.exit_code(), ExitCode::NotReady));
        assert_eq!(name_target(down(), None).to_string(), down().to_string());
    }
}
