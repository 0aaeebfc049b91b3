//! Output of processes: kept in files of bounded size, with the last lines in memory. One writer appends
//! to a [`ProcessLog`], any number of readers follow it at their own pace.

#[cfg(test)]
mod fuzz;
mod klog;
mod last_lines;
mod reader;
mod select;
mod timestamp;
mod writer;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tokio::sync::watch;

pub use klog::{UNITS_ZONE, klog_time};
pub use last_lines::LastLines;
pub use reader::{LogFileReader, LogPiece};
pub use select::LogFilter;
pub use writer::LogWriter;

/// Path and retention of one process's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// The current file; older ones have `.1`, `.2`, … appended to the name.
    pub path: PathBuf,
    /// Size in bytes at which the file is rotated.
    pub max_bytes: u64,
    /// Number of older files kept.
    pub keep: u8,
}

impl LogConfig {
    /// The default limits: 8 MiB and one older file.
    pub fn new(path: PathBuf) -> Self {
        Self { path, max_bytes: 8 << 20, keep: 1 }
    }

    /// Path of an older file; of the current one for 0.
    fn numbered(&self, number: u8) -> PathBuf {
        if number == 0 {
            return self.path.clone();
        }
        let mut path = OsString::from(&self.path);
        path.push(format!(".{number}"));
        path.into()
    }
}

/// The log of one process, across its restarts. Cloneable: the clones are the same log.
#[derive(Debug, Clone)]
pub struct ProcessLog(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    config: LogConfig,
    files: Mutex<Files>,
    /// Notified after each change of the files.
    changes: watch::Sender<()>,
}

/// The files that exist, oldest first. The last one is the current one.
#[derive(Debug, Default)]
struct Files {
    kept: VecDeque<Arc<LogFile>>,
    /// Number of the next file, in the order of their creation.
    next: u64,
    /// Lines that writers of this process have written.
    lines: u64,
}

/// One file, open for reading: its content stays readable when it is deleted.
#[derive(Debug)]
struct LogFile {
    number: u64,
    file: File,
    /// [`Files::lines`] when it became the current file, and when it ceased to be.
    lines_before: u64,
    lines_after: OnceLock<u64>,
}

impl LogFile {
    fn is_same(&self, other: &File) -> io::Result<bool> {
        let (own, other) = (self.file.metadata()?, other.metadata()?);
        Ok((own.dev(), own.ino()) == (other.dev(), other.ino()))
    }
}

impl ProcessLog {
    /// Creates the handle. Opens no file.
    pub fn new(config: LogConfig) -> Self {
        Self(Arc::new(Shared { config, files: Mutex::default(), changes: watch::Sender::new(()) }))
    }

    /// Path of the current file.
    pub fn path(&self) -> &Path {
        &self.0.config.path
    }

    /// Returns the number of lines that were written since this handle was created.
    pub fn lines_written(&self) -> u64 {
        self.files().lines
    }

    /// Opens the current file for appending; creates it if it is missing. There is one writer at a time.
    /// Blocks on the disk.
    pub fn writer(&self) -> io::Result<LogWriter> {
        LogWriter::open(self.clone())
    }

    /// Returns a reader of the selected lines. It reads on from there. Blocks on the disk: reads the files
    /// once.
    pub fn reader(&self, selection: &LogFilter) -> io::Result<LogFileReader> {
        LogFileReader::open(self.clone(), selection)
    }

    /// A panic leaves the list as it is: each change is one step.
    fn files(&self) -> MutexGuard<'_, Files> {
        self.0.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds the files that an earlier process has left.
    fn find_files(&self) -> io::Result<()> {
        let mut files = self.files();
        if !files.kept.is_empty() {
            return Ok(());
        }
        for number in (0..=self.0.config.keep).rev() {
            match File::open(self.0.config.numbered(number)) {
                Ok(file) => files.push(file),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Files {
    fn push(&mut self, file: File) {
        let (number, lines_before) = (self.next, self.lines);
        self.next += 1;
        if let Some(former) = self.kept.back() {
            // It is set once: a file is followed by one other.
            former.lines_after.set(lines_before).ok();
        }
        let lines_after = OnceLock::new();
        self.kept.push_back(Arc::new(LogFile { number, file, lines_before, lines_after }));
    }
}

#[cfg(test)]
mod tests;
