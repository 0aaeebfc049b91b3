//! Sends etcd's data in maintenance mode. It reads nothing of Raft's and writes nothing, so it works on a damaged or full disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use muster_config::DEFAULT_STATE_DIR;
use rustix::fs::{FlockOperation, flock};

use crate::repair::require_state;
use crate::run::run;

/// Time for etcd to end after `musterd`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends the size in eight bytes, and then etcd's database or the newest saved snapshot. For the database, `musterd` is stopped
/// meanwhile: also one that has failed starts its etcd again every few seconds. `consent` is asked before anything stops.
pub fn send(
    is_snapshot: bool,
    to: &mut dyn Write,
    consent: impl FnOnce() -> Result<()>,
) -> Result<String> {
    let state = Path::new(DEFAULT_STATE_DIR);
    // Nothing is stopped on a node that has no database.
    let found = require_state().and_then(|_| newest(state, is_snapshot));
    let found = found.and_then(|path| consent().map(|()| path));
    if is_snapshot || found.is_err() {
        return send_file(found.and_then(|path| open(&path, EXIT_TIMEOUT)), to);
    }
    let unit = run("systemctl", &["show", "--value", "--property=ActiveState", "musterd"]);
    let was_stopped = unit.is_ok_and(|unit| matches!(unit.trim(), "inactive" | "failed"));
    let stopped = run("systemctl", &["stop", "musterd"]);
    let opened = stopped.and_then(|_| open(&newest(state, false)?, EXIT_TIMEOUT));
    let sent = send_file(opened, to);
    if was_stopped {
        return sent;
    }
    // The backup is good either way.
    match run("systemctl", &["start", "--no-block", "musterd"]) {
        Ok(_) => sent,
        Err(why) => {
            sent.map(|sent| format!("{sent}; it needs `musterctl os reboot ADDRESS`: {why:#}"))
        }
    }
}

/// A file that cannot be inspected is an error: an older one would pass for the newest.
fn newest(state: &Path, is_snapshot: bool) -> Result<PathBuf> {
    let directory = state.join(if is_snapshot { "snapshots" } else { "etcd" });
    let is_absent =
        |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    let entries = match fs::read_dir(&directory).and_then(Iterator::collect) {
        Err(error) if is_absent(&error) => Vec::<fs::DirEntry>::new(),
        listed => listed.with_context(|| format!("cannot read {}", directory.display()))?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = if is_snapshot { entry.path() } else { entry.path().join("member/snap/db") };
        if is_snapshot && path.extension().is_none_or(|ending| ending != "db") {
            continue;
        }
        match path.metadata().and_then(|about| about.modified()) {
            Err(error) if is_absent(&error) => {}
            modified => files
                .push((modified.with_context(|| format!("cannot read {}", path.display()))?, path)),
        }
    }
    let newest = files.into_iter().max().map(|(_, path)| path);
    newest.with_context(|| format!("it has nothing of etcd in {}", directory.display()))
}

/// Returns the file and its size. etcd locks its database while it runs, so with this lock none writes or starts.
fn open(path: &Path, timeout: Duration) -> Result<(u64, File)> {
    let (what, end) = (format!("read {}", path.display()), Instant::now() + timeout);
    let file = File::open(path).with_context(|| format!("cannot {what}"))?;
    while flock(&file, FlockOperation::NonBlockingLockShared).is_err() {
        if Instant::now() >= end {
            bail!("its etcd does not stop; use --snapshot, or `musterctl os reboot ADDRESS`");
        }
        sleep(Duration::from_millis(100));
    }
    Ok((file.metadata().with_context(|| format!("cannot {what}"))?.len(), file))
}

fn send_file(opened: Result<(u64, File)>, to: &mut dyn Write) -> Result<String> {
    to.write_all(&opened.as_ref().map_or(0, |(size, _)| *size).to_be_bytes())
        .context("cannot send the backup")?;
    let (size, file) = opened?;
    io::copy(&mut file.take(size), to).context("cannot send the backup")?;
    Ok(format!("has sent {size} bytes, which `musterctl etcd restore` takes"))
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn the_newest_database_is_sent_only_while_no_etcd_has_it() {
        let state = tempfile::tempdir().unwrap();
        newest(state.path(), false).unwrap_err();
        let database = |generation: &str| {
            let directory = state.path().join(format!("etcd/{generation}/member/snap"));
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("db"), generation).unwrap();
            File::open(directory.join("db")).unwrap()
        };
        database("g9").set_modified(UNIX_EPOCH).unwrap();
        let of_etcd = database("g10");
        fs::write(state.path().join("etcd/g10.started"), "").unwrap();
        let path = newest(state.path(), false).unwrap();

        flock(&of_etcd, FlockOperation::LockExclusive).unwrap();
        let mut sent = Vec::new();
        send_file(open(&path, Duration::ZERO), &mut sent).unwrap_err();
        assert_eq!(sent, [0; 8]);

        flock(&of_etcd, FlockOperation::Unlock).unwrap();
        let opened = open(&path, Duration::ZERO);
        flock(&of_etcd, FlockOperation::NonBlockingLockExclusive).unwrap_err();
        send_file(opened, &mut sent).unwrap();
        assert_eq!(&sent[8..], b"\0\0\0\0\0\0\0\x03g10");

        std::os::unix::fs::symlink("g11", state.path().join("etcd/g11")).unwrap();
        newest(state.path(), false).unwrap_err();
    }
}
