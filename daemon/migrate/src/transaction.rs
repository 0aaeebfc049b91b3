//! The order of a migration on disk. Each step may be interrupted.
//!
//! 1. A copy of the state and the converted files are written to `.migration`. The first release can still start,
//!    so a repetition discards them.
//! 2. `format` loses its number. No version starts from here on, and a repetition continues.
//! 3. The copy becomes `before-migration`, and the converted files replace the old ones.
//! 4. `format` gets a text that only the first release rejects.
//!
//! After an error, the old files return from the copy.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use muster_files::{create_private_directory, rename_into_place, sync_directory, sync_tree};

use crate::error::{MigrationError, Result, io_error};
use crate::{convert, node_files, tree};

/// Name of the copy in the state directory. It is a complete state directory of the first release.
pub const BACKUP: &str = "before-migration";

/// The state of the first release.
const PARTS: [&str; 8] = [
    "format",
    "identity.key",
    "birth",
    "membership.json",
    "peers.json",
    "restore-etcd",
    "raft",
    "etcd",
];

/// Texts of `format`. The first release accepts only a number; later ones ignore unknown lines after it.
const MIGRATING: &[u8] = b"migration in progress: run `musterd migrate`\n";
const MIGRATED: &[u8] = b"1\nmigrated\n";

/// Progress of a state directory's migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MigrationStage {
    /// The first release wrote it.
    Needed,
    Interrupted,
    /// Any other directory, also a damaged or missing one.
    NotNeeded,
}

impl MigrationStage {
    /// Inspects a directory, and changes nothing.
    pub fn of(dir: &Path) -> Self {
        if fs::read(dir.join("format")).is_ok_and(|text| text == MIGRATING) {
            Self::Interrupted
        } else if node_files::is_first_release(dir) {
            Self::Needed
        } else {
            Self::NotNeeded
        }
    }
}

/// Migrates a locked state directory, or finishes its migration. Returns the stage in which it was found. Blocks.
pub fn migrate(dir: &Path) -> Result<MigrationStage> {
    let (stage, migration) = (MigrationStage::of(dir), Migration::new(dir));
    let result = match stage {
        MigrationStage::Needed => migration.prepare().and_then(|()| migration.commit_or_undo()),
        MigrationStage::Interrupted => migration.commit_or_undo(),
        MigrationStage::NotNeeded => Ok(()),
    };
    if !matches!(result, Err(MigrationError::Incomplete(_))) && migration.is_settled() {
        // Nothing reads it any more, and the next run tries again.
        tree::remove(&migration.staging).ok();
    }
    result.map(|()| stage)
}

struct Migration<'a> {
    dir: &'a Path,
    format: PathBuf,
    staging: PathBuf,
    original: PathBuf,
    converted: PathBuf,
    backup: PathBuf,
}

impl<'a> Migration<'a> {
    fn new(dir: &'a Path) -> Self {
        let staging = dir.join(".migration");
        let (original, converted) = (staging.join("original"), staging.join("converted"));
        let (format, backup) = (dir.join("format"), dir.join(BACKUP));
        Self { dir, format, staging, original, converted, backup }
    }

    /// Returns true if no repetition can need the staged files, even after a power cut.
    fn is_settled(&self) -> bool {
        fs::read(&self.format).is_ok_and(|text| text != MIGRATING)
            && sync_directory(self.dir).is_ok()
    }

    fn prepare(&self) -> Result<()> {
        if self.backup.exists() {
            return Err(MigrationError::BackupExists(self.backup.clone()));
        }
        check_etcd_stopped(&self.dir.join("etcd"))?;
        tree::remove(&self.staging)?;
        for dir in [&self.staging, &self.original, &self.converted] {
            create_private_directory(dir)?;
        }
        convert::directory(self.dir, &self.converted, &self.staging.join("scratch"))?;
        for name in tree::names(self.dir)? {
            if PARTS.iter().any(|part| name == *part) {
                tree::copy(&self.dir.join(&name), &self.original.join(&name))?;
            }
        }
        Ok(sync_tree(&self.staging)?)
    }

    fn commit_or_undo(&self) -> Result<()> {
        self.commit().map_err(|error| match self.undo() {
            Ok(()) => error,
            Err(_) => MigrationError::Incomplete(Box::new(error)),
        })
    }

    fn commit(&self) -> Result<()> {
        tree::write(&self.format, MIGRATING)?;
        if !self.backup.exists() {
            rename_into_place(&self.original, &self.backup)?;
        }
        self.install(&self.converted)?;
        tree::write(&self.format, MIGRATED)
    }

    fn undo(&self) -> Result<()> {
        if self.backup.exists() {
            self.set_format(MIGRATING)?;
            self.install(&self.backup)?;
            create_private_directory(&self.staging)?;
            rename_into_place(&self.backup, &self.original)?;
        }
        let format = self.original.join("format");
        self.set_format(&fs::read(&format).map_err(io_error("read", &format))?)
    }

    /// Writes only a different text: the disk may be full.
    fn set_format(&self, text: &[u8]) -> Result<()> {
        Ok(muster_files::replace_if_changed(&self.format, text, muster_files::PRIVATE_MODE)?)
    }

    /// Replaces the files that a migration changes with those in `from`.
    fn install(&self, from: &Path) -> Result<()> {
        for name in node_files::converted_paths(&self.backup)? {
            let source = from.join(&name);
            let bytes = fs::read(&source).map_err(io_error("read", &source))?;
            let target = self.dir.join(name);
            muster_files::replace_if_changed(&target, &bytes, muster_files::PRIVATE_MODE)?;
        }
        if self.backup.join("raft").exists() {
            // The directory itself may be a mount point.
            let raft = self.dir.join("raft");
            for name in tree::names(&raft)? {
                tree::remove(&raft.join(name))?;
            }
            tree::copy(&from.join("raft"), &raft)?;
            sync_tree(&raft)?;
        }
        Ok(())
    }
}

/// Rejects data that etcd has open: their copy would be inconsistent. bbolt locks its file with `flock`.
fn check_etcd_stopped(etcd: &Path) -> Result<()> {
    for name in tree::names(etcd)? {
        let path = etcd.join(name).join("member/snap/db");
        if let Ok(file) = File::open(&path)
            && matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
        {
            return Err(MigrationError::EtcdRunning(path));
        }
    }
    Ok(())
}
