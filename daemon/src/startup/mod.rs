//! The start of a node: its checks, ports, paths and state directory.

pub mod migration;
pub mod node_paths;
mod own_slot;
pub mod ports;
pub mod prepare;
pub mod state_dir;
