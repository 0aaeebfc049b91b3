//! The drain and the second gate before a disruption, as the orders report them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use muster_messages::node::disrupt_request::Drain;

use super::job::{Attempt, DisruptionProgress};

/// Converts the drain of an order to its progress.
pub(super) fn progress(drain: Drain) -> DisruptionProgress {
    match drain {
        Drain::Unspecified => DisruptionProgress::Working,
        Drain::Done => DisruptionProgress::Done,
        Drain::Cancelled => DisruptionProgress::Cancelled,
    }
}

/// The first result of an attempt's drain. Every control-plane node sends orders, and they may disagree. A node that has
/// begun must not give up its slot, and one that has given it up must not begin.
#[derive(Debug, Default)]
pub(super) struct DrainLatch(Mutex<BTreeMap<Attempt, Drain>>);

impl DrainLatch {
    /// Notes the drain of an order, and returns the progress that counts.
    pub(super) fn update(&self, attempt: Attempt, drain: Drain) -> DisruptionProgress {
        let mut results = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = results.entry(attempt).or_default();
        if *first == Drain::Unspecified {
            *first = drain;
        }
        progress(*first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_result_of_a_drain_counts_for_its_attempt() {
        let latch = DrainLatch::default();
        for (attempt, first) in [((1, 1), Drain::Done), ((1, 2), Drain::Cancelled)] {
            assert_eq!(latch.update(attempt, Drain::Unspecified), DisruptionProgress::Working);
            for drain in [first, Drain::Unspecified, Drain::Cancelled, Drain::Done] {
                latch.update((1, 0), drain);
                assert_eq!(latch.update(attempt, drain), progress(first));
            }
        }
    }
}
