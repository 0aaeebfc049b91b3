//! etcd as a unit: locates the binary, writes credentials, guards the data directory, supervises
//! and probes the process, and calls its API.

pub mod binary;
pub mod client;
mod corruption_checks;
pub mod credentials;
mod data_end;
pub mod dir;
pub mod extra_flags;
mod handle;
mod log_errors;
mod peer_relay;
mod probe;
mod recovery;
pub mod restore;
pub mod spec;
mod start_check;
mod start_record;
mod status;
mod task;
mod upgrade;
mod wal;

pub use binary::{
    EtcdProgram, InstalledEtcdProgram, LocateError, locate, locate_blocking, on_path,
};
pub use credentials::{CertificateWithKey, EtcdCredentials, TrustedAuthorities};
pub use data_end::{DataEnd, DataEndError};
pub use handle::{EtcdUnit, EtcdUnitError};
pub use log_errors::{has_failed_initial_check, has_lost_entries};
pub use peer_relay::{EtcdPeerRoute, EtcdPeerRoutes, HistoryChecks};
pub use spec::{EtcdSpec, EtcdTuning};
pub use start_check::StartCheckError;
pub use start_record::{InitialCluster, StartRecord};
pub use status::{EtcdStatus, NAME};
pub use task::{EtcdUnitTask, policy};
pub use upgrade::{VersionError, check_version};
pub use wal::WalError;
pub use wal::entries::{LogComparison, LogEntries, LogTail};
