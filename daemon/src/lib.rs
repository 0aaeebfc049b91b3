//! musterd: composes discovery, init and pki into one node. The only crate that knows Raft.

pub mod agreed_config;
pub mod api;
pub mod args;
#[cfg(test)]
mod bounds;
pub mod certificate;
pub mod clock;
pub mod compose;
pub mod controllers;
pub mod convert;
pub mod core_dump;
pub mod disruptions;
pub mod etcd_clients;
pub mod fatal;
pub mod fleet_lock;
pub mod kubernetes_keys;
pub mod log_output;
pub mod member;
pub mod membership;
pub mod open_files;
pub mod operator_reset;
pub mod own_addresses;
pub mod ports;
pub mod prepare;
pub mod raft;
pub mod releases;
pub mod restart;
pub mod restore;
pub mod rollout_observer;
pub mod state_dir;
pub mod status;
pub mod tasks;
pub mod throttle;
pub mod trust_store;
pub mod unit_orders;
pub mod upgrade;
pub mod user_check;
