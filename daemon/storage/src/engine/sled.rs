//! Store on sled 0.34, with the workarounds that make it durable.
//!
//! sled's own `flush` only starts writeback (`sync_file_range`): it commits neither the length of
//! the file nor the drive's cache. So each commit is followed by `fdatasync` on a descriptor of the
//! same file, which also reports a failed writeback. sled moves large pages to `blobs/`, which it
//! never syncs. So values are short, and nothing is acknowledged if a blob exists. Both tables are
//! in one sled tree, because only a batch on one tree is atomic.

mod index;
mod segment;
mod tail;

use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_files::PRIVATE_MODE;

use super::envelope;
use super::store::{KeyValue, KeyValueStore, StorageEngine, StoreChange, StoreTable};
use crate::error::{StoreError, io_error};

/// The engine that Muster uses.
pub const SLED: StorageEngine =
    StorageEngine { name: "sled-0.34", open: |dir| Ok(Arc::new(Sled::open(dir)?)) };

/// Size of sled's page cache in bytes; the log cache answers most reads.
const PAGE_CACHE: u64 = 8 << 20;

/// Time limit for a dropped instance in this process to release its files.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

struct Sled {
    db: ::sled::Db,
    tree: ::sled::Tree,
    file: File,
    dir: PathBuf,
}

impl Sled {
    fn open(dir: &Path) -> Result<Self, StoreError> {
        check_blobs(dir)?;
        let path = dir.join("db");
        let file = open_released(dir).map_err(io_error("open", &path))?;
        index::remove_leftovers(dir)?;
        // A killed process may have left writes and names that are not durable.
        muster_files::sync_tree(dir)?;
        tail::settle(&file, index::position(dir)?).map_err(io_error("settle the log in", &path))?;
        let (db, tree) = catch_panic("open", dir, || {
            let db = open_sled(dir)?;
            let tree = db.open_tree("raft")?;
            db.flush()?;
            Ok((db, tree))
        })?;
        file.sync_all().map_err(io_error("sync", &path))?;
        muster_files::sync_tree(dir)?;
        Ok(Self { db, tree, file, dir: dir.to_owned() })
    }

    fn catch_panic<T>(
        &self,
        what: &'static str,
        call: impl FnOnce() -> ::sled::Result<T>,
    ) -> Result<T, StoreError> {
        catch_panic(what, &self.dir, call)
    }
}

impl KeyValueStore for Sled {
    fn commit(&self, changes: &[StoreChange]) -> Result<(), StoreError> {
        let mut batch = ::sled::Batch::default();
        for change in changes {
            match change {
                StoreChange::Put { table, key, value } => {
                    envelope::check_length(value)?;
                    batch.insert(tree_key(*table, key), value.as_slice());
                }
                StoreChange::Delete { table, key } => batch.remove(tree_key(*table, key)),
            }
        }
        self.catch_panic("write", || {
            self.tree.apply_batch(batch)?;
            self.db.flush()
        })?;
        check_blobs(&self.dir)?;
        self.file.sync_data().map_err(io_error("sync", &self.dir.join("db")))
    }

    fn get(&self, table: StoreTable, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let found = self.catch_panic("read", || self.tree.get(tree_key(table, key)))?;
        Ok(found.map(|value| value.to_vec()))
    }

    fn scan(
        &self,
        table: StoreTable,
        keys: Range<&[u8]>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, StoreError> {
        self.catch_panic("read", || {
            self.tree
                .range(tree_key(table, keys.start)..tree_key(table, keys.end))
                .take(limit)
                .map(|pair| pair.map(|(key, value)| (key[1..].to_vec(), value.to_vec())))
                .collect()
        })
    }
}

/// Opens or creates sled's file. Waits for a dropped instance in this process, which sled's threads close a moment
/// later. No other process can have it open, since the directory is locked.
fn open_released(dir: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(PRIVATE_MODE);
    let file = options.open(dir.join("db"))?;
    let mut waited = Duration::ZERO;
    while let Err(error) = file.try_lock() {
        if !matches!(error, TryLockError::WouldBlock) || waited >= RELEASE_TIMEOUT {
            return Err(error.into());
        }
        std::thread::sleep(RELEASE_TIMEOUT / 1000);
        waited += RELEASE_TIMEOUT / 1000;
    }
    file.unlock()?;
    Ok(file)
}

fn open_sled(dir: &Path) -> ::sled::Result<::sled::Db> {
    ::sled::Config::new().path(dir).flush_every_ms(None).cache_capacity(PAGE_CACHE).open()
}

fn tree_key(table: StoreTable, key: &[u8]) -> Vec<u8> {
    let table = match table {
        StoreTable::Log => b'l',
        StoreTable::Meta => b'm',
    };
    [&[table], key].concat()
}

/// Runs a sled call and converts panics to errors: sled panics on some damaged files.
fn catch_panic<T>(
    what: &'static str,
    dir: &Path,
    call: impl FnOnce() -> ::sled::Result<T>,
) -> Result<T, StoreError> {
    let path = dir.join("db");
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(::sled::Error::Corruption { at, .. })) => {
            Err(StoreError::Corrupt { path, why: format!("sled reports corruption at {at:?}") })
        }
        Ok(Err(::sled::Error::Io(source))) => Err(StoreError::Io { what, path, source }),
        Ok(Err(source)) => Err(StoreError::Engine { what, path, source: source.into() }),
        Err(panic) => {
            let why = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied())
                .unwrap_or("no reason given");
            Err(StoreError::Corrupt { path, why: format!("sled panicked: {why}") })
        }
    }
}

/// Returns an error if a blob exists: a blob is a page that no commit has synced.
fn check_blobs(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join("blobs");
    match fs::read_dir(&path).map(|mut blobs| blobs.next().is_none()) {
        Ok(true) => Ok(()),
        Ok(false) => {
            let why = "it holds a page that no commit has synced".to_owned();
            Err(StoreError::Corrupt { path, why })
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(io_error("list", &path)(e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only 3 of 1,500 power cuts left such a file.
    #[test]
    fn a_store_opens_after_a_power_cut_during_a_snapshot_of_its_index() {
        let dir = tempfile::tempdir().unwrap();
        let put = StoreChange::Put { table: StoreTable::Meta, key: vec![1], value: vec![2] };
        Sled::open(dir.path()).unwrap().commit(&[put]).unwrap();
        fs::write(dir.path().join("snap.0000000000FFFFFF.generating"), [7; 64]).unwrap();
        let store = Sled::open(dir.path()).unwrap();
        assert_eq!(store.get(StoreTable::Meta, &[1]).unwrap(), Some(vec![2]));
    }
}
