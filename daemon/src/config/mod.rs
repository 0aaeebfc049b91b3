//! The configuration that all nodes agree on, on this node: learns the current version ([`source`]), makes
//! this machine's settings ([`settings`]), and ends trials while this node leads ([`trial`]).

pub mod agreed;
mod held_files;
pub mod host;
pub mod own_hold;
pub mod registries;
pub(crate) mod role_settings;
pub mod settings;
pub mod source;
pub mod trial;
pub mod unit_turn;
pub(crate) mod voters;
pub mod worker_file;
