//! The engine under the log: its interface, the one that Muster uses, and the single writer.
//!
//! Every change goes through the [`StoreWriter`], sealed in an envelope. Knows nothing of openraft.

#[cfg(test)]
mod compat;
pub(crate) mod copy;
pub(crate) mod directory;
mod envelope;
#[cfg(test)]
mod fuzz;
mod high_water_mark;
mod sled;
mod stall;
mod store;
mod writer;

pub use directory::{DirectoryError, FORMAT, OpenError, SET_ASIDE, StoreIdentity};
pub use sled::SLED;
pub use stall::DiskStall;
pub use store::{KeyValue, KeyValueStore, MAX_VALUE, StorageEngine, StoreChange, StoreTable};
pub use writer::StoreWriter;
