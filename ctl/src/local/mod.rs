//! Local clusters: processes on this machine, on their own loopback addresses or in namespaces.
//!
//! A local cluster is a directory: `cluster.yaml` (its nodes and their processes), `node.yaml`, and
//! per node its state and its log. The only thing outside the directory is the context of the same
//! name.

mod addresses;
mod log;
mod machines;
mod process;
mod program;
mod record;

pub(crate) use self::addresses::{AddressBlock, AddressError};
pub(crate) use self::log::last_log_line;
pub(crate) use self::machines::{LocalMachinesRecord, MachineError, PROGRAMS_DIR, find_block};
pub(crate) use self::process::ProcessIdentity;
pub(crate) use self::program::{MusterdNotFound, NodePrograms};
pub(crate) use self::record::{ClusterRecord, ClusterRecordError, LocalClusterNode};
