//! Records denied calls in the audit log, and clients whose key is no operator's. Rate-limited, so that a
//! loop fills neither the Raft log nor the audit log. What is skipped is counted, and the next entry of the
//! same origin says so.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use muster_transport::limits::{RateLimiter, SourceAddress};
use muster_types::OperatorKey;
use muster_types::error::chain;
use tokio::sync::mpsc;
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::raft::RaftGroup;
use muster_state::command::RecordAudit;
use muster_state::{AuditAction, ClusterState, Command, OPERATOR_CHANGES, OperatorOrigin};

/// Capacity of the queue of denials.
const QUEUE_CAPACITY: usize = 64;

/// Entries for the denied calls of one operator: a burst, then one for each interval.
const OPERATOR_BURST: u32 = 20;
const OPERATOR_INTERVAL: Duration = Duration::from_secs(5);

/// Entries for unknown keys from one source, and in all.
const SOURCE_INTERVAL: Duration = Duration::from_mins(10);
const STRANGERS_BURST: u32 = 10;
const STRANGERS_INTERVAL: Duration = Duration::from_secs(6);

/// Maximum number of origins that are remembered for the limits.
const MAX_REMEMBERED: usize = 1024;

/// A denied call, or a connection with an unknown key.
#[derive(Debug, Clone)]
pub(super) struct Denial {
    pub(super) origin: OperatorOrigin,
    /// The call with the node that it names; `None` for a connection.
    pub(super) call: Option<String>,
    pub(super) reason: String,
}

/// Takes denials. Never waits: what the queue cannot hold is not recorded.
#[derive(Debug, Clone)]
pub(super) struct Denials(mpsc::Sender<Denial>);

impl Denials {
    /// Creates the queue.
    pub(super) fn new() -> (Self, mpsc::Receiver<Denial>) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Self(sender), receiver)
    }

    pub(super) fn report(&self, denial: Denial) {
        self.0.try_send(denial).ok(); // beyond the rate that is recorded
    }

    /// Reports a client whose key is no operator's.
    pub(super) fn report_stranger(&self, key: OperatorKey, remote: SocketAddr) {
        let (origin, reason) = (OperatorOrigin { key, address: remote.ip() }, String::new());
        self.report(Denial { origin, call: None, reason });
    }
}

/// Author of denials, as the limits see it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Author {
    Operator(OperatorKey),
    /// A stranger can have any number of keys.
    Stranger(SourceAddress),
}

/// Limits on the entries, and the number of denials without one.
#[derive(Debug)]
struct DenialLimiter {
    operators: RateLimiter<OperatorKey>,
    sources: RateLimiter<SourceAddress>,
    strangers: RateLimiter<()>,
    skipped: BTreeMap<Author, u64>,
}

impl DenialLimiter {
    fn new() -> Self {
        Self {
            operators: RateLimiter::new(OPERATOR_BURST, OPERATOR_INTERVAL, MAX_REMEMBERED),
            sources: RateLimiter::new(1, SOURCE_INTERVAL, MAX_REMEMBERED),
            strangers: RateLimiter::new(STRANGERS_BURST, STRANGERS_INTERVAL, 1),
            skipped: BTreeMap::new(),
        }
    }

    /// Returns the number of denials of this author without an entry, if this one gets an entry.
    fn try_acquire(&mut self, author: Author, now: Instant) -> Option<u64> {
        let is_allowed = match &author {
            Author::Operator(key) => self.operators.try_acquire(*key, now),
            Author::Stranger(source) => {
                let allowed = !self.sources.is_limited(source, now);
                let allowed = allowed && self.strangers.try_acquire((), now);
                if allowed {
                    self.sources.record(*source, now);
                }
                allowed
            }
        };
        if is_allowed {
            return Some(self.skipped.remove(&author).unwrap_or_default());
        }
        if self.skipped.len() < MAX_REMEMBERED || self.skipped.contains_key(&author) {
            *self.skipped.entry(author).or_default() += 1;
        }
        None
    }
}

