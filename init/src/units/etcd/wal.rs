//! The end of etcd's write-ahead log. An etcd that has started without a majority answers no client, so a
//! recovery reads the file.
//!
//! The format is that of etcd's packages `wal` and `walpb`. A file is a sequence of frames:
//! eight bytes of length, a record, padding. A record has the CRC-32C of all data up to its own.

pub(super) mod entries;
mod new_log;
#[cfg(test)]
pub(super) mod tests;

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use prost::Message;

/// Kinds of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const HARD_STATE: i64 = 3;
const PREVIOUS_CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// Maximum size of a record in bytes. etcd limits a request to 1.5 MiB, and advises at most 10 MiB.
const MAX_RECORD: u64 = 16 << 20;

/// Bytes that a disk writes completely or not at all, as etcd assumes.
const SECTOR: u64 = 512;

/// Bytes of a frame's length; frames are aligned to it.
const WORD: u64 = 8;

/// `walpb.Record`.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, required, tag = "1")]
    kind: i64,
    #[prost(uint32, required, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// `etcdserverpb.Metadata`, at the start of each file.
#[derive(Clone, Copy, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, required, tag = "1")]
    member_id: u64,
    #[prost(uint64, required, tag = "2")]
    cluster_id: u64,
}

/// `raftpb.Entry`, without its content.
#[derive(Clone, Copy, PartialEq, Message)]
struct Entry {
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
}

/// `walpb.Snapshot`, without its members.
#[derive(Clone, Copy, PartialEq, Message)]
struct SnapshotMarker {
    #[prost(uint64, required, tag = "1")]
    index: u64,
    #[prost(uint64, required, tag = "2")]
    term: u64,
}

/// `raftpb.HardState`.
#[derive(Clone, Copy, PartialEq, Message)]
struct HardState {
    #[prost(uint64, required, tag = "1")]
    term: u64,
    #[prost(uint64, required, tag = "2")]
    vote: u64,
    #[prost(uint64, required, tag = "3")]
    commit: u64,
}

/// The log of etcd could not be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot use etcd's write-ahead log {}", path.display())]
pub struct WalError {
    path: PathBuf,
    source: io::Error,
}

/// The end of a member's log.
#[derive(Debug, Clone)]
pub(super) struct WalEnd {
    /// Term and index of the last entry.
    pub(super) term: u64,
    pub(super) index: u64,
    path: PathBuf,
    records: Records,
}

/// The complete records of one file.
#[derive(Debug, Clone, Default)]
struct Records {
    metadata: Option<Metadata>,
    last: Option<Entry>,
    state: HardState,
    snapshot: SnapshotMarker,
    crc: u32,
    /// Bytes of their frames.
    length: u64,
}

impl WalEnd {
    /// Reads the last file of the log in a data directory. Blocks. etcd may run meanwhile.
    ///
    /// # Errors
    /// There is no log, or a record is damaged in a way that a power cut does not explain.
    pub(super) fn read(data: &Path) -> Result<Self, WalError> {
        let (path, first_index) = find_file(data, u64::MAX)?;
        let records = File::open(&path).and_then(|file| Records::read(BufReader::new(file)));
        let records = records.map_err(|source| WalError { path: path.clone(), source })?;
        // A new file has no entry yet, and a snapshot from the leader replaces entries.
        let known = records.last.map_or(first_index.saturating_sub(1), |entry| entry.index);
        let index = known.max(records.state.commit);
        let last = records.last.filter(|entry| entry.index == index);
        let term = last.map_or(records.state.term, |entry| entry.term);
        Ok(Self { term, index, path, records })
    }

    /// Returns true if the log has only its header: the member has neither voted nor stored an entry.
    pub(super) fn is_blank(&self) -> bool {
        self.records.length > 0 && self.index == 0 && self.current_term() == 0
    }

    /// The member's current term. It rises with each election.
    pub(super) fn current_term(&self) -> u64 {
        self.records.state.term.max(self.term)
    }

    /// The term of the last Raft snapshot in this file; 0 for none. etcd commits its database before it takes one.
    pub(super) fn snapshot_term(&self) -> u64 {
        self.records.snapshot.term
    }

    /// Marks every entry as committed, as this member would as the next leader. etcd must not run.
    ///
    /// `--force-new-cluster` discards the entries after the stored commit index. etcd does not sync that index,
    /// so acknowledged writes are among them.
    pub(super) fn commit_all(&self) -> Result<(), WalError> {
        let Records { state, crc, length, .. } = self.records;
        if state.commit >= self.index {
            return Ok(());
        }
        let term = self.current_term();
        let vote = if term == state.term { state.vote } else { 0 };
        let data = HardState { term, vote, commit: self.index }.encode_to_vec();
        let write = || {
            let file = OpenOptions::new().write(true).open(&self.path)?;
            // Removes what a power cut has left after the last record.
            file.set_len(length)?;
            file.sync_all()?;
            file.write_all_at(&frames(crc, [(HARD_STATE, data)]), length)?;
            file.sync_all()
        };
        write().map_err(|source| WalError { path: self.path.clone(), source })
    }
}

