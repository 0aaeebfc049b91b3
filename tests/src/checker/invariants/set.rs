//! A grow-only set, indexed for its invariants.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::history::{ReadOperation, SetHistory, WriteOperation};

/// Content of one read.
pub(super) type Content = BTreeSet<u64>;

/// The operations on a set, by value.
#[derive(Debug)]
pub struct SetIndex<'a> {
    pub(super) writes: BTreeMap<u64, &'a WriteOperation>,
    /// The read that showed each value and ended first.
    pub(super) first_shown: BTreeMap<u64, &'a ReadOperation<Content>>,
    pub(super) reads: &'a [ReadOperation<Content>],
}

impl<'a> SetIndex<'a> {
    pub fn of(set: &'a SetHistory) -> Self {
        let writes = set.writes.iter().map(|write| (write.value, write)).collect();
        let mut first_shown: BTreeMap<u64, &ReadOperation<Content>> = BTreeMap::new();
        for read in &set.reads {
            for value in &read.seen {
                let first = first_shown.entry(*value).or_insert(read);
                if read.ended < first.ended {
                    *first = read;
                }
            }
        }
        Self { writes, first_shown, reads: &set.reads }
    }
}
