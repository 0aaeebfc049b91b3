//! The status of this node as a message, and the rules that judge the health of the cluster.

pub(crate) mod addons;
mod backups;
mod blanks;
pub(crate) mod blocked_ports;
mod charts;
mod checks;
pub(crate) mod conditions;
mod copies;
mod etcd;
mod failover;
pub(crate) mod finding;
pub(crate) mod history;
pub(crate) mod inputs;
pub(crate) mod local_inputs;
pub(crate) mod network_policies;
pub mod node_status;
pub(crate) mod port_probes;
mod rollouts;
pub(crate) mod running_releases;
mod secrets;
mod self_management;
mod support;
mod time_sources;
mod traffic;
pub(crate) mod warnings;
