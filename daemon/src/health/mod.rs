//! The status of this node, and the rules that judge the health of the cluster.

pub(crate) mod blocked_ports;
pub(crate) mod checks;
pub mod node_status;
pub(crate) mod port_probes;
pub mod status;
pub(crate) mod warnings;
