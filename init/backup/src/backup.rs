//! A verified backup. A snapshot is etcd's database and then its SHA-256. The database is a whole number of
//! sectors, by which etcd tells the two apart. A snapshot that was cut or padded is told by its meta pages.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};

use crate::bolt::BoltFile;
use crate::database::{self, BackupContents, OF_CLUSTER};
use crate::error::BackupError;
use crate::{secrets, unpack};

const SECTOR: u64 = 512;
const DIGEST_LENGTH: usize = 32;

/// Whether a backup may lack its checksum. One that it has is always compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChecksumRule {
    Required,
    Optional,
}

impl ChecksumRule {
    /// Returns the rule for the option `--allow-no-checksum`.
    pub const fn from_option(is_given: bool) -> Self {
        if is_given { Self::Optional } else { Self::Required }
    }
}

/// A backup whose database was read completely, without a fault.
#[derive(Debug)]
pub struct EtcdBackup {
    file: File,
    /// Bytes of the database.
    pub size: u64,
    /// SHA-256 of the database, in whatever form it came.
    pub digest: [u8; DIGEST_LENGTH],
    /// False for etcd's own `db` file, in which a changed value goes unnoticed.
    pub has_checksum: bool,
    pub contents: BackupContents,
}

impl EtcdBackup {
    /// Opens a snapshot, a database, a data directory or a pipe. A packed one takes space in the directory
    /// `scratch` until it is dropped.
    pub fn open(path: &Path, scratch: &Path, rule: ChecksumRule) -> Result<Self, BackupError> {
        Self::verify(unpack::open(path, scratch)?, rule)
    }

    /// Like [`Self::open`], for a file or a pipe that is open.
    pub fn open_file(file: File, scratch: &Path, rule: ChecksumRule) -> Result<Self, BackupError> {
        Self::verify(unpack::open_file(file, scratch)?, rule)
    }

    /// Opens what [`Self::database`] has given. It has no checksum, so the caller compares the `digest`.
    pub fn open_database(path: &Path) -> Result<Self, BackupError> {
        Self::verify(File::open(path)?, ChecksumRule::Optional)
    }

    pub(crate) fn verify(file: File, rule: ChecksumRule) -> Result<Self, BackupError> {
        let bolt = BoltFile::open(&file)?;
        let length = file.metadata()?.len();
        let (size, has_checksum) = match length % SECTOR {
            rest if rest == DIGEST_LENGTH as u64 => (length - rest, true),
            0 if bolt.begins_like_snapshot() && has_bytes_at(&file, bolt.size(), length)? => {
                (bolt.size(), true)
            }
            0 if rule == ChecksumRule::Optional => (length, false),
            0 => return Err(BackupError::NoChecksum),
            _ => return Err(BackupError::Length(length)),
        };
        let digest = sha256((&file).take(size))?;
        if has_checksum {
            let mut stated = [0; DIGEST_LENGTH];
            file.read_exact_at(&mut stated, size)?;
            if stated != digest {
                return Err(BackupError::Checksum);
            }
        }
        let contents = database::inspect(&bolt)?;
        Ok(Self { file, size, digest, has_checksum, contents })
    }

    /// Decrypts every encrypted object of Kubernetes with these names and keys. Returns their number.
    pub fn read_secrets(&self, keys: &[(String, &[u8])]) -> Result<u64, BackupError> {
        let mut count = 0;
        database::for_each_key(&BoltFile::open(&self.file)?, |entry| {
            if entry.is_encrypted() {
                secrets::check_secrets(&[entry.value], keys)?;
                count += 1;
            }
            Ok(())
        })?;
        Ok(count)
    }

    /// Returns a reader of the database from its start.
    pub fn database(&mut self) -> io::Result<impl Read> {
        self.file.rewind()?;
        Ok((&self.file).take(self.size))
    }

    /// Writes a snapshot for etcd's restore tool, with mode 0600. With a `revision`, it continues from there
    /// (see [`raise_revision`](crate::raise_revision)), and has no members and no alarms.
    pub fn write_snapshot(&mut self, to: &Path, revision: Option<i64>) -> Result<(), BackupError> {
        let mut options = OpenOptions::new();
        let mut copy =
            options.read(true).write(true).create(true).truncate(true).mode(0o600).open(to)?;
        io::copy(&mut self.database()?, &mut copy)?;
        if let Some(revision) = revision {
            database::raise(&copy, revision, &OF_CLUSTER)?;
        }
        copy.rewind()?;
        let digest = sha256(&copy)?;
        Ok(copy.write_all(&digest)?)
    }
}

/// Returns true if a checksum may be at `offset`, before a padding. bbolt extends its file with zeros.
fn has_bytes_at(file: &File, offset: u64, length: u64) -> io::Result<bool> {
    let mut found = [0; DIGEST_LENGTH];
    if offset < length {
        file.read_exact_at(&mut found, offset)?;
    }
    Ok(found != [0; DIGEST_LENGTH])
}

/// Copies a database and appends its SHA-256, which makes it a snapshot.
pub fn copy_with_checksum(mut database: impl Read, mut to: &File) -> io::Result<()> {
    let (mut context, mut buffer) = (Context::new(&SHA256), vec![0; 64 << 10]);
    loop {
        let read = database.read(&mut buffer)?;
        if read == 0 {
            return to.write_all(context.finish().as_ref());
        }
        context.update(&buffer[..read]);
        to.write_all(&buffer[..read])?;
    }
}

fn sha256(mut reader: impl Read) -> io::Result<[u8; DIGEST_LENGTH]> {
    let (mut context, mut buffer) = (Context::new(&SHA256), vec![0; 64 << 10]);
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")),
            read => context.update(&buffer[..read]),
        }
    }
}
