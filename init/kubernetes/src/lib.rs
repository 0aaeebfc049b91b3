//! Kubernetes on one node: its units, the local API endpoint, the pod network and DNS for pods. Knows no
//! Raft group and issues no certificate: the caller passes in a [`spec::NodeSpec`].
//!
//! docs/design/15-kubernetes.md has the design.

pub mod api;
pub mod balancer;
mod cri;
pub mod dns;
pub mod floating;
pub mod helm;
pub mod host;
mod json;
mod kept_sockets;
mod kernel_features;
pub mod last_network;
pub mod manifests;
mod minors;
pub mod network;
pub mod policy;
pub mod preflight;
mod program;
pub mod program_versions;
pub mod registry_logins;
pub mod release;
pub mod release_runtime;
pub mod removal;
pub mod runtime;
pub mod shutdown;
pub mod spec;
pub mod start_gate;
pub mod units;
