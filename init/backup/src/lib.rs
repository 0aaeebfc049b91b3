//! Backups of etcd as files: unpacks and verifies them, and raises the revision of a database. Runs no etcd.
//! Seals and opens backups of whole clusters, and keeps both kinds in an S3 bucket.
//! Every function blocks, unless it is async.

mod backup;
mod bolt;
mod bucket;
mod cluster_backup;
mod compression;
mod database;
mod error;
mod sealed;
mod secrets;
#[cfg(test)]
mod tests;
mod unpack;

pub use backup::{ChecksumRule, EtcdBackup, copy_with_checksum};
pub use bucket::{BACKUP_SUFFIX, Bucket, BucketError, SEALED_SUFFIX, StoredSnapshot, expired};
pub use cluster_backup::{BackupParts, BackupUpload, ClusterBackup, OpenBackupError, is_newer};
pub use database::{
    AppliedEntry, BackupContents, REVISION_STEP, forget_cluster, raise_revision, read_applied,
    read_revision,
};
pub use error::BackupError;
pub use sealed::{open_sealed, seal};
pub use secrets::{MissingSecretsKey, check_secrets};
