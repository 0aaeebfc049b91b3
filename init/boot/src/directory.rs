//! The directory `slots` of a state directory: the boot record, its lock, and a directory for each slot.
//! Absent until the first release is installed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use muster_files::{PRIVATE_MODE, WriteError};
use rustix::fs::{FlockOperation, flock};

use crate::digest::Digest;
use crate::lineage::Lineage;
use crate::record::{BootRecord, BootSlot, SlotContent};
use crate::record_file::{MAX_RECORD, ParseError, encode, encode_lineage, parse, parse_lineage};
use crate::{EARLIER_MUSTERD, MUSTERD};

/// Error of reading or writing the boot record, or of reading the feature level.
#[derive(Debug, thiserror::Error)]
pub enum SlotError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot use {}", path.display())]
    Parse { path: PathBuf, source: ParseError },
    #[error("cannot lock {}", path.display())]
    Lock { path: PathBuf, source: io::Error },
    #[error("cannot create {}", path.display())]
    Link { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Reason why an installed program must not run.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} is damaged; install the release again", path.display())]
    Damaged { path: PathBuf },
}

/// Compares a program with its digest.
pub(crate) fn check_program(path: PathBuf, digest: &Digest) -> Result<(), ProgramError> {
    match Digest::of_file(&path) {
        Ok(found) if found == *digest => Ok(()),
        Ok(_) => Err(ProgramError::Damaged { path }),
        Err(source) => Err(ProgramError::Read { path, source }),
    }
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_RECORD as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The slots of a state directory on disk.
#[derive(Debug, Clone)]
pub struct SlotDirectory(PathBuf);

/// Exclusive access to the boot record. Released on drop, and by the kernel when the process ends.
#[derive(Debug)]
pub(crate) struct RecordLock(#[expect(dead_code, reason = "holds the lock")] File);

impl SlotDirectory {
    /// The slots of this state directory. Changes nothing.
    pub fn of(state_dir: &Path) -> Self {
        Self(state_dir.join("slots"))
    }

    /// Directory of a slot for releases.
    pub fn slot(&self, slot: BootSlot) -> PathBuf {
        self.0.join(slot.as_str())
    }

    /// Path of a program in a slot for releases.
    pub fn program(&self, slot: BootSlot, name: &str) -> PathBuf {
        self.slot(slot).join(name)
    }

    /// Returns the `musterd` of a slot for releases, checked for its start. The C library would pass a damaged
    /// program to a shell. Without a readable record there is nothing to compare with.
    pub fn checked_musterd(&self, slot: BootSlot) -> Result<PathBuf, ProgramError> {
        let record = self.read().unwrap_or_default();
        let Some((name, digest)) = record.content.get(&slot).and_then(SlotContent::musterd) else {
            return Ok(self.program(slot, MUSTERD));
        };
        check_program(self.program(slot, name), &digest).map(|()| self.program(slot, name))
    }

    /// Gives the last good slot the `musterd` that it borrows by this record, before that is written. A link needs no
    /// space, and a hard one outlasts the next release in the lender's slot.
    pub fn link_earlier_musterd(
        &self,
        record: &BootRecord,
        installed: &Path,
    ) -> Result<(), SlotError> {
        let Some(lender) = record.lender_of(record.good) else { return Ok(()) };
        let name = record.content[&lender].musterd().map_or(MUSTERD, |(name, _)| name);
        let path = self.program(record.good, EARLIER_MUSTERD);
        // If it stays, the link fails.
        fs::remove_file(&path).ok();
        let linked = match lender {
            BootSlot::Installed => std::path::absolute(installed).and_then(|to| symlink(to, &path)),
            lender => fs::hard_link(self.program(lender, name), &path),
        };
        match linked {
            Ok(()) => Ok(muster_files::sync_parent(&path)?),
            // The start finds it missing, and gives the whole slot up.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(source) => Err(SlotError::Link { path, source }),
        }
    }

    fn record(&self) -> PathBuf {
        self.0.join("boot.json")
    }

    fn lineage(&self) -> PathBuf {
        self.0.join("lineage.json")
    }

    /// A node must start without this file. The record then still names one earlier release.
    fn read_lineage(&self) -> Lineage {
        read_bounded(&self.lineage())
            .ok()
            .and_then(|bytes| parse_lineage(&bytes))
            .unwrap_or_default()
    }

    /// Creates the directory if it does not exist, and waits until no other process changes the record.
    pub(crate) fn lock(&self) -> Result<RecordLock, SlotError> {
        muster_files::create_private_directory(&self.0)?;
        let path = self.0.join("lock");
        let opened = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(PRIVATE_MODE)
            .open(&path);
        let locked = opened.and_then(|file| {
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(RecordLock(file))
        });
        locked.map_err(|source| SlotError::Lock { path, source })
    }

    /// Reads the record; the empty one if there is none.
    pub fn read(&self) -> Result<BootRecord, SlotError> {
        let path = self.record();
        match read_bounded(&path) {
            Ok(bytes) => {
                let record = parse(&bytes).map_err(|source| SlotError::Parse { path, source })?;
                Ok(BootRecord { lineage: self.read_lineage(), ..record })
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(BootRecord::default()),
            Err(source) => Err(SlotError::Read { path, source }),
        }
    }

    /// Replaces the record. Once this returns, it survives a power cut.
    pub(crate) fn write(&self, record: &BootRecord, _: &RecordLock) -> Result<(), SlotError> {
        // First: a lineage whose switch is lost reads like one whose release has failed.
        if record.lineage != Lineage::default() {
            let bytes = encode_lineage(&record.lineage);
            muster_files::replace_if_changed(&self.lineage(), &bytes, PRIVATE_MODE)?;
        }
        Ok(muster_files::replace(&self.record(), &encode(record), PRIVATE_MODE)?)
    }

    /// Changes the record under its lock. Writes it if it differs, before this returns. Without a record,
    /// `change` gets the empty one, and must leave it so.
    pub fn update<T>(&self, change: impl FnOnce(&mut BootRecord) -> T) -> Result<T, SlotError> {
        if matches!(self.record().try_exists(), Ok(false)) {
            return Ok(change(&mut BootRecord::default()));
        }
        let lock = self.lock()?;
        let before = self.read()?;
        let mut record = before.clone();
        let outcome = change(&mut record);
        if record != before {
            self.write(&record, &lock)?;
        }
        Ok(outcome)
    }
}
