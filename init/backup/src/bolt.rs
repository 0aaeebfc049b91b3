//! bbolt, the file format of etcd's database, in its version 2 on a little-endian machine
//! (<https://github.com/etcd-io/bbolt>, `internal/common`). Reads any bucket, and replaces small ones.
//!
//! Pages 0 and 1 are meta pages. The newer one names the root of a B+ tree whose values are buckets. A bucket is
//! the number of the root page of its own tree, or 0 and its only page. No number in the file is trusted.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::hash::Hasher as _;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;

use crate::error::BackupError::{self, Corrupt};

/// Bytes of the header of a page, of an element in a page, and of the header of a bucket.
const HEADER: usize = 16;

/// Kinds of pages.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;

/// Flag of an element whose value is a bucket.
const BUCKET: u32 = 1;

/// Magic number and version.
const SIGNATURE: [u8; 8] = [0xed, 0xda, 0x0c, 0xed, 2, 0, 0, 0];

/// Offsets in a meta page.
const PAGE_SIZE: usize = 24;
const ROOT: usize = 32;
const FREELIST: usize = 48;
const PAGE_COUNT: usize = 56;
const TRANSACTION: usize = 64;
const CHECKSUM: usize = 72;
const META_LENGTH: usize = 80;

/// Largest page with its overflow, in bytes. It has a few values, and etcd advises at most 10 MiB for one.
const MAX_PAGE: u64 = 256 << 20;

const OUTSIDE: BackupError = Corrupt("an entry is outside of its page");

/// The keys and values of a small bucket.
pub(crate) type BucketEntries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns true for the first bytes of a bbolt file.
pub(crate) fn has_signature(start: &[u8]) -> bool {
    start.get(HEADER..).is_some_and(|rest| rest.starts_with(&SIGNATURE))
}

/// An open database that no other process writes.
pub(crate) struct BoltFile<'a> {
    file: &'a File,
    meta: [u8; META_LENGTH],
    page_size: u64,
    page_count: u64,
    has_twin_metas: bool,
    buckets: BucketEntries,
}

impl<'a> BoltFile<'a> {
    pub(crate) fn open(file: &'a File) -> Result<Self, BackupError> {
        let found = file.metadata()?.len();
        let require = |needed| {
            if found < needed { Err(BackupError::Truncated { found, needed }) } else { Ok(()) }
        };
        let read_meta = |offset: u64| {
            require(offset + META_LENGTH as u64)?;
            let mut meta = [0; META_LENGTH];
            file.read_exact_at(&mut meta, offset)?;
            let is_valid = has_signature(&meta) && read_u64(&meta, CHECKSUM)? == checksum(&meta);
            if is_valid { Ok(meta) } else { Err(Corrupt("a meta page has a wrong checksum")) }
        };
        let first = read_meta(0)?;
        let page_size = read_length(&first, PAGE_SIZE)? as u64;
        if !page_size.is_power_of_two() || !(512..=1 << 20).contains(&page_size) {
            return Err(Corrupt("the page size is invalid"));
        }
        let second = read_meta(page_size)?;
        let is_second = read_u64(&second, TRANSACTION)? > read_u64(&first, TRANSACTION)?;
        let has_twin_metas = !is_second && first[ROOT..TRANSACTION] == second[ROOT..TRANSACTION];
        let meta = if is_second { second } else { first };
        let page_count = read_u64(&meta, PAGE_COUNT)?;
        require(page_count.saturating_mul(page_size))?;
        let mut bolt =
            Self { file, meta, page_size, page_count, has_twin_metas, buckets: BTreeMap::new() };
        bolt.buckets = bolt.collect(&meta[ROOT..ROOT + HEADER])?;
        Ok(bolt)
    }

    /// Returns the bytes of its pages. The file may be longer.
    pub(crate) fn size(&self) -> u64 {
        self.page_count * self.page_size
    }

    /// Returns true if it begins like every snapshot: `Tx.WriteTo` writes one meta page twice, the second time with a
    /// lower transaction. In a database in use, they are equal only after an empty transaction. etcd 3.4 commits one
    /// when it stops.
    pub(crate) fn begins_like_snapshot(&self) -> bool {
        self.has_twin_metas
    }

    /// Returns a bucket for [`Self::walk_back`].
    pub(crate) fn bucket(&self, name: &str) -> Option<&[u8]> {
        self.buckets.get(name.as_bytes()).map(Vec::as_slice)
    }

    /// Reads a small bucket. One that does not exist is empty.
    pub(crate) fn entries(&self, name: &str) -> Result<BucketEntries, BackupError> {
        self.bucket(name).map_or(Ok(BTreeMap::new()), |bucket| self.collect(bucket))
    }

    /// Checks the trees of all buckets but one.
    pub(crate) fn check_except(&self, skipped: &str) -> Result<(), BackupError> {
        let mut others = self.buckets.iter().filter(|(name, _)| *name != skipped.as_bytes());
        others.try_for_each(|(_, it)| self.walk_back(it, |_, _| Ok(ControlFlow::Continue(()))))
    }

