//! Offline migration of a state directory that the first release (b9955d2) wrote.
//!
//! Each node converts its own directory and asks no other. Raft's vote and log are converted entry by entry, with the
//! same terms and indices. So Raft itself reconciles logs that ended at different places, as after any restart.
//! etcd's data are not changed. The caller holds the lock of the directory.

mod audit;
mod commands;
mod convert;
mod error;
#[cfg(test)]
mod fuzz;
mod node_files;
mod old_store;
mod state;
mod transaction;
mod tree;

pub use error::MigrationError;
pub use transaction::{BACKUP, MigrationStage, migrate};
