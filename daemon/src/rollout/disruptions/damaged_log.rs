//! Orders for a node whose Raft log is damaged. A scrub may find that after the node has got the slot.

use muster_messages::node::DisruptRequest;
use muster_messages::node::disrupt_request::{Action, Drain};

use crate::health::status::StatusReader;

/// The reason why such a node is not disrupted.
pub const REFUSAL: &str =
    "its Raft log is damaged, so it would not start again; see `musterctl health`";

/// Returns true if damage forbids the order. A reset does not need the log again.
pub(super) fn forbids(order: &DisruptRequest, status: &StatusReader) -> bool {
    status.get(|node| node.log_damage.is_some()) && !matches!(order.action, Some(Action::Reset(_)))
}

/// Returns the order as a leader would cancel it. So a node that is going down already keeps its slot.
pub(super) fn cancel(order: &DisruptRequest) -> DisruptRequest {
    let mut order = DisruptRequest { drain: Some(Drain::Cancelled.into()), ..order.clone() };
    if let Some(Action::Reboot(boot) | Action::Shutdown(boot)) = &mut order.action {
        boot.drain = Drain::Cancelled.into();
    }
    order
}
