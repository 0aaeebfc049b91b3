//! Rollouts: the leader's controller, and the requests for the disruption slot.

pub mod controller;
pub(crate) mod convergence;
pub(crate) mod drain_preview;
pub mod fleet_lock;
pub(crate) mod gates;
pub(crate) mod holds;
pub(crate) mod kubernetes_upgrade;
pub(crate) mod maintenance;
pub mod observer;
pub(crate) mod orders;
pub(crate) mod pods;
pub mod scrub;
pub mod slot_request;
pub mod user_check;
