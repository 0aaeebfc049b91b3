//! What a node does about members of etcd that differ. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_types::etcd::EtcdMemberId;

use crate::etcd::comparison::Members;

/// Time that a wrong member's node has to stop it. A node of 0.2.0 does that only under the alarm.
const GRACE: Duration = Duration::from_secs(150);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    /// This node's member differs from this majority.
    GiveUp(Members),
    /// Nobody knows which side is right, or this wrong member still serves.
    RaiseAlarm(EtcdMemberId),
}

/// Decides about `sides` that this node has known for the time `lasted`.
pub(super) fn next_step(
    own: EtcdMemberId,
    sides: &BTreeSet<Members>,
    is_majority: impl Fn(&Members) -> bool,
    lasted: Duration,
) -> Step {
    let smallest = sides.iter().min_by_key(|side| side.len());
    let Some(suspect) = smallest.and_then(Members::first) else { return Step::Nothing };
    match sides.iter().find(|side| is_majority(side)) {
        Some(right) if sides.iter().any(|side| side != right && side.contains(&own)) => {
            Step::GiveUp(right.clone())
        }
        Some(_) if lasted < GRACE => Step::Nothing,
        _ => Step::RaiseAlarm(*suspect),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(ids: &[u64]) -> Members {
        ids.iter().copied().map(EtcdMemberId).collect()
    }

    /// The step of member 1 among so many voters.
    fn step(voters: usize, sides: &[&[u64]], lasted: Duration) -> Step {
        let sides = sides.iter().map(|side| members(side)).collect();
        next_step(EtcdMemberId(1), &sides, |side| side.len() > voters / 2, lasted)
    }

    #[test]
    fn only_a_member_that_a_majority_contradicts_is_given_up() {
        let step = |voters, sides: &[&[u64]]| step(voters, sides, Duration::ZERO);
        assert_eq!(step(3, &[]), Step::Nothing);
        assert_eq!(step(3, &[&[1], &[2, 3]]), Step::GiveUp(members(&[2, 3])));
        assert_eq!(step(5, &[&[1, 2], &[3, 4, 5]]), Step::GiveUp(members(&[3, 4, 5])));
        assert_eq!(step(3, &[&[1, 3], &[2]]), Step::Nothing);
        assert_eq!(step(5, &[&[2], &[3, 4, 5]]), Step::Nothing, "it was not compared");
    }

    #[test]
    fn the_alarm_is_for_a_difference_that_no_node_ends() {
        let alarm = |id| Step::RaiseAlarm(EtcdMemberId(id));
        assert_eq!(step(3, &[&[1], &[2]], Duration::ZERO), alarm(1));
        assert_eq!(step(5, &[&[1], &[2, 3]], Duration::ZERO), alarm(1));
        assert_eq!(step(3, &[&[1, 3], &[2]], GRACE), alarm(2));
        assert_eq!(step(3, &[], GRACE), Step::Nothing);
    }
}
