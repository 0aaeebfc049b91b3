//! Finds the database in a backup. Formats are told by their content, and may be nested. No name in an archive
//! becomes a path: copies are files without a name.

use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::path::Path;

use flate2::read::MultiGzDecoder;

use crate::bolt::has_signature;
use crate::error::BackupError;

/// Most formats around a database.
const MAX_DEPTH: usize = 4;

/// Largest unpacked file in bytes: four times etcd's quota.
const MAX_SIZE: u64 = 32 << 30;

/// Places of the database in a copy of etcd's data directory, or of a part of it.
const IN_DIRECTORY: [&str; 3] = ["member/snap/db", "snap/db", "db"];

/// First bytes of other formats, with a description and the command that removes them.
const UNSUPPORTED: [(&[u8], &str, &str); 7] = [
    (b"\xfd7zXZ", "compressed with xz", "xz --decompress"),
    (b"BZh", "compressed with bzip2", "bzip2 --decompress"),
    (b"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -d"),
    (b"age-encryption.org", "encrypted with age", "age --decrypt"),
    (b"-----BEGIN AGE", "encrypted with age", "age --decrypt"),
    (b"-----BEGIN PGP", "encrypted with OpenPGP", "gpg --decrypt"),
    (b"Salted__", "encrypted with OpenSSL", "openssl enc -d"),
];

/// Opens the bbolt file at `path`, or unpacks it into `scratch`.
pub(crate) fn open(path: &Path, scratch: &Path) -> Result<File, BackupError> {
    let mut file = File::open(path)?;
    if file.metadata()?.is_dir() {
        let found = IN_DIRECTORY.iter().map(|place| path.join(place)).find(|db| db.is_file());
        file = File::open(found.ok_or(BackupError::NoDatabase)?)?;
    }
    open_file(file, scratch)
}

/// Returns a regular file as it is, and a copy of a pipe.
pub(crate) fn seekable(file: File, scratch: &Path) -> Result<File, BackupError> {
    if file.metadata()?.is_file() {
        return Ok(file);
    }
    Unpacker { format: "piped", scratch }.copy(file)
}

/// Like [`open`], for a file or a pipe that is open.
pub(crate) fn open_file(file: File, scratch: &Path) -> Result<File, BackupError> {
    let mut file = seekable(file, scratch)?;
    for _ in 0..=MAX_DEPTH {
        file.rewind()?;
        let start = first_bytes(&mut file)?;
        file.rewind()?;
        let unpacker = |format| Unpacker { format, scratch };
        file = match start.as_slice() {
            [] => return Err(BackupError::Empty),
            start if has_signature(start) => return Ok(file),
            [0x1f, 0x8b, ..] => unpacker("gzip").copy(MultiGzDecoder::new(file))?,
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                unpacker("zstd").copy(zstd::Decoder::new(file)?)?
            }
            [b'P', b'K', 3 | 5, ..] => unpacker("zip").zip(file)?,
            start if start.get(257..262) == Some(b"ustar") => unpacker("tar").tar(file)?,
            start => {
                let known = UNSUPPORTED.into_iter().find(|(magic, ..)| start.starts_with(magic));
                let (_, format, command) = known.ok_or(BackupError::Unknown)?;
                return Err(BackupError::Unsupported { format, command });
            }
        };
    }
    Err(BackupError::Unknown)
}

fn first_bytes(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    reader.take(512).read_to_end(&mut start)?;
    Ok(start)
}

/// Removes one format.
pub(crate) struct Unpacker<'a> {
    pub(crate) format: &'static str,
    pub(crate) scratch: &'a Path,
}

impl Unpacker<'_> {
    fn damaged(&self, cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> BackupError {
        BackupError::Unpack { format: self.format, source: io::Error::other(cause) }
    }

    fn unwritable(&self, source: io::Error) -> BackupError {
        BackupError::Temporary { directory: self.scratch.display().to_string(), source }
    }

    /// Unlike [`io::copy`], tells a full disk from a damaged backup.
    pub(crate) fn copy(&self, mut reader: impl Read) -> Result<File, BackupError> {
        let mut copy = tempfile::tempfile_in(self.scratch).map_err(|e| self.unwritable(e))?;
        let mut buffer = vec![0; 64 << 10];
        while copy.stream_position()? <= MAX_SIZE {
            match reader.read(&mut buffer).map_err(|e| self.damaged(e))? {
                0 => return Ok(copy.rewind().map(|()| copy)?),
                read => copy.write_all(&buffer[..read]).map_err(|e| self.unwritable(e))?,
            }
        }
        Err(self.unwritable(io::ErrorKind::FileTooLarge.into()))
    }

    fn zip(&self, file: File) -> Result<File, BackupError> {
        let mut archive = zip::ZipArchive::new(file).map_err(|e| self.damaged(e))?;
        let mut found = None;
        for index in 0..archive.len() {
            let entry = archive.by_index(index).map_err(|e| self.damaged(e))?;
            let name = String::from_utf8_lossy(entry.name_raw()).into_owned();
            self.consider(name, entry, &mut found)?;
        }
        found.map(|(_, file)| file).ok_or(BackupError::NoDatabase)
    }

    fn tar(&self, file: File) -> Result<File, BackupError> {
        let mut found = None;
        for entry in tar::Archive::new(file).entries()? {
            let entry = entry.map_err(|e| self.damaged(e))?;
            let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            self.consider(name, entry, &mut found)?;
        }
        found.map(|(_, file)| file).ok_or(BackupError::NoDatabase)
    }

    /// Copies an entry of an archive if it is a database, and refuses a second one.
    fn consider(
        &self,
        name: String,
        mut entry: impl Read,
        found: &mut Option<(String, File)>,
    ) -> Result<(), BackupError> {
        let start = first_bytes(&mut entry).map_err(|e| self.damaged(e))?;
        // Next to its database, etcd has those that it is receiving or defragmenting.
        let is_leftover = name.rsplit_once("member/snap/").is_some_and(|(_, file)| file != "db");
        if is_leftover || !has_signature(&start) {
            return Ok(());
        }
        if let Some((first, _)) = found.take() {
            return Err(BackupError::Several(first, name));
        }
        *found = Some((name, self.copy(start.as_slice().chain(entry))?));
        Ok(())
    }
}
