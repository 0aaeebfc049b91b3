//! A compressed tar archive in memory.

use std::io::{self, Write as _};

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, Header};

/// An archive whose files are all in one directory.
pub(super) struct Archive {
    tar: Builder<GzEncoder<Vec<u8>>>,
    directory: String,
    /// Seconds since 1970, of every file.
    time: u64,
}

impl Archive {
    pub(super) fn new(directory: String, time: u64) -> Self {
        let tar = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        Self { tar, directory, time }
    }

    pub(super) fn add(&mut self, name: &str, text: &str) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.time);
        let path = format!("{}/{name}", self.directory);
        self.tar.append_data(&mut header, path, text.as_bytes())
    }

    pub(super) fn finish(self) -> io::Result<Vec<u8>> {
        let mut compressed = self.tar.into_inner()?;
        compressed.flush()?;
        compressed.finish()
    }
}
