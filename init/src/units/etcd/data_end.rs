//! How far a member's data reach. That is the end of its log, unless a crash has left its database ahead: from 3.6
//! on, a follower may apply an entry before it has stored it, and a disk may lose what it has confirmed.

use muster_backup::{BackupError, read_applied};
use muster_types::etcd::EtcdGeneration;

use super::dir::EtcdDir;
use super::start_record::StartRecord;
use super::wal::{WalEnd, WalError};
use crate::units::ProgramVersion;

/// First version that stores the term in its database. An older one leaves that of a newer one unchanged.
const STORES_TERM: ProgramVersion = ProgramVersion { major: 3, minor: 5, patch: 0 };

/// The data of etcd could not be read.
#[derive(Debug, thiserror::Error)]
pub enum DataEndError {
    #[error("cannot read etcd's `db` file; `musterctl etcd restore` replaces it")]
    Database(#[from] BackupError),
    #[error(transparent)]
    Wal(#[from] WalError),
}

/// The last entry that a member has, in its log or in its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataEnd {
    pub term: u64,
    pub index: u64,
    /// The log lacks this entry. The database has every committed entry of the log then.
    pub(super) is_database_ahead: bool,
}

impl DataEnd {
    /// Reads the data of a generation, whose start record this is. Blocks. May fail while etcd writes.
    ///
    /// # Errors
    /// The database or the log is damaged.
    pub fn read(
        dir: &EtcdDir,
        generation: EtcdGeneration,
        record: &StartRecord,
    ) -> Result<Self, DataEndError> {
        let applied = read_applied(&dir.database(generation))?;
        let log = WalEnd::read(&dir.data(generation))?;
        let has_term = record.version.is_some_and(|version| version >= STORES_TERM);
        let applied_term = if has_term { applied.term } else { 0 };
        Ok(Self::of((log.term, log.index), (applied_term, applied.index)))
    }

    /// Compares the term and index of the log's last entry with those of the last applied one.
    fn of((log_term, log_index): (u64, u64), (term, index): (u64, u64)) -> Self {
        // A log that ends in an earlier term may be longer. Its last entries are those of a deposed leader.
        if index > log_index || term > log_term {
            return Self { term: term.max(log_term), index, is_database_ahead: true };
        }
        Self { term: log_term, index: log_index, is_database_ahead: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_database_is_ahead_if_the_log_lacks_its_last_entry() {
        for (applied, expected) in [
            ((0, 0), (4, 100, false)),
            ((3, 90), (4, 100, false)),
            ((4, 100), (4, 100, false)),
            ((4, 101), (4, 101, true)),
            ((0, 101), (4, 101, true)),
            ((5, 101), (5, 101, true)),
            ((5, 95), (5, 95, true)),
        ] {
            let DataEnd { term, index, is_database_ahead } = DataEnd::of((4, 100), applied);
            assert_eq!((term, index, is_database_ahead), expected, "{applied:?}");
        }
    }
}
