//! The length of each entry of the log. With it, a read or a purge is planned without reading the store.

use std::collections::VecDeque;
use std::ops::Range;

/// The lengths of the entries from `first` on, in bytes.
#[derive(Debug, Default)]
pub(super) struct EntryLengths {
    first: u64,
    lengths: VecDeque<usize>,
    bytes: usize,
}

impl EntryLengths {
    /// Returns those of an empty log whose next entry is `first`.
    pub(super) fn new(first: u64) -> Self {
        Self { first, ..Self::default() }
    }

    /// First index of the log.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Bytes of all entries.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, length: usize) {
        self.bytes += length;
        self.lengths.push_back(length);
    }

    /// Returns the index and the length of each entry of `range` that the log has.
    pub(super) fn of(&self, range: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
        let indexes = range.start.max(self.first)..range.end;
        let lengths = self.lengths.range(self.offset(range.start)..);
        indexes.zip(lengths.copied())
    }

    /// Returns the end of the first entries of `range` that have at most `limit` bytes. One entry always fits.
    pub(super) fn end_within(&self, range: Range<u64>, limit: usize) -> u64 {
        let (mut end, mut bytes) = (range.start, 0);
        for (index, length) in self.of(range) {
            if bytes > 0 && bytes + length > limit {
                break;
            }
            (end, bytes) = (index + 1, bytes + length);
        }
        end
    }

    /// Drops the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        self.bytes -= self.lengths.drain(self.offset(index)..).sum::<usize>();
        self.first = self.first.min(index);
    }

    /// Drops the entries before `index`.
    pub(super) fn purge(&mut self, index: u64) {
        self.bytes -= self.lengths.drain(..self.offset(index)).sum::<usize>();
        self.first = self.first.max(index);
    }

    fn offset(&self, index: u64) -> usize {
        let offset = usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX);
        offset.min(self.lengths.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_ends_before_the_limit_and_removals_keep_the_sum() {
        let mut log = EntryLengths::new(10);
        for length in [5, 5, 20, 1] {
            log.push(length);
        }
        assert_eq!([1, 10, 29, 99].map(|limit| log.end_within(0..99, limit)), [11, 12, 12, 14]);
        assert_eq!(log.end_within(12..13, 99), 13);
        log.purge(11);
        log.truncate(13);
        assert_eq!((log.of(0..99).collect(), log.bytes()), (vec![(11, 5), (12, 20)], 25));
        log.purge(50);
        assert_eq!((log.first(), log.bytes(), log.end_within(50..50, 1)), (50, 0, 50));
    }
}
