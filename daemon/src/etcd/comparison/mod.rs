//! Comparison of the data of etcd's members, for `health` and for the replacement of a member. See
//! `docs/decisions/0013-etcd-data-comparison.md`.

mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use muster_types::etcd::EtcdMemberId;
use muster_units::units::etcd::client::{MemberClient, MemberStatus};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::verdict::{DataDifference, DataVerdict, MemberSample};

/// Size in use, in bytes, above which nothing is hashed unless an operator asks for it. A member serves no read and
/// applies no write meanwhile.
const MAX_SIZE: u64 = 256 << 20;

/// Time until the next comparison, as a multiple of the time that the hashes took.
const PAUSE_FACTOR: u32 = 100;

/// Limits of that time.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(10));

/// Upper limit of that time after a comparison without a result, because `health` fails meanwhile.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);

/// Age up to which equal hashes count while no later comparison has a result: the longest pause, and some attempts.
const MAX_AGE: Duration = Duration::from_mins(12);

/// Attempts of one comparison, and the time of hashing after which no further one begins. A write or a compaction
/// between two hashes can spoil an attempt.
const ATTEMPTS: usize = 3;
const ATTEMPTS_BUDGET: Duration = Duration::from_secs(2);

/// Delay before a difference is confirmed. etcd reads a status in several steps, and a compaction that leaves no key
/// changes the hash while it runs.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(300);

/// What is known about the data of the voters.
#[derive(Debug, Clone)]
pub(crate) enum DataComparison {
    Different(DataDifference),
    /// All were equal, this long ago.
    Equal {
        age: Duration,
    },
    /// A member has `size` bytes in use, which is above the `limit`.
    TooLarge {
        size: u64,
        limit: u64,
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
    /// The reason why the last comparison could not succeed with these members.
    obstacle: Option<DataComparison>,
    /// The voters at the last comparison that has found all of them equal, and its end.
    last_equal: Option<(BTreeSet<EtcdMemberId>, Instant)>,
}

impl Progress {
    /// A member that has joined or returned does not wait for the end of the pause.
    fn is_due(&self, answering: &BTreeSet<EtcdMemberId>, any_size: bool) -> bool {
        let was_too_large = matches!(self.obstacle, Some(DataComparison::TooLarge { .. }));
        !self.is_running
            && (self.due.is_none_or(|due| due <= Instant::now())
                || !answering.is_subset(&self.asked)
                || (any_size && was_too_large))
    }

