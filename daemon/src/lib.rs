//! musterd: composes discovery, init and pki into one node. The only crate that knows Raft.
//!
//! Each folder is one subject, with its controllers. A controller compares desired and actual state, and does what is
//! missing. It is correct from any initial state, even if events are lost or repeated. [`node`] starts them; [`api`]
//! translates and authorises calls. The folders are layers: docs/design/11-code-map.md has their order.

pub mod api;
pub mod audit;
mod backup;
pub mod config;
mod controller;
pub mod disruption;
pub mod etcd;
pub mod fencing;
pub mod health;
mod history;
pub mod install;
pub mod kubernetes;
mod log_forwarding;
pub mod machine;
pub mod membership;
mod metrics;
pub mod node;
mod operation_error;
mod operations;
pub mod pki;
pub mod process;
pub mod raft;
pub mod releases;
pub mod rollout;
mod self_management;
pub mod startup;
pub mod status;
