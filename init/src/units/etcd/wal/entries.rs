//! Comparison of two members' logs. etcd's Raft trusts terms and indices, and after the restore of a disk the same
//! ones may stand for other entries. So this compares the entries' content.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::{ENTRY, Records, SNAPSHOT, SnapshotMarker, WalError, find_file};

/// Entries of each kind that a [`LogTail`] has.
const TAIL_LENGTH: usize = 32;

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, Message)]
struct WholeEntry {
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

/// A message of which only the presence counts.
#[derive(Clone, Copy, PartialEq, Message)]
struct Present {}

/// `etcdserverpb.InternalRaftRequest`: the requests that may change keys.
#[derive(Clone, Copy, PartialEq, Message)]
struct ClientRequest {
    #[prost(message, optional, tag = "100")]
    header: Option<Present>,
    #[prost(message, optional, tag = "4")]
    put: Option<Present>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<Present>,
    #[prost(message, optional, tag = "6")]
    txn: Option<Present>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<Present>,
}

fn is_write(data: &[u8]) -> bool {
    // Other entries, such as a change of members, are other messages.
    let Ok(request) = ClientRequest::decode(data) else { return false };
    let changes = [request.put, request.delete_range, request.txn, request.lease_revoke];
    request.header.is_some() && changes.iter().any(Option::is_some)
}

/// One entry. Each request has an id of its own, so an equal mark proves equal logs up to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct EntryMark {
    index: u64,
    term: u64,
    /// CRC-32C of its content; 0 for the empty entry of a new leader.
    checksum: u32,
    is_write: bool,
}

/// The last entries of a log, as another member needs them for [`LogEntries::compare`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogTail {
    /// The last requests, and the last writes among the earlier ones, by their index.
    marks: Vec<EntryMark>,
    committed: u64,
    /// Writes up to this index may be missing from `marks`.
    unlisted: u64,
}

impl LogTail {
    /// The index of the last committed request, at which a comparison begins.
    pub fn last_committed(&self) -> u64 {
        let last = self.marks.iter().rfind(|mark| mark.index <= self.committed);
        last.map_or(self.unlisted, |mark| mark.index)
    }
}

/// What a member finds in another one's [`LogTail`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogComparison {
    /// They have committed different entries at one index.
    pub conflicts: bool,
    /// The least number of the other's writes that this log is not known to have.
    pub missing_writes: usize,
}

/// The entries of one file of a member's log.
#[derive(Debug, Clone, Default)]
pub struct LogEntries {
    /// Without gaps.
    marks: Vec<EntryMark>,
    /// Index of the entry before those.
    base: u64,
    committed: u64,
    term: u64,
}

impl LogEntries {
    /// Reads the file that has the entry `index`; without such a file, the first one. Blocks. etcd may run meanwhile.
    ///
    /// # Errors
    /// There is no log, or a record is damaged in a way that a power cut does not explain.
    pub fn read(data: &Path, index: u64) -> Result<Self, WalError> {
        let (path, first_index) = find_file(data, index)?;
        let mut entries = Self { base: first_index.saturating_sub(1), ..Self::default() };
        let records = File::open(&path).and_then(|file| {
            Records::read_each(BufReader::new(file), |kind, data| entries.add(kind, data))
        });
        let state = records.map_err(|source| WalError { path, source })?.state;
        (entries.committed, entries.term) = (state.commit, state.term);
        Ok(entries)
    }

    /// `Records` has checked these messages.
    fn add(&mut self, kind: i64, record: &[u8]) {
        if kind == ENTRY
            && let Ok(WholeEntry { term, index, data }) = WholeEntry::decode(record)
        {
            // A new leader replaces the uncommitted end of the log.
            self.marks.truncate(self.marks.partition_point(|mark| mark.index < index));
            if self.marks.last().is_none_or(|last| last.index.checked_add(1) != Some(index)) {
                (self.marks, self.base) = (Vec::new(), index.saturating_sub(1));
            }
            let checksum = crc32c::crc32c(&data);
            self.marks.push(EntryMark { index, term, checksum, is_write: is_write(&data) });
        }
        if kind == SNAPSHOT
            && let Ok(SnapshotMarker { index, term }) = SnapshotMarker::decode(record)
            && index > self.base
            && self.get(index).is_none_or(|mark| mark.term != term)
        {
            // A snapshot from the leader replaces all entries.
            (self.marks, self.base) = (Vec::new(), index);
        }
    }

    fn get(&self, index: u64) -> Option<&EntryMark> {
        self.marks.get(usize::try_from(index.checked_sub(self.base)?.checked_sub(1)?).ok()?)
    }

    /// The term and the index of the last entry. Without one, the term is the member's current one.
    pub fn end(&self) -> (u64, u64) {
        self.marks.last().map_or((self.term, self.base), |last| (last.term, last.index))
    }

    /// Returns true if earlier files have nothing to say about this index.
    pub fn reaches_back_to(&self, index: u64) -> bool {
        self.base < index
    }

