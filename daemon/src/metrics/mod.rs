//! This node's metrics for Prometheus. A scrape reads memory only, and asks no other node.
//!
//! docs/guide/monitoring.md lists the metrics. Their names and labels are released interfaces.

pub(crate) mod api_calls;
mod collector;
mod components;
mod control_plane;
mod node;
pub(crate) mod server;
mod writer;
