//! Backups of the whole cluster, and the schedule that saves snapshots and uploads both.

pub(crate) mod bucket;
mod parts;
pub(crate) mod recipients;
pub(crate) mod server_version;
pub(crate) mod snapshots;
pub(crate) mod take;
