//! Proposals held, and limits on what a peer's birth messages can cause.

use std::time::{Duration, Instant};

use muster_transport::limits::RateLimiter;
use muster_types::NodeId;
use tokio::sync::oneshot;

use crate::birth::{BirthRecord, FounderMessage};
use crate::planner::MAX_PEERS;

/// Maximum number of proposals held, one for each proposer.
const MAX_HELD: usize = 16;

/// Limits the promises that this node makes to one proposer: a burst, then one for each interval. A
/// proposer whose births fail leaves the next ones to other founders.
const PROMISES: (u32, Duration) = (3, Duration::from_mins(5));

/// Limits the epochs that this node ends for one peer: its inquiries may be about made-up proposals.
const ENDED_EPOCHS: (u32, Duration) = (10, Duration::from_secs(10));

/// A birth message with its reply.
#[derive(Debug)]
pub(super) struct BirthRequest {
    pub(super) from: NodeId,
    pub(super) message: FounderMessage,
    pub(super) reply: oneshot::Sender<Vec<FounderMessage>>,
    /// Time of arrival.
    pub(super) since: Instant,
}

/// Held proposals, and limits on what peers can cause.
#[derive(Debug)]
pub(super) struct PeerRequests {
    pub(super) held: Vec<BirthRequest>,
    pub(super) promises: RateLimiter<NodeId>,
    pub(super) ended_epochs: RateLimiter<NodeId>,
}

impl PeerRequests {
    pub(super) fn new() -> Self {
        let limiter = |(burst, interval)| RateLimiter::new(burst, interval, MAX_PEERS);
        let (promises, ended_epochs) = (limiter(PROMISES), limiter(ENDED_EPOCHS));
        Self { held: Vec::new(), promises, ended_epochs }
    }

    /// Counts the commitment that a message of this peer has caused, if any.
    pub(super) fn count(
        &mut self,
        from: NodeId,
        before: &BirthRecord,
        after: &BirthRecord,
        now: Instant,
    ) {
        if after.promise().is_some() {
            self.promises.record(from, now);
        } else if after.epoch != before.epoch {
            self.ended_epochs.record(from, now);
        }
    }

    /// Holds a proposal, in place of an earlier one of the same proposer.
    pub(super) fn hold(&mut self, request: BirthRequest) {
        self.held.retain(|held| held.from != request.from);
        if self.held.len() >= MAX_HELD {
            self.held.remove(0);
        }
        self.held.push(request);
    }
}