    /// Counts the entries as committed that the database has applied. etcd does not sync its commit index. `term` is 0
    /// before etcd 3.5.
    pub fn note_applied(&mut self, term: u64, index: u64) {
        if self.get(index).is_some_and(|mark| term == 0 || mark.term == term) {
            self.committed = self.committed.max(index);
        }
    }

    pub fn tail(&self) -> LogTail {
        let requests = || self.marks.iter().rev().filter(|mark| mark.checksum != 0).copied();
        let writes: Vec<_> = requests().filter(|mark| mark.is_write).take(TAIL_LENGTH).collect();
        let unlisted = if writes.is_empty() { self.base } else { 0 };
        let mut marks: Vec<_> = requests().take(TAIL_LENGTH).chain(writes).collect();
        marks.sort_by_key(|mark| mark.index);
        marks.dedup();
        LogTail { marks, committed: self.committed, unlisted }
    }

    /// Compares this log with another one. A conflict shows at least to the member with the longer log.
    pub fn compare(&self, other: &LogTail) -> LogComparison {
        let committed = self.committed.min(other.committed);
        let differs = |mark: &EntryMark| self.get(mark.index).is_some_and(|own| own != mark);
        let common = other.marks.iter().rfind(|mark| self.get(mark.index) == Some(*mark));
        let common = common.map_or(0, |mark| mark.index);
        let missing = other.marks.iter().filter(|mark| mark.is_write && mark.index > common);
        LogComparison {
            conflicts: other.marks.iter().any(|mark| mark.index <= committed && differs(mark)),
            missing_writes: missing.count().max(usize::from(other.unlisted > common)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an entry: a small one a write, a capital one another request, and `-` an empty one.
    fn log(entries: &[(u64, &str)], committed: u64) -> LogEntries {
        let mut log = LogEntries { committed, ..LogEntries::default() };
        let letters = entries.iter().flat_map(|(term, text)| text.bytes().map(|it| (*term, it)));
        for (index, (term, letter)) in (1..).zip(letters) {
            log.add(ENTRY, &entry(term, index, letter));
        }
        log
    }

    fn entry(term: u64, index: u64, letter: u8) -> Vec<u8> {
        let put = letter.is_ascii_lowercase().then_some(Present {});
        let request = ClientRequest { header: Some(Present {}), put, ..ClientRequest::default() };
        // Field 1 is the id of the request.
        let data = [request.encode_to_vec(), vec![8, letter]].concat();
        let data = if letter == b'-' { Vec::new() } else { data };
        WholeEntry { term, index, data }.encode_to_vec()
    }

    fn found(own: &LogEntries, other: &LogEntries) -> (bool, usize) {
        let LogComparison { conflicts, missing_writes } = own.compare(&other.tail());
        (conflicts, missing_writes)
    }

    #[test]
    fn a_member_that_lags_or_has_an_uncommitted_end_does_not_conflict() {
        let leader = log(&[(2, "-Aab"), (3, "-cd")], 7);
        assert_eq!(found(&leader, &log(&[(2, "-Aa")], 3)), (false, 0));
        assert_eq!(found(&log(&[(2, "-Aa")], 3), &leader), (false, 3));
        let deposed = log(&[(2, "-Aabxy")], 4);
        assert!(!found(&leader, &deposed).0 && !found(&deposed, &leader).0);
    }

    #[test]
    fn a_fork_conflicts_and_shows_the_writes_of_each_side() {
        let newer = log(&[(2, "-Aabcd")], 6);
        let idle = log(&[(2, "-Aa"), (3, "-B")], 5);
        assert_eq!((found(&newer, &idle), found(&idle, &newer)), ((true, 0), (true, 3)));
        // Both sides have used term 3.
        let (one, other) = (log(&[(2, "a"), (3, "-x")], 3), log(&[(2, "a"), (3, "-y")], 3));
        assert_eq!(found(&one, &other), (true, 1));
    }

    #[test]
    fn the_database_proves_a_commit_that_the_log_has_not_stored() {
        let (mut newer, restored) = (log(&[(2, "ab")], 1), log(&[(2, "a"), (3, "-B")], 3));
        assert!(!found(&restored, &newer).0);
        newer.note_applied(2, 2);
        assert!(found(&restored, &newer).0);
    }

    #[test]
    fn replaced_entries_do_not_count() {
        let leader = log(&[(2, "ab"), (3, "-cd")], 5);
        let mut follower = log(&[(2, "abxyz")], 5);
        let mut from_snapshot = follower.clone();
        follower.add(ENTRY, &entry(3, 3, b'-'));
        assert_eq!(found(&leader, &follower), (false, 0));
        from_snapshot.add(SNAPSHOT, &SnapshotMarker { index: 4, term: 3 }.encode_to_vec());
        // Nothing proves that the leader has the writes in that snapshot.
        assert_eq!(found(&leader, &from_snapshot), (false, 1));
        from_snapshot.add(ENTRY, &entry(3, 5, b'd'));
        assert_eq!(found(&leader, &from_snapshot), (false, 0));
    }
}
