//! The journal of Muster OS, which has the faults of its network, its disks and its boot.

use std::collections::VecDeque;
use std::process::Stdio;

use futures::{Stream, StreamExt as _, stream};
use muster_messages::operator as wire;
use tokio::io::{AsyncBufReadExt as _, BufReader, Split};
use tokio::process::{Child, ChildStdout, Command};
use tonic::Status;

/// Its name as a unit.
pub(super) const JOURNAL: &str = "journal";

/// Lines of `--tail` that are kept in memory.
const MAX_TAIL: usize = 100_000;

struct JournalReader {
    child: Child,
    lines: Split<BufReader<ChildStdout>>,
    contains: String,
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(format!("cannot read the journal: {error}"))
}

impl JournalReader {
    async fn next(&mut self) -> Result<Option<Vec<u8>>, Status> {
        while let Some(mut line) = self.lines.next_segment().await.map_err(failed)? {
            if String::from_utf8_lossy(&line).contains(&self.contains) {
                line.push(b'\n');
                return Ok(Some(line));
            }
        }
        let status = self.child.wait().await.map_err(failed)?;
        if status.success() { Ok(None) } else { Err(failed("it does not have that boot")) }
    }
}

/// Reads the selected lines. `guard` is dropped with the stream.
pub(super) async fn read<G: Send>(
    request: wire::LogsRequest,
    guard: G,
) -> Result<impl Stream<Item = Result<wire::LogsReply, Status>> + use<G>, Status> {
    let wire::LogsRequest { follow, tail, since_ms, contains, previous_boot, .. } = request;
    // journalctl would count the lines before they are filtered.
    let own_tail =
        tail.filter(|_| !contains.is_empty() && !follow).map(|tail| MAX_TAIL.min(tail as usize));
    let lines = tail
        .filter(|_| own_tail.is_none())
        .map_or_else(|| "all".to_owned(), |tail| tail.to_string());
    let mut command = Command::new("journalctl");
    command.args(["--quiet", "--no-hostname", "--output=short-iso", &format!("--lines={lines}")]);
    command
        .arg(if previous_boot { "--boot=-1" } else { "--boot=0" })
        .args(follow.then_some("--follow"));
    command.args((since_ms > 0).then(|| format!("--since=-{since_ms}ms")));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let mut child = command.spawn().map_err(failed)?;
    let lines = BufReader::new(child.stdout.take().expect("it is piped")).split(b'\n');
    let (mut reader, mut last) = (JournalReader { child, lines, contains }, VecDeque::new());
    if let Some(tail) = own_tail {
        while let Some(line) = reader.next().await? {
            last.push_back(line);
            last.drain(..last.len().saturating_sub(tail));
        }
    }
    let rest = stream::try_unfold((reader, guard), async |(mut reader, guard)| {
        Ok(reader.next().await?.map(|line| (line, (reader, guard))))
    });
    let lines = stream::iter(last).map(Ok).chain(rest);
    Ok(lines.map(|line| line.map(|text| wire::LogsReply { skipped_lines: 0, text })))
}
