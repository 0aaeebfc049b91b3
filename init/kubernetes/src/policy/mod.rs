//! Network policies (networking.k8s.io/v1) on the built-in pod network. Each node filters for its own pods, with one
//! table of nftables. [`render`] is the pure function from the objects to that table.
//!
//! docs/design/15-kubernetes.md has the design.

mod connections;
mod enforcer;
mod leases;
mod objects;
mod owners;
mod ranges;
mod rules;
mod script;
mod selector;
mod table;
#[cfg(test)]
mod tests;

pub use self::enforcer::{PolicyEnforcer, PolicyStatus};
pub use self::leases::{Lease, LeaseHolder};
pub use self::objects::{Namespace, NetworkPolicy, Pod};
pub use self::owners::PolicyInputs;
pub(crate) use self::script::TABLE as POLICY_TABLE;
pub use self::script::{RenderedTable, render};
pub(crate) use self::table::{PolicyTable, SCRIPT_FILE as POLICY_SCRIPT};
