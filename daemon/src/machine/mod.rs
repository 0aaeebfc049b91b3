//! Operators' actions on this machine: units, logs, files, images and probes.

pub mod calls;
pub mod unit_orders;
