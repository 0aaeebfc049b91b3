//! Comparison of the data of etcd's members, for `health` and for the replacement of a member. See
//! `docs/decisions/0013-etcd-data-comparison.md`.

mod hashing;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_types::etcd::EtcdMemberId;
use muster_units::units::etcd::client::MemberClient;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

pub(crate) use self::hashing::hash_present_data;
pub(crate) use self::verdict::Members;
use self::verdict::{DataDifference, DataVerdict};

/// Time until the next comparison, as a multiple of the time that the hashes took.
const PAUSE_FACTOR: u32 = 100;

/// Limits of that time.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(10));

/// Upper limit of that time after a comparison without a result, because `health` fails meanwhile.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// Age up to which equal hashes count while no later comparison has a result: the longest pause, and some attempts.
const MAX_AGE: Duration = Duration::from_mins(12);

/// Time after which Kubernetes has compacted again.
const COMPACTION_INTERVAL: Duration = Duration::from_mins(6);

/// How the members are compared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum EtcdHashing {
    /// A large database is compared at its last compaction, if that is recent.
    #[default]
    Cheapest,
    /// The present data are hashed at any size.
    Whole,
}

/// What is known about the data of the voters.
#[derive(Debug, Clone)]
pub(crate) enum DataComparison {
    Different(DataDifference),
    /// All were equal, this long ago.
    Equal {
        age: Duration,
    },
    MixedVersions,
    /// Not all were compared, for this reason.
    Incomplete(&'static str),
}

/// The comparisons of one node: at most one at a time, with pauses between them.
#[derive(Debug, Default)]
pub(crate) struct EtcdDataComparison {
    progress: watch::Sender<Progress>,
    /// The last comparison. A cancelled call must not discard what the members have paused for.
    task: Mutex<JoinSet<()>>,
}

#[derive(Debug, Default)]
struct Progress {
    is_running: bool,
    due: Option<Instant>,
    /// The members that the last comparison has asked.
    asked: BTreeSet<EtcdMemberId>,
    verdict: DataVerdict,
    has_mixed_versions: bool,
    /// How the last comparison was made.
    hashing: EtcdHashing,
    /// The last compaction of a large database at that time.
    compaction: Option<i64>,
    /// The time at which a comparison has last found a new one.
    compacted_at: Option<Instant>,
    /// The voters at the last comparison that has found all of them equal, and its end.
    last_equal: Option<(BTreeSet<EtcdMemberId>, Instant)>,
}

impl Progress {
    /// A member that has joined or returned does not wait for the end of the pause.
    fn is_due(&self, answering: &BTreeSet<EtcdMemberId>, hashing: EtcdHashing) -> bool {
        !self.is_running
            && (self.due.is_none_or(|due| due <= Instant::now())
                || !answering.is_subset(&self.asked)
                || (hashing == EtcdHashing::Whole && self.hashing != hashing))
    }

