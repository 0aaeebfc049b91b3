//! Refusals of a removal that would cost a quorum.

use muster_types::NodeId;

use crate::quorum::Voters;
use crate::{ClusterState, CommandRefusal, RefusalKind};

pub(super) fn at_risk(message: String) -> CommandRefusal {
    CommandRefusal::new(RefusalKind::QuorumAtRisk, message)
}

/// Alternative to the start of a silent node.
pub(super) const OR_REMOVE: &str = ", or remove it first with `musterctl node remove`";

/// The refusal of a removal that leaves too few answering voters: those that remain, and the silent
/// ones to start.
pub(super) fn no_majority(
    state: &ClusterState,
    removed: &str,
    group: &str,
    rest: &Voters<NodeId>,
    silent: &[NodeId],
    or_remove: &str,
) -> CommandRefusal {
    let silent: Vec<_> = silent.iter().map(|node| state.name_or_id(node)).collect();
    at_risk(format!(
        "without {removed}, {group} would have {} voters, of which only {} answer: no majority; \
         start {} again{or_remove}",
        rest.len(),
        rest.answering(),
        silent.join(", ")
    ))
}