    fn result(&self, voters: &BTreeMap<EtcdMemberId, String>) -> DataComparison {
        if let Some(difference) = self.verdict.difference(voters) {
            return DataComparison::Different(difference);
        }
        let equal = self.last_equal.as_ref().filter(|(equal, at)| {
            at.elapsed() <= MAX_AGE && voters.keys().all(|id| equal.contains(id))
        });
        match (equal, &self.obstacle) {
            (Some((_, at)), _) => DataComparison::Equal { age: at.elapsed() },
            _ if self.is_running => DataComparison::Incomplete("the comparison has not ended yet"),
            (None, Some(obstacle)) => obstacle.clone(),
            (None, None) => DataComparison::Incomplete("not every member has sent its hash"),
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
        any_size: bool,
        limit: Duration,
    ) -> DataComparison {
        let asked = answering.keys().copied().collect();
        let is_started = self.progress.send_if_modified(|progress| {
            let is_due = progress.is_due(&asked, any_size);
            if is_due {
                progress.is_running = true;
                progress.asked = asked;
            }
            is_due
        });
        if is_started {
            let max_size = if any_size { u64::MAX } else { MAX_SIZE };
            let clients = answering.into_values().collect();
            let voters = voters.keys().copied().collect();
            let mut task = JoinSet::new();
            task.spawn(compare(self.progress.clone(), clients, voters, max_size));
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
    max_size: u64,
) {
    let (mut spent, mut attempts) = (Duration::ZERO, 0);
    let (found, obstacle, has_result) = loop {
        let sampled = samples(&clients, max_size, &mut spent).await;
        let obstacle = obstacle(&sampled, max_size);
        let mut found = DataVerdict::of(&sampled);
        if !found.sides.is_empty() {
            sleep(CONFIRMATION_DELAY).await;
            if DataVerdict::of(&samples(&clients, max_size, &mut spent).await).sides != found.sides
            {
                found = DataVerdict::default();
            }
        }
        let has_result =
            obstacle.is_some() || !found.sides.is_empty() || found.equal.len() == clients.len();
        attempts += 1;
        if has_result || clients.len() < 2 || attempts == ATTEMPTS || spent > ATTEMPTS_BUDGET {
            break (found, obstacle, has_result);
        }
        sleep(CONFIRMATION_DELAY).await;
    };
    let longest = if has_result { PAUSES.1 } else { PAUSE_AFTER_FAILURE };
    progress.send_modify(|progress| {
        if found.equal.is_superset(&voters) {
            progress.last_equal = Some((voters.clone(), Instant::now()));
        } else if obstacle.is_some() || !found.sides.is_empty() {
            progress.last_equal = None;
        }
        progress.verdict.update(found, &voters);
        progress.obstacle = obstacle;
        progress.due = Some(Instant::now() + (spent * PAUSE_FACTOR).clamp(PAUSES.0, longest));
        progress.is_running = false;
    });
}

/// Returns the reason why another attempt would not compare these members either.
fn obstacle(samples: &[MemberSample], limit: u64) -> Option<DataComparison> {
    if samples.iter().any(|sample| sample.version != samples[0].version) {
        return Some(DataComparison::MixedVersions);
    }
    let size = samples.iter().map(|sample| sample.size).max()?;
    (size > limit).then_some(DataComparison::TooLarge { size, limit })
}

/// Returns true if two comparisons, at any size, find that only this member differs, and that it has no newer data.
/// `clients` are all voters.
pub(crate) async fn is_lone_outlier(member: EtcdMemberId, clients: &[MemberClient]) -> bool {
    for _ in 0..2 {
        sleep(CONFIRMATION_DELAY).await;
        let found = samples(clients, u64::MAX, &mut Duration::default()).await;
        if found.len() < clients.len() || verdict::lone_outlier(&found) != Some(member) {
            return false;
        }
    }
    true
}

/// Hashes one member after the other, so that the others serve meanwhile. Adds that time to `spent`.
async fn samples(
    clients: &[MemberClient],
    max_size: u64,
    spent: &mut Duration,
) -> Vec<MemberSample> {
    let statuses = join_all(clients.iter().map(MemberClient::status)).await;
    let mut members: Vec<_> =
        clients.iter().zip(statuses).filter_map(|(client, s)| Some((client, s.ok()?))).collect();
    // The first one's revision is asked of the others, so they must have it.
    members.sort_by_key(|(_, status)| status.revision);
    let is_hashed = members.len() > 1 && members.iter().all(|(_, s)| s.db_size_in_use <= max_size);
    let (start, mut samples) = (Instant::now(), Vec::<MemberSample>::new());
    for (client, status) in members {
        let MemberStatus { id, version, raft_applied_index, revision, db_size_in_use, .. } = status;
        // Asked for the revision of a compaction, etcd 3.4 fails, and 3.5 returns the hash that it had then.
        let first = samples.iter().find_map(|sample| sample.hash);
        let at = first.filter(|first| first.revision > first.compacted).map(|first| first.revision);
        let hash = if is_hashed { client.hash(at).await.ok() } else { None };
        samples.push(MemberSample {
            id,
            version,
            size: db_size_in_use,
            applied_index: raft_applied_index,
            revision,
            hash,
        });
    }
    *spent += start.elapsed();
    samples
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
        sleep(MAX_AGE + Duration::from_secs(1)).await;
        assert!(!is_equal(ids([1, 2, 3])));
    }

    #[tokio::test]
    async fn a_member_that_returns_or_a_request_for_large_data_ends_the_pause() {
        let due = Some(Instant::now() + PAUSES.1);
        let mut progress = Progress { due, asked: ids([1, 2]), ..Progress::default() };
        assert!(!progress.is_due(&ids([1, 2]), true));
        assert!(progress.is_due(&ids([1, 2, 3]), false));
        progress.obstacle = Some(DataComparison::TooLarge { size: 2, limit: 1 });
        assert!(!progress.is_due(&ids([1, 2]), false));
        assert!(progress.is_due(&ids([1, 2]), true));
    }
}
