//! The files of this node: its paths, state directory, identity, membership and hooks.

pub(crate) mod chosen_name;
pub mod convert;
pub(crate) mod home;
pub mod hooks;
pub mod identity;
pub mod kept_settings;
pub(crate) mod last_start;
pub mod membership_file;
pub mod node_paths;
pub(crate) mod overwrite;
pub mod state_dir;
