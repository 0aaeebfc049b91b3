//! Orders for a node whose Raft log is damaged. A scrub may find that after the node has got the slot.

use super::order::{Order, OrderKind};
use crate::status::StatusReader;

/// The reason why such a node is not disrupted.
pub const REFUSAL: &str =
    "its Raft log is damaged, so it would not start again; see `musterctl health`";

/// Returns true if damage forbids the order. A reset does not need the log again.
pub(super) fn forbids(order: &Order, status: &StatusReader) -> bool {
    status.get(|node| node.log_damage.is_some()) && !matches!(order.kind, OrderKind::Reset)
}
