//! Backups of etcd as files: unpacks and verifies them, and raises the revision of a database. Runs no etcd.
//! Every function blocks.

mod backup;
mod bolt;
mod database;
mod error;
mod secrets;
#[cfg(test)]
mod tests;
mod unpack;

pub use backup::{EtcdBackup, copy_with_checksum};
pub use database::{BackupContents, REVISION_STEP, raise_revision, read_revision};
pub use error::BackupError;
pub use secrets::{MissingSecretsKey, check_secrets};
