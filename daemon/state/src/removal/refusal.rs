//! Refusals of a removal that would cost a quorum.

use muster_types::NodeId;

use crate::quorum::Voters;
use crate::{ClusterState, CommandRefusal, RefusalKind};

pub(super) fn at_risk(message: String) -> CommandRefusal {
    CommandRefusal::new(RefusalKind::QuorumAtRisk, message)
}

/// For [`no_majority`]: the advice may name the removal of a silent node.
pub(super) const OR_REMOVE: bool = true;

/// The refusal of a removal that leaves too few answering voters: those that remain, and the silent
/// ones to start. `may_remove_silent`: the removal of a silent one would be allowed.
pub(super) fn no_majority(
    state: &ClusterState,
    removed: &str,
    group: &str,
    rest: &Voters<NodeId>,
    silent: &[NodeId],
    may_remove_silent: bool,
) -> CommandRefusal {
    let names: Vec<_> = silent.iter().map(|node| state.name_or_id(node)).collect();
    let names = names.join(", ");
    let next = match silent {
        [only] if may_remove_silent => state.advice_for_silent(only),
        [first, ..] if may_remove_silent => {
            format!("{names} do not answer; {}", state.advice_for_silent(first))
        }
        _ => format!("start {names} again"),
    };
    at_risk(format!(
        "without {removed}, {group} would have {} voters, of which only {} answer: no majority; {next}",
        rest.len(),
        rest.answering(),
    ))
}
