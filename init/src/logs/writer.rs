//! Writer of a log: appends, and rotates the files at a size limit.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use muster_files::PRIVATE_MODE;

use super::ProcessLog;

/// Appends to the current file and rotates it when it is full. Together the files hold at most
/// `max_bytes * (keep + 1)` bytes plus one chunk. Losing the tail in a power cut is accepted.
#[derive(Debug)]
pub struct LogWriter {
    log: ProcessLog,
    file: File,
    size: u64,
}

impl LogWriter {
    /// Opens the current file for appending. Creates it, readable by the owner only, if missing. Ends
    /// the last line of an earlier process.
    pub(super) fn open(log: ProcessLog) -> io::Result<Self> {
        log.find_files()?;
        let file = open_current(&log)?;
        let size = file.metadata()?.len();
        let mut writer = Self { log, file, size };
        let mut last = [0];
        let current = writer.log.files().kept.back().cloned();
        if let Some(current) = current.filter(|_| size > 0)
            && current.file.read_at(&mut last, size - 1)? == 1
            && last != *b"\n"
        {
            writer.append(b"\n")?;
        }
        Ok(writer)
    }

    /// Appends a chunk; rotates at the end of a line once the file is full.
    pub fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        let full = self.size + piece.len() as u64 >= self.log.0.config.max_bytes;
        let cut = match memchr::memrchr(b'\n', piece) {
            Some(end) if full => end + 1,
            _ => piece.len(),
        };
        self.append(&piece[..cut])?;
        if full {
            self.rotate()?;
            self.append(&piece[cut..])?;
        }
        Ok(())
    }

    fn append(&mut self, piece: &[u8]) -> io::Result<()> {
        if piece.is_empty() {
            return Ok(());
        }
        self.file.write_all(piece)?;
        self.size += piece.len() as u64;
        let lines = memchr::memchr_iter(b'\n', piece).count() as u64;
        self.log.files().lines += lines;
        self.log.0.changes.send_replace(());
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        // It is missing if the last rotation could not create it.
        if self.log.path().try_exists()? {
            self.set_aside()?;
        }
        self.file = open_current(&self.log)?;
        self.size = self.file.metadata()?.len();
        Ok(())
    }

    fn set_aside(&self) -> io::Result<()> {
        let config = &self.log.0.config;
        for older in (1..config.keep).rev() {
            match fs::rename(config.numbered(older), config.numbered(older + 1)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        if config.keep == 0 {
            fs::remove_file(&config.path)
        } else {
            fs::rename(&config.path, config.numbered(1))
        }
    }
}

/// Opens the current file for appending, and lists it if it is a new one.
fn open_current(log: &ProcessLog) -> io::Result<File> {
    let config = &log.0.config;
    let file =
        OpenOptions::new().append(true).create(true).mode(PRIVATE_MODE).open(&config.path)?;
    let is_listed = match log.files().kept.back() {
        Some(current) => current.is_same(&file)?,
        None => false,
    };
    if !is_listed {
        let current = File::open(&config.path)?;
        let mut files = log.files();
        files.push(current);
        while files.kept.len() > usize::from(config.keep) + 1 {
            files.kept.pop_front();
        }
        drop(files);
        log.0.changes.send_replace(());
    }
    Ok(file)
}
