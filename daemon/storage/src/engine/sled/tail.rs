//! Settles the end of sled's log before sled opens it, so that a power cut during that open does no harm.
//!
//! sled looks for the end from the newest position that a segment's header or the snapshot of its index calls stable. If
//! the segment of that position is missing, it discards the whole log. At an open it renames a new snapshot into place, and
//! erases the segments that this snapshot does not need, without a sync of the directory in between. A power cut can
//! bring the old snapshot back, whose search would begin in an erased segment.
//!
//! So the last segment of the log is first marked as stable in its own header, and a torn commit is removed. The search then
//! begins in a segment that sled keeps, and has the same result with any snapshot. All writes are in place and need no space.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use sled::SEG_HEADER_LEN;

use super::segment::{Header, Message, SEGMENT};

/// Size of a segment, as a difference of positions.
const STEP: i64 = (SEGMENT as u64).cast_signed();

/// A segment with a valid header.
#[derive(Debug, Clone, Copy)]
struct Segment {
    header: Header,
    /// Offset in the file.
    offset: u64,
}

/// The place after the last whole commit.
#[derive(Debug, Clone, Copy)]
struct End {
    segment: Segment,
    /// Offset in the segment.
    at: usize,
    /// True if a batch begins there whose end is missing.
    is_torn: bool,
}

/// Settles the log in `file`, which must be durable. `indexed` is the position of the newest snapshot of the index.
pub(super) fn settle(file: &File, indexed: i64) -> io::Result<()> {
    let segments = read_headers(file)?;
    let Some(end) = find_end(&segments, indexed, |offset| read_segment(file, offset))? else {
        return Ok(());
    };
    let Segment { header, offset } = end.segment;
    if header.stable < header.start {
        file.write_all_at(&Header { stable: header.start, ..header }.encode(), offset)?;
        // Until now, the search may depend on a header that is erased below.
        file.sync_all()?;
    }
    // sled removes a torn commit too, but only after its snapshot. At the border of a segment, a search from that
    // snapshot would take the rest of the commit for a whole one.
    let later = segments.range(header.start + 1..).map(|(_, segment)| segment.offset);
    let manifest = end.is_torn.then_some(offset + end.at as u64);
    let torn: Vec<u64> = later.chain(manifest).collect();
    for offset in &torn {
        file.write_all_at(&[0; SEG_HEADER_LEN], *offset)?;
    }
    if torn.is_empty() { Ok(()) } else { file.sync_all() }
}

/// Follows the log as sled does. `None` if it has nothing after its stable part, or if the first segment is lost.
fn find_end(
    segments: &BTreeMap<i64, Segment>,
    indexed: i64,
    read: impl Fn(u64) -> io::Result<Vec<u8>>,
) -> io::Result<Option<End>> {
    let stable = segments.values().map(|segment| segment.header.stable).fold(indexed, i64::max);
    let mut start = stable - stable % STEP;
    let mut end = None;
    let mut last_of_batch = -1;
    while let Some(&segment) = segments.get(&start) {
        let bytes = read(segment.offset)?;
        let mut at = SEG_HEADER_LEN;
        loop {
            let message = Message::decode(&bytes, segment.header, at);
            if start + (at as u64).cast_signed() > last_of_batch {
                let is_torn = matches!(message, Some(Message::Batch { .. }));
                end = Some(End { segment, at, is_torn });
            }
            match message {
                None => return Ok(end),
                Some(Message::Full) => break,
                Some(Message::Other { length }) => at += length,
                Some(Message::Batch { length, last }) => {
                    last_of_batch = last_of_batch.max(last);
                    at += length;
                }
            }
        }
        start += STEP;
    }
    Ok(end)
}

/// Returns the segments by their positions.
fn read_headers(file: &File) -> io::Result<BTreeMap<i64, Segment>> {
    let length = file.metadata()?.len();
    let offsets = (0..).step_by(SEGMENT).take_while(|at| at + SEG_HEADER_LEN as u64 <= length);
    let mut segments = BTreeMap::new();
    for offset in offsets {
        let mut bytes = [0; SEG_HEADER_LEN];
        file.read_exact_at(&mut bytes, offset)?;
        if let Some(header) = Header::decode(&bytes) {
            segments.insert(header.start, Segment { header, offset });
        }
    }
    Ok(segments)
}

