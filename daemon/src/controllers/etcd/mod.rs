//! Controllers of etcd, on this node and in the cluster.

mod learner;
pub mod membership;
pub mod peers;
pub mod snapshots;
pub mod unit;
