//! The supervised processes of Kubernetes. A unit is one file with its [`Definition`], and a line in
//! [`of_node`].

mod api_server;
mod containerd;
mod controllers;
mod definition;
mod health;
mod kubelet;
mod launch;
mod proxy;
#[cfg(test)]
mod tests;
mod unit;
mod version;

use muster_types::Role;
use muster_types::kubernetes::ClusterNetwork;

pub use definition::{Definition, Dependency};
pub use unit::Unit;
pub(crate) use version::skew_problems;
pub use version::{RunningUnit, skew_warnings};

/// Returns the units of a node.
pub fn of_node(
    role: Role,
    network: &ClusterNetwork,
) -> impl Iterator<Item = &'static Definition> + use<> {
    let is_control_plane = role == Role::ControlPlane;
    let all = [
        (&containerd::UNIT, true),
        (&kubelet::UNIT, true),
        (&proxy::UNIT, network.has_proxy),
        (&api_server::UNIT, is_control_plane),
        (&controllers::CONTROLLER_MANAGER_UNIT, is_control_plane),
        (&controllers::SCHEDULER_UNIT, is_control_plane),
    ];
    all.into_iter().filter_map(|(unit, runs)| runs.then_some(unit))
}