/// Reads a segment. The last one of the file may be short.
fn read_segment(file: &File, offset: u64) -> io::Result<Vec<u8>> {
    let rest = file.metadata()?.len().saturating_sub(offset);
    let mut bytes = vec![0; usize::try_from(rest).map_or(SEGMENT, |rest| rest.min(SEGMENT))];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::path::Path;

    use sled::MAX_MSG_HEADER_LEN;

    use super::super::{Sled, index, open_released, open_sled};
    use super::*;
    use crate::engine::copy::{copy_files, files_in};
    use crate::engine::store::{KeyValueStore as _, StoreChange, StoreTable};

    /// Each value is new, because sled does not write an unchanged one.
    fn put(key: u8, length: usize) -> StoreChange {
        thread_local!(static FILL: Cell<u8> = const { Cell::new(0) });
        FILL.set(FILL.get().wrapping_add(1));
        let value = vec![FILL.get(); length];
        StoreChange::Put { table: StoreTable::Meta, key: vec![key], value }
    }

    fn length(dir: &Path) -> u64 {
        dir.join("db").metadata().unwrap().len()
    }

    /// Copies a closed store, and cuts the copy's file to this length.
    fn cut_copy(dir: &Path, length: u64) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        copy_files(&files_in(dir).unwrap(), copy.path()).unwrap();
        open_released(copy.path()).unwrap().set_len(length).unwrap();
        copy
    }

    #[test]
    fn the_end_is_the_one_that_sled_finds() {
        let dir = tempfile::tempdir().unwrap();
        let store = Sled::open(dir.path()).unwrap();
        for batch in [1, 60, 3, 120, 1, 100] {
            let changes: Vec<_> = (1..=batch).map(|key| put(key, 4000)).collect();
            store.commit(&changes).unwrap();
        }
        drop(store);
        let whole = length(dir.path());
        assert!(whole > 2 * SEGMENT as u64, "{whole}");
        for length in (1..=16).map(|part| whole * part / 16) {
            let copy = cut_copy(dir.path(), length);
            let file = open_released(copy.path()).unwrap();
            let segments = read_headers(&file).unwrap();
            let end =
                find_end(&segments, 0, |offset| read_segment(&file, offset)).unwrap().unwrap();
            drop(open_sled(copy.path()).unwrap());
            let position = end.segment.header.start + i64::try_from(end.at).unwrap();
            assert_eq!(index::position(copy.path()).unwrap(), position, "at {length}");
        }
    }

    /// Returns a store whose last commit begins at the last place of a segment that takes a message.
    fn store_with_a_commit_across_a_border() -> tempfile::TempDir {
        let border = (SEGMENT - MAX_MSG_HEADER_LEN) as u64;
        let attempt = |filler| {
            let dir = tempfile::tempdir().unwrap();
            let store = Sled::open(dir.path()).unwrap();
            let mut overhead = 0;
            while length(dir.path()) + 4000 < border {
                let before = length(dir.path());
                store.commit(&[put(1, filler)]).unwrap();
                overhead = length(dir.path()) - before - filler as u64;
            }
            // The guess fails if sled rewrites the page in one of the last two commits.
            let rest = border.checked_sub(length(dir.path()) + overhead)?;
            store.commit(&[put(1, usize::try_from(rest).unwrap())]).unwrap();
            let is_at_border = length(dir.path()) == border;
            store.commit(&[put(2, 1000), put(3, 1000), put(4, 1000)]).unwrap();
            is_at_border.then_some(dir)
        };
        (2400..2500).find_map(attempt).unwrap()
    }

    #[test]
    fn a_commit_that_is_torn_behind_a_border_stays_absent_after_an_interrupted_open() {
        let whole = store_with_a_commit_across_a_border();
        let dir = cut_copy(whole.path(), length(whole.path()) - 500);
        settle(&open_released(dir.path()).unwrap(), 0).unwrap();
        // The open has written its snapshot, and nothing else.
        let opened = cut_copy(dir.path(), length(dir.path()));
        drop(open_sled(opened.path()).unwrap());
        assert_eq!(index::position(opened.path()).unwrap(), STEP);
        let mut snapshots = files_in(opened.path()).unwrap();
        snapshots.retain(|path| path.extension().is_some());
        copy_files(&snapshots, dir.path()).unwrap();

        let store = Sled::open(dir.path()).unwrap();
        let keys = store.scan(StoreTable::Meta, &[0][..]..&[9][..], 9).unwrap();
        assert_eq!(keys.into_iter().map(|(key, _)| key).collect::<Vec<_>>(), [[1]]);
    }
}
