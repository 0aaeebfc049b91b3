//! Refuses a configuration with a new floating address that one of its nodes could not hold.

use muster_config::ApiAccess;
use muster_messages::operator as wire;
use muster_types::text::sanitize;
use tonic::Status;

/// Returns the nodes that get other floating addresses.
pub(super) fn nodes_to_ask(groups: &[wire::ConfigChanges]) -> Vec<String> {
    let is_new = |change: &wire::ConfigChange| {
        change.path == ApiAccess::FLOATING_PATH && change.after.is_some()
    };
    let changed = groups.iter().filter(|group| group.changes.iter().any(is_new));
    changed.flat_map(|group| group.nodes.clone()).collect()
}

/// Takes the results of their dry runs. Returns the nodes that have not answered, for a warning.
pub(super) fn verdict(
    mut nodes: Vec<wire::NodeConfigStatus>,
) -> Result<Vec<wire::NodeConfigStatus>, Status> {
    for node in &nodes {
        // The path is followed by the address.
        let prefix = format!("{} ", ApiAccess::FLOATING_PATH);
        if let Some(problem) = node.problems.iter().find(|one| one.path.starts_with(&prefix)) {
            return Err(Status::invalid_argument(format!(
                "{} cannot hold the floating address: {}\nnothing was changed\n\
                 try: musterctl interfaces -n {0}",
                node.node,
                sanitize(&problem.message)
            )));
        }
    }
    nodes.retain(|node| !node.unreachable.is_empty());
    for node in &mut nodes {
        node.unreachable = format!("the floating address on {}: {}", node.node, node.unreachable);
    }
    Ok(nodes)
}
