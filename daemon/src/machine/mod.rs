//! The files of this node: its paths, state directory, identity, membership and hooks.

pub mod convert;
pub mod hooks;
pub mod identity;
pub mod kept_settings;
pub mod membership_file;
pub mod node_paths;
pub mod state_dir;
