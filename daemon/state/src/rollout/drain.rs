//! The drain and the second gate: the decision between the grant of the slot and the disruption.

use std::time::Duration;

use muster_messages::node::disrupt_request::Drain;

use super::{DrainPolicy, RolloutOptions};

/// The state of a node between the grant of the slot and its disruption.
#[derive(Debug, Clone, Copy)]
pub struct DrainState {
    pub is_drained: bool,
    /// `None` if it is unknown.
    pub is_gate_open: Option<bool>,
    pub is_aborted: bool,
    /// Time since the grant.
    pub elapsed: Duration,
}

impl DrainState {
    /// Decides whether the node goes on, waits or gives up.
    pub fn decide(self, options: &RolloutOptions) -> Drain {
        let deadline = options.deadline.as_duration();
        let policy = (self.elapsed > deadline / 2).then_some(options.drain_policy);
        let is_forced = policy == Some(DrainPolicy::Force) && !self.is_aborted;
        match (self.is_drained || is_forced, self.is_gate_open) {
            (true, Some(true)) => Drain::Done,
            (false, _) if policy == Some(DrainPolicy::Skip) => Drain::Cancelled,
            (false, _) | (true, Some(false)) if self.is_aborted || self.elapsed > deadline => {
                Drain::Cancelled
            }
            _ => Drain::Unspecified,
        }
    }
}