/// Records denials until `stop`.
pub(super) async fn record(
    mut denials: mpsc::Receiver<Denial>,
    group: RaftGroup,
    stop: CancellationToken,
) {
    let mut limiter = DenialLimiter::new();
    while let Some(Some(denial)) = stop.run_until_cancelled(denials.recv()).await {
        let state = group.state();
        let OperatorOrigin { key, address } = denial.origin;
        let author = match state.operator(&key) {
            Some(_) => Author::Operator(key),
            None => Author::Stranger(SourceAddress::from(SocketAddr::new(address, 0))),
        };
        let now = time::Instant::now().into_std();
        let Some(skipped) = limiter.try_acquire(author, now) else { continue };
        let record = entry(&group, &state, denial, skipped);
        warn!(subject = record.subject, outcome = record.outcome, "operator call denied");
        let proposed = group.propose(Command::RecordAudit(record));
        if let Some(Err(error)) = stop.run_until_cancelled(proposed).await {
            warn!(error = chain(&error), "cannot record a denied call in the audit log");
        }
    }
}

fn entry(group: &RaftGroup, state: &ClusterState, denial: Denial, skipped: u64) -> RecordAudit {
    let Denial { origin: OperatorOrigin { key, address }, call, reason } = denial;
    let also = match skipped {
        0 => String::new(),
        number => format!(" ({number} more skipped before it)"),
    };
    let record = |action: AuditAction, subject, outcome| RecordAudit {
        by: group.me(),
        operator: None,
        action: action.to_string(),
        subject,
        outcome,
        address: None,
        is_denial: false,
    };
    let Some(operator) = state.operator(&key) else {
        let outcome = format!("refused: its key is no operator's{also}");
        return record(AuditAction::RefuseStranger, stranger(&key, address), outcome);
    };
    let (call, outcome) = (call.unwrap_or_default(), format!("refused: {reason}{also}"));
    if state.feature_level() < OPERATOR_CHANGES {
        let subject = format!("{call} by {} from {address}", operator.name);
        return record(AuditAction::DenyCall, subject, outcome);
    }
    RecordAudit {
        operator: Some(key),
        address: Some(address),
        is_denial: true,
        ..record(AuditAction::DenyCall, call, outcome)
    }
}

fn stranger(key: &OperatorKey, address: IpAddr) -> String {
    format!("{address} with key {key}")
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use muster_types::PublicKey;

    use super::*;

    fn operator(number: u8) -> Author {
        Author::Operator(PublicKey::from_bytes([number; 32]).into())
    }

    fn stranger(number: u32) -> Author {
        Author::Stranger(SourceAddress::from(SocketAddr::from((Ipv4Addr::from(number), 1))))
    }

    #[test]
    fn an_operator_in_a_loop_gets_few_entries_that_count_the_others() {
        let (mut limiter, start) = (DenialLimiter::new(), Instant::now());
        let entries: Vec<_> =
            (0..10_000).filter_map(|_| limiter.try_acquire(operator(1), start)).collect();
        assert_eq!(entries, [0; 20]);
        let later = start + OPERATOR_INTERVAL;
        assert_eq!(limiter.try_acquire(operator(1), later), Some(9_980));
        assert_eq!(limiter.try_acquire(operator(2), start), Some(0), "others are not affected");
    }

    #[test]
    fn strangers_from_any_number_of_addresses_get_few_entries() {
        let (mut limiter, start) = (DenialLimiter::new(), Instant::now());
        let mut allowed =
            |at| (0..5_000).filter(|n| limiter.try_acquire(stranger(*n), at).is_some()).count();
        assert_eq!(allowed(start), 10);
        assert_eq!(allowed(start + STRANGERS_INTERVAL), 1);
        assert!(limiter.skipped.len() <= MAX_REMEMBERED);
    }
}
