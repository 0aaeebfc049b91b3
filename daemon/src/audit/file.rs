//! Appends every entry of the audit log to a file, as lines of JSON, so that none is lost when the cluster
//! evicts it. The last line says how far the file goes, so each entry is written once, also when nodes restart or the
//! leader changes.

use std::convert::Infallible;
use std::fs::OpenOptions;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::FetchAuditRequest;
use muster_services::node::node_client::NodeClient;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::{ClusterId, LogIndex, Timeline, UnixMillis};
use muster_units::logs::{LogConfig, LogWriter, ProcessLog};
use rand::seq::IteratorRandom as _;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::process::clock;
use crate::raft::RaftGroup;
use crate::raft::codec::decode;
use crate::status::StatusWriter;
use muster_state::{AuditAction, AuditEntry, AuditExport};

/// Size in bytes at which the file is rotated, and the number of older files: 96 MiB in all.
const MAX_BYTES: u64 = 16 << 20;
const KEEP: u8 = 5;

/// Bytes at the end of a file in which its last line is searched. A line is shorter.
const TAIL: u64 = 16 << 10;

/// Delay before the next attempt after an error.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Interval at which a worker asks for entries, and the feature level from which it does.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const FETCH_LEVEL: u32 = 3;

/// Pause after a write, so that a busy cluster does not wake a thread for each command.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// One line of the file: the fields of `musterctl audit -f -o json`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Line<'a> {
    index: LogIndex,
    time: String,
    actor: &'a str,
    operator_key: Option<String>,
    address: Option<String>,
    action: &'a str,
    subject: &'a str,
    outcome: &'a str,
}

/// The part of a line by which the file continues.
#[derive(Debug, Deserialize)]
struct Written {
    index: LogIndex,
}

impl<'a> Line<'a> {
    fn of(entry: &'a AuditEntry) -> Self {
        Self {
            index: entry.index,
            time: entry.time.to_rfc3339(),
            actor: &entry.actor,
            operator_key: entry.origin.map(|origin| origin.key.to_string()),
            address: entry.origin.map(|origin| origin.address.to_string()),
            action: &entry.action,
            subject: &entry.subject,
            outcome: &entry.outcome,
        }
    }
}

/// The file, and the log index up to which it is complete.
#[derive(Debug)]
struct AuditFile {
    file: LogWriter,
    written: LogIndex,
    /// File that keeps that index while the last line is far older, as on a worker.
    cursor: PathBuf,
    /// The index that a restart would continue at.
    saved: LogIndex,
    /// The timeline that `written` refers to, and the file that keeps it. `None` until one is known.
    timeline: Option<Timeline>,
    timeline_file: PathBuf,
}

impl AuditFile {
    /// Opens the file. Removes the rest of a line that a power cut or a full disk left behind.
    fn open(path: &Path) -> io::Result<Self> {
        path.parent().map(std::fs::create_dir_all).transpose()?;
        let config = LogConfig { path: path.to_owned(), max_bytes: MAX_BYTES, keep: KEEP };
        let last = match last_entry(path)? {
            Some(index) => Some(index),
            // The file is empty after a rotation.
            None => last_entry(&PathBuf::from(format!("{}.1", path.display())))?,
        };
        let cursor = PathBuf::from(format!("{}.cursor", path.display()));
        let saved = std::fs::read_to_string(&cursor).ok().and_then(|text| decode_cursor(&text));
        let written = last.map_or_default(|last| last.max(saved.unwrap_or_default()));
        let timeline_file = PathBuf::from(format!("{}.timeline", path.display()));
        let timeline = std::fs::read_to_string(&timeline_file).ok();
        let timeline = timeline.and_then(|text| text.parse().ok()).map(Timeline);
        let file = ProcessLog::new(config).writer()?;
        Ok(Self { file, written, cursor, saved: written, timeline, timeline_file })
    }