    fn collect(&self, bucket: &[u8]) -> Result<BucketEntries, BackupError> {
        let mut entries = BTreeMap::new();
        self.walk_back(bucket, |key, value| {
            entries.insert(key.to_vec(), value.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(entries)
    }

    /// Visits the keys and values of a bucket, the greatest key first.
    pub(crate) fn walk_back(
        &self,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, BackupError>,
    ) -> Result<(), BackupError> {
        let (mut pending, mut seen, mut previous) = (Vec::new(), HashSet::new(), None::<Vec<u8>>);
        let mut page = match read_u64(bucket, 0)? {
            0 => bucket.get(HEADER..).ok_or(OUTSIDE)?.to_vec(),
            root => self.page(root, &mut seen)?,
        };
        loop {
            let count = usize::from(u16::from_le_bytes(read(&page, 10)?));
            let elements = (1..=count).map(|number| number * HEADER);
            match u16::from_le_bytes(read(&page, 8)?) {
                BRANCH => {
                    for element in elements {
                        pending.push(read_u64(&page, element + 8)?);
                    }
                }
                LEAF => {
                    // Entries follow each other, so none may reach into the next.
                    let mut unread = page.as_slice();
                    for element in elements.rev() {
                        let start = element + read_length(&page, element + 4)?;
                        let middle = start + read_length(&page, element + 8)?;
                        let end = middle + read_length(&page, element + 12)?;
                        let value = unread.get(middle..end).ok_or(OUTSIDE)?;
                        let key = &unread[start..middle];
                        unread = &unread[..start];
                        if previous.replace(key.to_vec()).is_some_and(|next| *next <= *key) {
                            return Err(Corrupt("its keys are out of order"));
                        }
                        if visit(key, value)?.is_break() {
                            return Ok(());
                        }
                    }
                }
                _ => return Err(Corrupt("a page is of a wrong kind")),
            }
            let Some(next) = pending.pop() else { return Ok(()) };
            page = self.page(next, &mut seen)?;
        }
    }

    fn page(&self, number: u64, seen: &mut HashSet<u64>) -> Result<Vec<u8>, BackupError> {
        if !(2..self.page_count).contains(&number) {
            return Err(Corrupt("a page is outside of the file"));
        }
        let mut header = [0; HEADER];
        self.file.read_exact_at(&mut header, number * self.page_size)?;
        let pages = 1 + read_length(&header, 12)? as u64;
        let is_valid = read_u64(&header, 0)? == number
            && number + pages <= self.page_count
            && pages * self.page_size <= MAX_PAGE
            && (number..number + pages).all(|part| seen.insert(part));
        if !is_valid {
            return Err(Corrupt("a page is overwritten, or used twice"));
        }
        let mut page = vec![0; usize::try_from(pages * self.page_size).map_err(|_| OUTSIDE)?];
        self.file.read_exact_at(&mut page, number * self.page_size)?;
        Ok(page)
    }

    /// Replaces the contents of these buckets in one transaction. Like bbolt, it syncs new pages before the
    /// meta page that names them, so a power cut leaves the old state or the new one.
    pub(crate) fn replace(mut self, buckets: &[(&str, BucketEntries)]) -> Result<(), BackupError> {
        for (name, entries) in buckets {
            let inline = [vec![0; HEADER], leaf(entries, 0)?].concat();
            self.buckets.insert(name.as_bytes().to_vec(), inline);
        }
        let page_size = read_length(&self.meta, PAGE_SIZE)?.max(1);
        let mut root = leaf(&self.buckets, BUCKET)?;
        let pages = root.len().div_ceil(page_size);
        root.resize(pages * page_size, 0);
        write_u64(&mut root, 0, self.page_count);
        root[12..HEADER].copy_from_slice(&length_bytes(pages - 1)?);
        self.file.write_all_at(&root, self.page_count * self.page_size)?;
        self.file.sync_all()?;

        let mut meta = self.meta;
        let transaction = read_u64(&meta, TRANSACTION)?.saturating_add(1);
        write_u64(&mut meta, 0, transaction % 2);
        write_u64(&mut meta, ROOT, self.page_count);
        // Without a list, bbolt takes every page for free that no tree has. etcd stores none either.
        write_u64(&mut meta, FREELIST, u64::MAX);
        write_u64(&mut meta, PAGE_COUNT, self.page_count + pages as u64);
        write_u64(&mut meta, TRANSACTION, transaction);
        let sum = checksum(&meta);
        write_u64(&mut meta, CHECKSUM, sum);
        self.file.write_all_at(&meta, transaction % 2 * self.page_size)?;
        Ok(self.file.sync_all()?)
    }
}

/// Encodes a leaf page without number and overflow.
fn leaf(entries: &BucketEntries, flags: u32) -> Result<Vec<u8>, BackupError> {
    let count = u16::try_from(entries.len()).map_err(|_| OUTSIDE)?;
    let mut page = [&[0; 8][..], &LEAF.to_le_bytes(), &count.to_le_bytes(), &[0; 4]].concat();
    let mut contents = Vec::new();
    for (place, (key, value)) in entries.iter().enumerate() {
        page.extend(flags.to_le_bytes());
        for length in [(entries.len() - place) * HEADER + contents.len(), key.len(), value.len()] {
            page.extend(length_bytes(length)?);
        }
        contents.extend_from_slice(key);
        contents.extend_from_slice(value);
    }
    Ok([page, contents].concat())
}

fn checksum(meta: &[u8; META_LENGTH]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(&meta[HEADER..CHECKSUM]);
    hasher.finish()
}

fn read<const N: usize>(bytes: &[u8], offset: usize) -> Result<[u8; N], BackupError> {
    bytes.get(offset..).and_then(<[u8]>::first_chunk).copied().ok_or(OUTSIDE)
}

fn read_u64(bytes: &[u8], offset: usize) -> Result<u64, BackupError> {
    read(bytes, offset).map(u64::from_le_bytes)
}

fn read_length(bytes: &[u8], offset: usize) -> Result<usize, BackupError> {
    read(bytes, offset).map(|length| u32::from_le_bytes(length) as usize)
}

fn write_u64(bytes: &mut [u8], offset: usize, value: u64) {
    bytes[offset..offset + 8].copy_from_slice(&value.to_le_bytes());
}

fn length_bytes(length: usize) -> Result<[u8; 4], BackupError> {
    u32::try_from(length).map(u32::to_le_bytes).map_err(|_| OUTSIDE)
}
