//! Network policies (networking.k8s.io/v1) on the built-in pod network. Each node filters for its own pods, with two
//! tables of nftables. [`render`] is the pure function from the objects to those tables.
//!
//! docs/design/15-kubernetes.md has the design.

mod bindings;
mod connections;
mod enforcer;
mod feed;
mod leases;
mod objects;
mod owners;
mod ranges;
mod rules;
mod script;
mod table;
#[cfg(test)]
mod tests;

pub use self::enforcer::{PolicyEnforcer, PolicyStatus, client};
pub use self::feed::{PodChange, PodFeed, PodSubscription};
pub use self::leases::{Lease, LeaseHolder};
pub use self::objects::{Namespace, NetworkPolicy, Pod, Protocol};
pub use self::owners::PolicyInputs;
pub use self::script::{RenderedTable, render};
pub(crate) use self::table::{PolicyTable, TABLES};
