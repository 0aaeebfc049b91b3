//! The last reply to a repeated call, and its age.

use std::time::Duration;

use tokio::time::Instant;

/// Time that a call may take before its last reply is stale. A node waits three seconds for a silent one.
const CALL_ALLOWANCE: Duration = Duration::from_secs(5);

/// Time for each member between two calls that ask all of them. It bounds the load of the node that answers.
const STATUS_SHARE: Duration = Duration::from_millis(75);

/// The same for calls that the node answers from its own state.
const LIST_SHARE: Duration = Duration::from_millis(15);

/// Times between two calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Intervals {
    /// For the node that is open.
    pub(super) node: Duration,
    /// For members and rollouts.
    pub(super) lists: Duration,
    pub(super) status: Duration,
}

impl Intervals {
    pub(super) fn new(wanted: Duration, members: usize) -> Self {
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        let at_least = |share: Duration| wanted.max(share.saturating_mul(members));
        Self { node: wanted, lists: at_least(LIST_SHARE), status: at_least(STATUS_SHARE) }
    }

    /// For the MusterConfig object. Its call asks all members again, and its changes take minutes.
    pub(super) fn object(self) -> Duration {
        self.status.saturating_mul(3)
    }
}

/// A failure keeps the last value.
#[derive(Debug)]
pub(super) struct Polled<T> {
    pub(super) value: Option<T>,
    /// Of the last call.
    pub(super) error: Option<String>,
    /// Time of the value, or of the beginning.
    since: Instant,
}

impl<T> Polled<T> {
    pub(super) fn new(now: Instant) -> Self {
        Self { value: None, error: None, since: now }
    }

    pub(super) fn set(&mut self, result: Result<T, String>, now: Instant) {
        match result {
            Ok(value) => *self = Self { value: Some(value), error: None, since: now },
            Err(error) => self.error = Some(error),
        }
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    /// Returns the age of a value whose successor has failed or is overdue.
    pub(super) fn stale_for(&self, interval: Duration, now: Instant) -> Option<Duration> {
        let age = self.age(now);
        (self.error.is_some() || age > interval + CALL_ALLOWANCE).then_some(age)
    }
}
