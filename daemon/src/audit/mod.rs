//! Controllers that record events and export the audit log.

pub(crate) mod deferred;
pub mod events;
pub mod file;
pub(crate) mod leader_events;
pub(crate) mod stop_notice;