/// Returns the last file that begins at or before `index`, or else the first one, and the index of its first entry.
fn find_file(data: &Path, index: u64) -> Result<(PathBuf, u64), WalError> {
    let directory = data.join("member/wal");
    let found = list_files(&directory).and_then(|files| {
        let found = files.iter().rfind(|((_, first), _)| *first <= index).or_else(|| files.first());
        let ((_, first), path) = found.ok_or(io::ErrorKind::NotFound)?;
        Ok((path.clone(), *first))
    });
    found.map_err(|source| WalError { path: directory, source })
}

/// Returns the files in their order. A name is `SEQUENCE-INDEX.wal`, in hexadecimal.
fn list_files(directory: &Path) -> io::Result<Vec<((u64, u64), PathBuf)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let numbers = name.to_str().and_then(|name| name.strip_suffix(".wal")?.split_once('-'));
        let number = |text| u64::from_str_radix(text, 16).ok();
        let numbers = numbers.and_then(|(sequence, index)| number(sequence).zip(number(index)));
        files.extend(numbers.map(|numbers| (numbers, directory.join(&name))));
    }
    files.sort();
    Ok(files)
}

/// Encodes the records that follow one with this CRC, from their kinds and data.
fn frames(mut crc: u32, records: impl IntoIterator<Item = (i64, Vec<u8>)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (kind, data) in records {
        crc = crc32c::crc32c_append(crc, &data);
        bytes.extend(frame(&Record { kind, crc, data }));
    }
    bytes
}

fn frame(record: &Record) -> Vec<u8> {
    let mut record = record.encode_to_vec();
    let length = record.len() as u64;
    record.resize(record.len().next_multiple_of(size_of::<u64>()), 0);
    let padding = record.len() as u64 - length;
    let flags = if padding == 0 { 0 } else { (0x80 | padding) << 56 };
    [&(length | flags).to_le_bytes()[..], &record].concat()
}

impl Records {
    /// Reads up to the end, or to a record that was not written completely.
    fn read(file: impl Read) -> io::Result<Self> {
        Self::read_each(file, |_, _| {})
    }

    /// Like [`Self::read`]. Passes the kind and the data of each record to `visit`.
    fn read_each(mut file: impl Read, mut visit: impl FnMut(i64, &[u8])) -> io::Result<Self> {
        let mut records = Self::default();
        loop {
            let offset = records.length;
            let damaged = || io::Error::other(format!("the record at byte {offset} is damaged"));
            let Some(header) = next(&mut file, WORD)? else { return Ok(records) };
            let header = u64::from_le_bytes(header.try_into().map_err(|_| damaged())?);
            let length = header & (u64::MAX >> 8);
            let padding = if header >> 63 == 1 { header >> 56 & 7 } else { 0 };
            if length > MAX_RECORD {
                return Err(damaged());
            }
            // etcd allocates a file ahead, with zeros.
            let bytes = if header == 0 { None } else { next(&mut file, length + padding)? };
            let Some(bytes) = bytes else { return Ok(records) };
            let record = usize::try_from(length).ok().and_then(|length| bytes.get(..length));
            let Some(record) = record.and_then(|record| records.add(record)) else {
                return if is_torn(offset + WORD, &bytes) { Ok(records) } else { Err(damaged()) };
            };
            visit(record.kind, &record.data);
            records.length += WORD + length + padding;
        }
    }

    /// Adds a record, and returns it. `None` if it is invalid.
    fn add(&mut self, record: &[u8]) -> Option<Record> {
        let Record { kind, crc, data } = Record::decode(record).ok()?;
        let is_first = kind == PREVIOUS_CRC && self.length == 0;
        if !is_first && crc != crc32c::crc32c_append(self.crc, &data) {
            return None;
        }
        match kind {
            METADATA => self.metadata = Some(Metadata::decode(data.as_slice()).ok()?),
            ENTRY => self.last = Some(Entry::decode(data.as_slice()).ok()?),
            HARD_STATE => self.state = HardState::decode(data.as_slice()).ok()?,
            SNAPSHOT => self.snapshot = SnapshotMarker::decode(data.as_slice()).ok()?,
            _ => {}
        }
        self.crc = crc;
        Some(Record { kind, crc, data })
    }
}

/// Reads this many bytes. `None` if the file ends before.
fn next(file: &mut impl Read, length: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok((bytes.len() as u64 == length).then_some(bytes))
}

/// Returns true if these bytes of a file have only zeros in one sector. This is etcd's rule for a torn write.
fn is_torn(offset: u64, bytes: &[u8]) -> bool {
    let bytes: Vec<_> = (offset..).map(|at| at / SECTOR).zip(bytes).collect();
    bytes.chunk_by(|a, b| a.0 == b.0).any(|sector| sector.iter().all(|(_, byte)| **byte == 0))
}
