//! Attackers and secrets: permissions, attacks, floods, stock tools, the search for leaked secrets.

mod access;
mod attacks;
mod audit;
mod calls;
mod etcd_access;
mod floods;
mod key_exchange;
mod operators;
mod removed_keys;
mod secrets;
mod stock_tools;
mod worker_secrets;
