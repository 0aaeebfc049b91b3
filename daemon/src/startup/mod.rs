//! The start of a node: its arguments, checks and ports.

pub mod args;
pub mod migration;
mod own_slot;
pub mod ports;
pub mod prepare;
