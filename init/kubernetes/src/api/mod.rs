//! The calls that `musterd` makes to the API of Kubernetes.

pub mod addons;
mod client;
pub mod conditions;
pub mod cordon;
pub mod dead_endpoints;
pub mod dead_pods;
pub mod dead_taints;
pub mod deprecations;
pub mod drain;
mod drain_plan;
pub mod exposure;
pub mod gates;
pub mod lost_machines;
pub mod muster_config;
pub mod node_extras;
pub mod nodes;
pub mod pod_security;
pub mod rbac;
pub mod secrets;
pub(crate) mod selector;
#[cfg(test)]
pub(crate) mod tests;
mod transport;
mod untyped;
pub mod watch;
pub(crate) mod workloads;

pub use client::{ApiError, KubernetesApiClient, WriteVerb};
pub(crate) use client::{Relay, parse};