    /// Opens the file for the log of this cluster. That of another one, such as before a restore, has other indexes.
    fn open_for(path: &Path, cluster: ClusterId) -> io::Result<Self> {
        let (mut file, record) =
            (Self::open(path)?, PathBuf::from(format!("{}.cluster", path.display())));
        let line = format!("{cluster}\n");
        match std::fs::read(&record) {
            Ok(known) if known.starts_with(line.as_bytes()) => return Ok(file),
            Ok(_) => {
                muster_files::replace(&file.cursor, b"0", 0o600)?;
                file.set_timeline(Timeline::default())?;
                file.write(&other_cluster(cluster, clock::now_millis()))?;
                std::fs::File::open(path)?.sync_all()?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        muster_files::replace(&record, line.as_bytes(), 0o600)?;
        Ok(file)
    }

    /// Appends the entries that the file does not have.
    fn append(&mut self, export: &AuditExport) -> io::Result<()> {
        if !self.follow_timeline(export)? {
            return Ok(());
        }
        let (written, evicted) = (self.written, export.evicted_index);
        if written > LogIndex::default() && evicted > written {
            self.write(&missing(written, evicted, export.time))?;
        }
        for entry in export.entries.iter().filter(|entry| entry.index > written) {
            self.write(entry)?;
        }
        self.written = self.written.max(export.index);
        if evicted > self.saved {
            muster_files::replace(&self.cursor, self.written.0.to_string().as_bytes(), 0o600)
                .map_err(io::Error::other)?;
            self.saved = self.written;
        }
        Ok(())
    }

    /// Goes back to a recovery that has given the indexes of written entries to others. Returns true if the export
    /// continues the file.
    fn follow_timeline(&mut self, export: &AuditExport) -> io::Result<bool> {
        let Some(timeline) = export.timeline.filter(|_| export.timeline != self.timeline) else {
            return Ok(true);
        };
        // An earlier one is that of a restored state directory.
        let is_later = self.timeline.is_some_and(|known| known < timeline);
        let reused = export.recovered_index.filter(|it| is_later && *it <= self.written);
        if let Some(index) = reused {
            muster_files::replace(&self.cursor, b"0", 0o600)?;
            self.write(&other_timeline(index, export.time))?;
        }
        self.set_timeline(timeline)?;
        Ok(reused.is_none())
    }

    fn set_timeline(&mut self, timeline: Timeline) -> io::Result<()> {
        muster_files::replace(&self.timeline_file, timeline.to_string().as_bytes(), 0o600)?;
        self.timeline = Some(timeline);
        Ok(())
    }

    fn write(&mut self, entry: &AuditEntry) -> io::Result<()> {
        let mut line = serde_json::to_vec(&Line::of(entry))?;
        line.push(b'\n');
        self.file.write(&line)?;
        self.written = entry.index;
        self.saved = entry.index;
        Ok(())
    }
}

/// Returns the index in the first line of a cursor file. Later lines are for newer versions.
fn decode_cursor(text: &str) -> Option<LogIndex> {
    text.lines().next()?.parse().ok().map(LogIndex)
}

/// An entry of the file only: this node was away while the cluster evicted entries that it had not written.
fn missing(after: LogIndex, until: LogIndex, time: UnixMillis) -> AuditEntry {
    AuditEntry {
        index: after,
        time,
        actor: "cluster".to_owned(),
        action: AuditAction::MissEntries.to_string(),
        subject: format!("log entries {after} to {until}"),
        outcome: "some entries may be missing here; the files of the other nodes have them"
            .to_owned(),
        origin: None,
    }
}

/// An entry of the file only: the log of another cluster follows, from its beginning.
fn other_cluster(cluster: ClusterId, time: UnixMillis) -> AuditEntry {
    AuditEntry {
        subject: format!("cluster {cluster}"),
        outcome: "the lines above are from another cluster; the indexes begin again".to_owned(),
        ..missing(LogIndex::default(), LogIndex::default(), time)
    }
}

/// An entry of the file only: the log continues with the recovery at `index`.
fn other_timeline(index: LogIndex, time: UnixMillis) -> AuditEntry {
    let before = LogIndex(index.0.saturating_sub(1));
    AuditEntry {
        subject: format!("log entries from {index}"),
        outcome: "a recovery has undone those above; their indexes are used again".to_owned(),
        ..missing(before, before, time)
    }
}

/// Returns the index in the last line of a file, after it has removed an incomplete line. `None` without a
/// file or a line.
fn last_entry(path: &Path) -> io::Result<Option<LogIndex>> {
    let mut file = match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let length = file.metadata()?.len();
    let start = length.saturating_sub(TAIL);
    file.seek(SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    file.take(TAIL).read_to_end(&mut tail)?;
    let mut end = tail.len();
    loop {
        let complete = tail[..end].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let body = tail[..complete].trim_ascii_end();
        let begin = body.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let written = serde_json::from_slice::<Written>(&body[begin..]);
        if written.is_ok() || complete == 0 {
            if start + complete as u64 != length {
                OpenOptions::new().write(true).open(path)?.set_len(start + complete as u64)?;
            }
            return Ok(written.ok().map(|written| written.index));
        }
        // Not a line of ours: a power cut can leave other bytes.
        end = begin;
    }
}

/// The place where a node reads the audit log.
#[derive(Debug)]
pub enum AuditSource {
    Replica(Box<RaftGroup>),
    /// For a worker: any control-plane node of the directory.
    ControlPlane(Endpoint, watch::Receiver<Arc<ClusterTrust>>),
}

impl AuditSource {
    /// Waits for the part of the log after an index. `None` if it cannot be read now.
    async fn read(&self, after: LogIndex, status: &StatusWriter) -> Option<AuditExport> {
        match self {
            Self::Replica(group) => {
                group.watch_state().wait_for(|state| state.index() > after).await.ok()?;
                Some(group.state().export_audit(after))
            }
            Self::ControlPlane(endpoint, trust) => {
                sleep(POLL_INTERVAL).await;
                // An older control-plane node would take the call for an attack.
                let view = status
                    .reader()
                    .cluster_view()
                    .filter(|view| view.feature_level >= FETCH_LEVEL)?;
                let peer = *trust.borrow().control_plane().choose(&mut rand::rng())?.0;
                let mut client = NodeClient::new(endpoint.channel(peer));
                let reply =
                    timeout(RETRY_DELAY, client.fetch_audit(FetchAuditRequest { after: after.0 }));
                let export: AuditExport =
                    decode(&reply.await.ok()?.ok()?.into_inner().export, "audit entries").ok()?;
                // Around a recovery, the nodes have different logs.
                export.timeline.is_none_or(|it| it.0 == view.timeline).then_some(export)
            }
        }
    }
}

/// Writes the file until `stop`.
pub async fn run(
    path: PathBuf,
    source: AuditSource,
    status: StatusWriter,
    stop: CancellationToken,
) {
    while let Some(Err(error)) = stop.run_until_cancelled(copy(&path, &source, &status)).await {
        let problem = format!("its audit file: cannot write {}: {error}", path.display());
        if status.set_audit_problem(Some(problem.clone())) {
            warn!(problem, "the audit log is not written to its file");
        }
        stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
    }
}

/// Opens the file, and appends to it until that fails.
async fn copy(path: &Path, source: &AuditSource, status: &StatusWriter) -> io::Result<Infallible> {
    let (owned, cluster) = (path.to_owned(), status.reader().get(|node| node.cluster));
    let cluster = cluster.ok_or_else(|| io::Error::other("this node is in no cluster"))?;
    let mut file = spawn_blocking(move || AuditFile::open_for(&owned, cluster)).await??;
    // The first part ends with the last line at least, so it comes without a change of the log.
    let mut after = LogIndex(file.written.0.saturating_sub(1));
    loop {
        let export = source.read(after, status).await;
        if export.is_none() {
            debug!("the audit log cannot be read now");
            sleep(POLL_INTERVAL).await;
        }
        file = spawn_blocking(move || {
            export.iter().try_for_each(|export| file.append(export)).map(|()| file)
        })
        .await??;
        after = file.written;
        if status.set_audit_problem(None) {
            info!(path = %path.display(), "the audit log is written to its file");
        }
        sleep(BATCH_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use muster_state::Command;
    use muster_state::command::RecordAudit;
    use muster_state::fixtures::{TestReplica, id};

    use super::*;

    fn act(replica: &mut TestReplica, subject: &str) {
        replica.done(Command::RecordAudit(RecordAudit {
            by: id(1),
            operator: None,
            action: "refuse-stranger".to_owned(),
            subject: subject.to_owned(),
            outcome: "refused".to_owned(),
            address: None,
            is_denial: false,
        }));
    }

    fn subjects(path: &Path) -> Vec<String> {
        let text = fs::read_to_string(path).unwrap();
        let parse = |line| serde_json::from_str::<serde_json::Value>(line).unwrap();
        text.lines().map(|line| parse(line)["subject"].as_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn each_entry_is_written_once_whatever_the_last_writer_left_behind() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.jsonl");
        let mut replica = TestReplica::founded(1);
        act(&mut replica, "one");
        AuditFile::open(&path).unwrap().append(&replica.state.export_audit(LogIndex(0))).unwrap();
        for (subject, left) in
            [("two", &b""[..]), ("three", b"{\"index\":99,\"ti"), ("four", b"\0\0\0\0\n\0\0")]
        {
            act(&mut replica, subject);
            let text = [&fs::read(&path).unwrap(), left].concat();
            fs::write(&path, text).unwrap();
            let mut file = AuditFile::open(&path).unwrap();
            file.append(&replica.state.export_audit(LogIndex(0))).unwrap();
            file.append(&replica.state.export_audit(LogIndex(0))).unwrap();
        }
        assert_eq!(subjects(&path), ["cluster demo", "one", "two", "three", "four"]);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        // Empty after a rotation.
        fs::rename(&path, directory.path().join("audit.jsonl.1")).unwrap();
        act(&mut replica, "five");
        AuditFile::open(&path).unwrap().append(&replica.state.export_audit(LogIndex(0))).unwrap();
        assert_eq!(subjects(&path), ["five"]);
    }

    /// The bug: the file lacked the entries whose indexes the lost ones had.
    #[test]
    fn the_file_follows_a_recovery_and_a_restored_state_directory() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.jsonl");
        let [mut lost, mut survivor] = [(); 2].map(|()| TestReplica::founded(1));
        let copy = |export: &dyn Fn(LogIndex) -> AuditExport| {
            let mut file = AuditFile::open(&path).unwrap();
            for _ in 0..2 {
                file.append(&export(file.written)).unwrap();
            }
        };
        act(&mut lost, "lost");
        copy(&|after| lost.state.export_audit(after));
        act(&mut survivor, "recovery");
        let (timeline, recovered_index) = (Some(Timeline(7)), Some(survivor.state.index()));
        copy(&|after| AuditExport {
            timeline,
            recovered_index,
            ..survivor.state.export_audit(after)
        });
        act(&mut lost, "late");
        copy(&|after| lost.state.export_audit(after));
        let found = subjects(&path);
        assert_eq!([&found[1], &found[3], &found[4]], ["lost", "recovery", "late"]);
        assert_eq!(found.len(), 5, "{found:?}");
    }

    #[test]
    fn a_node_that_was_away_for_too_long_says_that_entries_may_be_missing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.jsonl");
        let mut replica = TestReplica::founded(1);
        act(&mut replica, "first");
        AuditFile::open(&path).unwrap().append(&replica.state.export_audit(LogIndex(0))).unwrap();
        for number in 0..=muster_state::limits::MAX_AUDIT_REJECTIONS + 1 {
            act(&mut replica, &number.to_string());
        }
        AuditFile::open(&path).unwrap().append(&replica.state.export_audit(LogIndex(0))).unwrap();
        let subjects = subjects(&path);
        assert_eq!(subjects[..2], ["cluster demo", "first"]);
        assert!(subjects[2].starts_with("log entries 2 to "), "{}", subjects[2]);
        assert_eq!(subjects.last().unwrap(), "501");
    }

    /// The audit log had a sanitiser of its own, which kept this character.
    #[test]
    fn an_entry_cannot_reverse_the_direction_of_writing() {
        let mut replica = TestReplica::founded(1);
        act(&mut replica, "a\u{202e}b");
        assert_eq!(replica.state.audit().last().unwrap().subject, "a b");
    }

    #[test]
    fn a_line_is_read_as_it_was_written() {
        let entry = missing(LogIndex(3), LogIndex(7), UnixMillis::from_millis(1_700_000_000_000));
        let line = serde_json::to_vec(&Line::of(&entry)).unwrap();
        let current = muster_compat::check("node/audit-line-millis.json", &line);
        for sample in [current, muster_compat::sample("node/audit-line.json")] {
            let newer = muster_compat::with_new_fields_json(&sample, &[]);
            assert_eq!(serde_json::from_slice::<Written>(&newer).unwrap().index, entry.index);
        }
    }

    /// One entry at index 5, from a log that was read up to 90 and is evicted up to 40.
    fn of_worker() -> AuditExport {
        let [actor, action, subject, outcome] =
            ["node cp-1", "admit", "node worker-1", "ok"].map(str::to_owned);
        let time = UnixMillis::default();
        let entry =
            AuditEntry { index: LogIndex(5), time, actor, action, subject, outcome, origin: None };
        let (index, evicted_index) = (LogIndex(90), LogIndex(40));
        let (timeline, recovered_index) = (None, None);
        AuditExport { entries: vec![entry], index, evicted_index, time, timeline, recovered_index }
    }

    #[test]
    fn a_restarted_worker_reports_no_gap_in_what_it_has_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.jsonl");
        for _ in 0..2 {
            AuditFile::open(&path).unwrap().append(&of_worker()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 1);
    }

    /// The bug: after a restore, nothing was written until the new log had passed the last index of the old one.
    #[test]
    fn the_log_of_another_cluster_is_written_from_its_beginning() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.jsonl");
        let open =
            |number| AuditFile::open_for(&path, ClusterId::from_bytes([number; 32])).unwrap();
        open(1).append(&of_worker()).unwrap();
        let record = directory.path().join("audit.jsonl.cluster");
        let sample = muster_compat::check("node/audit-cluster.txt", &fs::read(&record).unwrap());
        fs::write(record, [&sample[..], b"a new line\n"].concat()).unwrap();
        assert_eq!(open(1).written, LogIndex(90));
        assert_eq!([open(2).written, open(2).written], [LogIndex(0); 2]);
        open(2).append(&of_worker()).unwrap();
        let marker = format!("cluster {}", ClusterId::from_bytes([2; 32]));
        assert_eq!(subjects(&path), ["node worker-1", &marker, "node worker-1"]);
    }

    #[test]
    fn a_cursor_of_this_or_a_later_version_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.jsonl");
        let cursor = directory.path().join("audit.jsonl.cursor");
        AuditFile::open(&path).unwrap().append(&of_worker()).unwrap();
        let sample = muster_compat::check("node/audit-cursor.txt", &fs::read(&cursor).unwrap());
        for later in [&b""[..], b"\n", b"\nnewer 7\n"] {
            fs::write(&cursor, [sample.as_slice(), later].concat()).unwrap();
            assert_eq!(AuditFile::open(&path).unwrap().written, LogIndex(90));
        }
    }

    #[test]
    fn an_export_of_this_or_a_later_version_is_read() {
        let sample = muster_compat::check(
            "state/audit-export.hex",
            &crate::raft::codec::encode(&of_worker()),
        );
        for bytes in [muster_compat::with_new_fields_msgpack(&sample, &[]), sample] {
            assert_eq!(decode::<AuditExport>(&bytes, "export").unwrap(), of_worker());
        }
    }
}
