//! The error of reading a backup.

use std::io;

/// Reason why a file cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it is empty")]
    Empty,
    #[error(
        "it is no etcd snapshot, no `db` file of etcd, and no gzip, zstd, zip or tar file of one"
    )]
    Unknown,
    #[error("it is {format}; run `{command}` on it first")]
    Unsupported { format: &'static str, command: &'static str },
    #[error("it is truncated: it has {found} bytes of at least {needed}")]
    Truncated { found: u64, needed: u64 },
    #[error("{0} bytes is no valid length: it is truncated, or something was appended")]
    Length(u64),
    #[error("it is corrupt: the SHA-256 checksum at its end does not match its database")]
    Checksum,
    #[error(
        "it has no SHA-256 checksum at its end, so changed data would go unnoticed: it is a truncated snapshot, or a \
         copy of etcd's `member/snap/db`; to restore it anyway, add --allow-no-checksum"
    )]
    NoChecksum,
    #[error("its database is corrupt: {0}")]
    Corrupt(&'static str),
    #[error("it is a bbolt database, but not one of etcd")]
    NotEtcd,
    #[error("it has etcd's authentication enabled, which would lock Muster and Kubernetes out")]
    Authentication,
    #[error("its {format} data are truncated or corrupt")]
    Unpack { format: &'static str, source: io::Error },
    #[error("cannot write a temporary copy in {directory}")]
    Temporary { directory: String, source: io::Error },
    #[error("it contains no etcd snapshot and no `db` file of etcd")]
    NoDatabase,
    #[error("it contains several databases, such as {0:?} and {1:?}; extract the right one")]
    Several(String, String),
    #[error(transparent)]
    Secrets(#[from] crate::MissingSecretsKey),
    #[error(transparent)]
    Io(#[from] io::Error),
}
