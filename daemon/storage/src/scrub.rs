//! Scrub: finds damage in the files of an open store, which answers from memory.
//!
//! The files are copied between two commits, and the copy is opened as at the start of a node. So
//! only damage that would prevent the next start counts. Never changes the store's own files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use muster_types::FeatureLevel;
use muster_types::error::chain;
use openraft::RaftTypeConfig;
use rustix::fs::{Advice, fadvise, statvfs};
use rustix::io::Errno;

use crate::engine::copy::{copy_files, files_in};
use crate::engine::{DirectoryError, OpenError, SLED, StoreIdentity, directory};
use crate::error::{REINITIALISE, StoreError, io_error};
use crate::log::LogStore;
use crate::machine::StateMachine;
use crate::snapshot::SnapshotStore;
use crate::types::StoredEntry;

/// Directory of the copy, in that of the store. It contains secrets.
const COPY: &str = "scrub";

/// Bytes that must stay free next to the copy: a scrub must not make a commit fail.
const RESERVE: u64 = 128 << 20;

/// Result of a check of the log on the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogCheck {
    Intact,
    /// The node would not start again, for this reason. It has no advice: the cluster may need the node.
    Damaged(String),
    /// The check was not possible. The reason is logged.
    NotChecked,
}

/// Checker of an open store. It does not keep the store open. Its calls block on the disk.
#[derive(Debug)]
pub struct StoreScrubber {
    dir: PathBuf,
    identity: StoreIdentity,
    committing: Arc<Mutex<()>>,
    snapshots: Arc<SnapshotStore>,
    /// Locked while the copy exists.
    scrubbing: Mutex<()>,
}

impl StoreScrubber {
    /// Creates the scrubber of the store that was opened in `dir` with [`SLED`].
    pub fn new<C, S>(
        dir: PathBuf,
        identity: StoreIdentity,
        log: &LogStore<C>,
        machine: &StateMachine<C, S>,
    ) -> Self
    where
        C: RaftTypeConfig<Entry = StoredEntry<C>>,
        C::D: Clone,
    {
        let (committing, snapshots) = (log.commit_lock(), Arc::clone(&machine.snapshots));
        Self { dir, identity, committing, snapshots, scrubbing: Mutex::new(()) }
    }

    /// Returns true if the newest snapshot on the disk is corrupt.
    pub fn is_snapshot_damaged(&self) -> bool {
        for entry in fs::read_dir(self.dir.join("snapshots")).into_iter().flatten().flatten() {
            open_uncached(&entry.path()).ok(); // a newer snapshot may have replaced it
        }
        matches!(self.snapshots.last(), Err(StoreError::Corrupt { .. }))
    }

    /// Checks the log on the disk.
    pub fn check_log<C>(&self) -> LogCheck
    where
        C: RaftTypeConfig<Entry = StoredEntry<C>>,
        C::D: Clone,
    {
        let _alone = self.scrubbing.lock().unwrap_or_else(PoisonError::into_inner);
        let attempt = || {
            let found = self.check_copy::<C>();
            if let Err(error) = remove_copy(&self.dir) {
                tracing::warn!(error = chain(&error), "cannot remove the copy of the Raft store");
            }
            found.unwrap_or_else(|error| {
                tracing::warn!(error = chain(&error), "cannot check the Raft store for damage");
                LogCheck::NotChecked
            })
        };
        // A second copy must confirm it: the fault may have been in the first one only.
        match attempt() {
            LogCheck::Damaged(_) => attempt(),
            first => first,
        }
    }

    /// Checks one copy. An error means that nothing is known.
    fn check_copy<C>(&self) -> Result<LogCheck, OpenError>
    where
        C: RaftTypeConfig<Entry = StoredEntry<C>>,
        C::D: Clone,
    {
        let opened = self.copy().map_err(OpenError::from).and_then(|copy| {
            let files = directory::open(&copy, &self.identity, SLED)?;
            LogStore::<C>::open(files, self.snapshots.durable_index(), |_| FeatureLevel::FIRST)?;
            Ok(())
        });
        match opened {
            Ok(()) => Ok(LogCheck::Intact),
            Err(error) if is_damage(&error) => {
                // sled may panic on a disk that has filled up meanwhile.
                self.require_space(0)?;
                let cause = chain(&error).replace(&format!("; {REINITIALISE}"), "");
                let dir = self.dir.display();
                Ok(LogCheck::Damaged(format!("a copy of {dir} cannot be opened ({cause})")))
            }
            Err(error) => Err(error),
        }
    }

    /// Copies the store without its snapshots. Returns the directory of the copy.
    fn copy(&self) -> Result<PathBuf, StoreError> {
        remove_copy(&self.dir)?;
        let own = [self.dir.join("store.json"), self.dir.join("mark")];
        // sled creates and removes files only while it is opened.
        let data = files_in(&self.dir.join("data"))?;
        // The disk is read here, so that commits wait only for a copy within the page cache.
        let mut size = 0;
        for path in own.iter().chain(&data) {
            let read =
                open_uncached(path).and_then(|mut file| io::copy(&mut file, &mut io::sink()));
            size += read.map_err(io_error("read", path))?;
        }
        self.require_space(size)?;
        let copy = self.dir.join(COPY);
        muster_files::create_private_directory(&copy.join("data"))?;
        let _between_commits = self.committing.lock().unwrap_or_else(PoisonError::into_inner);
        copy_files(&own, &copy)?;
        copy_files(&data, &copy.join("data"))?;
        Ok(copy)
    }

    fn require_space(&self, size: u64) -> Result<(), StoreError> {
        let error = io_error("find room for a copy of", &self.dir);
        match statvfs(&self.dir) {
            Ok(disk) if disk.f_bavail.saturating_mul(disk.f_frsize) >= size + RESERVE => Ok(()),
            Ok(_) => Err(error(io::ErrorKind::StorageFull.into())),
            Err(errno) => Err(error(errno.into())),
        }
    }
}

/// Returns true if the files are the cause, and not a lack of space, memory or descriptors.
fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Store(StoreError::Io { source, .. }) => {
            source.kind() == io::ErrorKind::UnexpectedEof
                || Errno::from_io_error(source) == Some(Errno::IO)
        }
        OpenError::Store(
            StoreError::Corrupt { .. } | StoreError::RolledBack { .. } | StoreError::Engine { .. },
        )
        | OpenError::Directory(
            DirectoryError::Invalid { .. }
            | DirectoryError::OtherCluster { .. }
            | DirectoryError::OtherNode { .. }
            | DirectoryError::OtherEngine { .. },
        ) => true,
        _ => false,
    }
}

/// Opens a file, and asks the kernel to read it from the disk and not from the page cache.
pub fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    fadvise(&file, 0, None, Advice::DontNeed).ok(); // only advice
    Ok(file)
}

/// Removes the copy of the store in `dir`, if there is one.
pub(crate) fn remove_copy(dir: &Path) -> Result<(), StoreError> {
    let copy = dir.join(COPY);
    if copy.exists() {
        fs::remove_dir_all(&copy).map_err(io_error("remove", &copy))?;
    }
    Ok(())
}
