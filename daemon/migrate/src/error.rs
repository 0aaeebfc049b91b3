//! Errors of a migration.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

/// Reason why a directory was not migrated. Except after `Incomplete`, it is as the first release left it.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error("cannot {what} {}", path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Write(#[from] muster_files::WriteError),
    #[error(
        "cannot convert {part}: {why}; if the other control-plane nodes are a majority, migrate them, \
         remove this node with `musterctl node remove`, and let it join with an empty state directory"
    )]
    Unreadable { part: String, why: String },
    #[error("cannot convert {part}")]
    Store { part: &'static str, source: Box<dyn Error + Send + Sync> },
    #[error(
        "this node has not finished the bootstrap of its cluster; run the older version until \
         `musterctl health` succeeds, then migrate"
    )]
    Bootstrapping,
    #[error("etcd still uses {}; stop it", .0.display())]
    EtcdRunning(PathBuf),
    #[error("{} is left from an earlier migration; move it away", .0.display())]
    BackupExists(PathBuf),
    #[error("the migration could neither be finished nor undone")]
    Incomplete(#[source] Box<Self>),
}

pub(crate) type Result<T, E = MigrationError> = std::result::Result<T, E>;

pub(crate) fn io_error(what: &'static str, path: &Path) -> impl Fn(io::Error) -> MigrationError {
    move |source| MigrationError::Io { what, path: path.to_owned(), source }
}

pub(crate) fn unreadable(part: impl Display, why: impl Display) -> MigrationError {
    let why = muster_types::text::sanitize(&why.to_string());
    MigrationError::Unreadable { part: part.to_string(), why }
}

pub(crate) fn store_error(source: impl Error + Send + Sync + 'static) -> MigrationError {
    MigrationError::Store { part: "the Raft store", source: Box::new(source) }
}
