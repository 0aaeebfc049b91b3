//! Rollouts: the leader's controller, and the disruptions that each node carries out.

pub mod call_flag;
pub mod controller;
pub(crate) mod convergence;
pub mod disruptions;
pub(crate) mod drain_preview;
pub mod fleet_lock;
pub(crate) mod holds;
pub mod hooks;
pub(crate) mod kubernetes_upgrade;
pub mod observer;
pub(crate) mod orders;
pub mod slot_request;
pub mod user_check;
