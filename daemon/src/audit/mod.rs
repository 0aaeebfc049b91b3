//! Controllers that record events and export the audit log.

pub mod events;
pub mod file;
