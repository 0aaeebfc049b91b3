//! The APIs of a node: for other nodes (`node`), for unauthenticated peers with a token (`hello`),
//! and for operators (`operator`). Operators connect to the port of `listen`; a worker relays it.

mod accept;
mod denials;
pub mod hello;
pub mod instances;
pub mod listen;
pub mod node;
pub mod node_calls;
pub mod node_status;
pub mod operator;
mod port_probes;
pub mod relay;
mod revocation;
pub mod slot_request;
mod status;
mod unproven;