    fn result(&self, voters: &BTreeMap<EtcdMemberId, String>) -> DataComparison {
        if let Some(difference) = self.verdict.difference(voters) {
            return DataComparison::Different(difference);
        }
        let equal = self.last_equal.as_ref().filter(|(equal, at)| {
            at.elapsed() <= MAX_AGE && voters.keys().all(|id| equal.contains(id))
        });
        match equal {
            Some((_, at)) => DataComparison::Equal { age: at.elapsed() },
            None if self.is_running => {
                DataComparison::Incomplete("the comparison has not ended yet")
            }
            None if self.has_mixed_versions => DataComparison::MixedVersions,
            None => DataComparison::Incomplete("not every member has sent its hash"),
        }
    }
}

impl EtcdDataComparison {
    /// Starts a comparison of the members that answer if one is due, and waits at most `limit` for it. The `voters`
    /// have their names.
    pub(crate) async fn result(
        &self,
        voters: &BTreeMap<EtcdMemberId, String>,
        answering: BTreeMap<EtcdMemberId, MemberClient>,
        hashing: EtcdHashing,
        limit: Duration,
    ) -> DataComparison {
        let asked = answering.keys().copied().collect();
        let is_started = self.progress.send_if_modified(|progress| {
            let is_due = progress.is_due(&asked, hashing);
            if is_due {
                progress.is_running = true;
                progress.asked = asked;
            }
            is_due
        });
        if is_started {
            let clients = answering.into_values().collect();
            let voters = voters.keys().copied().collect();
            let mut task = JoinSet::new();
            task.spawn(compare(self.progress.clone(), clients, voters, hashing));
            *self.task.lock().unwrap_or_else(PoisonError::into_inner) = task;
        }
        timeout(limit, self.progress.subscribe().wait_for(|progress| !progress.is_running))
            .await
            .ok();
        self.progress.borrow().result(voters)
    }
}

async fn compare(
    progress: watch::Sender<Progress>,
    clients: Vec<MemberClient>,
    voters: BTreeSet<EtcdMemberId>,
    hashing: EtcdHashing,
) {
    let compaction = match clients.first() {
        Some(member) => hashing::large_compaction(member).await,
        None => None,
    };
    let is_new = progress.borrow().compaction.is_some_and(|last| Some(last) < compaction);
    let compacted_at = is_new.then(Instant::now).or(progress.borrow().compacted_at);
    let is_recent = compacted_at.is_some_and(|at| at.elapsed() < COMPACTION_INTERVAL);
    let equal = match compaction {
        Some(revision) if is_recent && hashing == EtcdHashing::Cheapest => {
            hashing::equal_at_compaction(&clients, revision).await
        }
        _ => None,
    };
    let (found, hashing) = match equal {
        Some(found) => (found, EtcdHashing::Cheapest),
        None => (hash_present_data(&clients).await, EtcdHashing::Whole),
    };
    let longest = if found.is_final { PAUSES.1 } else { PAUSE_AFTER_FAILURE };
    let pause = (found.spent * PAUSE_FACTOR).clamp(PAUSES.0, longest);
    progress.send_modify(|progress| {
        if found.verdict.equal.is_superset(&voters) {
            progress.last_equal = Some((voters.clone(), Instant::now()));
        } else if found.has_mixed_versions || !found.verdict.sides.is_empty() {
            progress.last_equal = None;
        }
        progress.verdict.update(found.verdict, &voters);
        progress.has_mixed_versions = found.has_mixed_versions;
        progress.hashing = hashing;
        progress.compaction = compaction;
        progress.compacted_at = compacted_at;
        progress.due = Some(Instant::now() + pause);
        progress.is_running = false;
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids<const N: usize>(numbers: [u64; N]) -> BTreeSet<EtcdMemberId> {
        numbers.map(EtcdMemberId).into()
    }

    #[tokio::test(start_paused = true)]
    async fn equal_hashes_count_only_for_their_members_and_for_some_minutes() {
        let last_equal = Some((ids([1, 2, 3]), Instant::now()));
        let progress = Progress { last_equal, is_running: true, ..Progress::default() };
        let is_equal = |voters: BTreeSet<_>| {
            let voters = voters.into_iter().map(|id| (id, String::new())).collect();
            matches!(progress.result(&voters), DataComparison::Equal { .. })
        };
        assert!(is_equal(ids([1, 2, 3])));
        assert!(!is_equal(ids([1, 2, 4])));
        tokio::time::sleep(MAX_AGE + Duration::from_secs(1)).await;
        assert!(!is_equal(ids([1, 2, 3])));
    }

    #[tokio::test]
    async fn a_member_that_returns_or_a_request_for_large_data_ends_the_pause() {
        let due = Some(Instant::now() + PAUSES.1);
        let mut progress = Progress { due, asked: ids([1, 2]), ..Progress::default() };
        assert!(!progress.is_due(&ids([1, 2]), EtcdHashing::Cheapest));
        assert!(progress.is_due(&ids([1, 2, 3]), EtcdHashing::Cheapest));
        assert!(progress.is_due(&ids([1, 2]), EtcdHashing::Whole));
        progress.hashing = EtcdHashing::Whole;
        assert!(!progress.is_due(&ids([1, 2]), EtcdHashing::Whole));
    }
}
