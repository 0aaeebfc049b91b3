//! etcd on this node and in the cluster: its controllers, snapshots and restore.

pub(crate) mod alarms;
pub(crate) mod comparison;
pub(crate) mod database_file;
pub(crate) mod leadership;
mod learner;
pub(crate) mod live_restore;
pub(crate) mod member_status;
pub mod membership;
pub(crate) mod outlier;
pub mod peers;
pub mod restore;
pub mod saved_snapshots;
pub mod snapshot;
pub(crate) mod snapshot_source;
pub mod unit;
pub(crate) mod workloads;
