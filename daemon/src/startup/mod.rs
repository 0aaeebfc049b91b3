//! The start of a node: its arguments, checks and ports.

pub mod args;
pub mod departure;
pub(crate) mod dialler;
pub mod identity_args;
pub mod identity_command;
pub mod migration;
pub mod own_machine;
mod own_slot;
pub mod ports;
pub mod prepare;
pub mod refusal_notice;
