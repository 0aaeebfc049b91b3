//! Operations on the cluster, for the operator API and for controllers alike. The caller has been authorised, and a
//! refusal is an [`OperationError`](crate::operation_error::OperationError).

pub(crate) mod audit;
mod audit_outcome;
mod cluster_shutdown;
pub(crate) mod config;
mod context;
pub(crate) mod etcd;
mod fan_out;
mod fence;
pub(crate) mod health;
pub(crate) mod node_calls;
mod node_files;
pub(crate) mod node_status;
pub(crate) mod object_status;
pub(crate) mod releases;
mod removal;
pub(crate) mod roles;
pub(crate) mod rollouts;
pub(crate) mod slot;

pub(crate) use audit_outcome::BegunAction;
pub(crate) use context::{Caller, LocalCalls, Operations};
