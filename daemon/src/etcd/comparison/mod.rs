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

pub(crate) use self::verdict::DataDifference;
use self::verdict::{DataVerdict, MemberSample};

/// Size in use, in bytes, above which nothing is hashed. A member serves no read and applies no write meanwhile.
const MAX_SIZE: u64 = 256 << 20;

/// Time until the next comparison, as a multiple of the time that the hashes took.
const PAUSE_FACTOR: u32 = 100;

/// Limits of that time. The longer one applies after a member has hung.
const PAUSES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(10));

/// Delay before a difference is confirmed. etcd reads a status in several steps, and a compaction that leaves no key
/// changes the hash while it runs.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(300);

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
    verdict: DataVerdict,
}

impl EtcdDataComparison {
    /// Starts a comparison through `clients` if one is due, and waits at most `limit` for it. Returns the findings
    /// about the `voters`, which have their names; `None` if no difference is known, and not all were compared.
    pub(crate) async fn findings(
        &self,
        voters: &BTreeMap<EtcdMemberId, String>,
        clients: impl FnOnce() -> Vec<MemberClient>,
        limit: Duration,
    ) -> Option<Vec<DataDifference>> {
        let is_started = self.progress.send_if_modified(|progress| {
            let is_due =
                !progress.is_running && progress.due.is_none_or(|due| due <= Instant::now());
            if is_due {
                progress.is_running = true;
                // It may be of any age.
                progress.verdict.equal.clear();
            }
            is_due
        });
        if is_started {
            let mut task = JoinSet::new();
            task.spawn(compare(self.progress.clone(), clients(), voters.keys().copied().collect()));
            *self.task.lock().unwrap_or_else(PoisonError::into_inner) = task;
        }
        timeout(limit, self.progress.subscribe().wait_for(|progress| !progress.is_running))
            .await
            .ok();
        self.progress.borrow().verdict.findings(voters)
    }
}

async fn compare(
    progress: watch::Sender<Progress>,
    clients: Vec<MemberClient>,
    voters: BTreeSet<EtcdMemberId>,
) {
    let mut spent = Duration::ZERO;
    let mut found = DataVerdict::of(&samples(&clients, MAX_SIZE, &mut spent).await);
    if !found.sides.is_empty() {
        sleep(CONFIRMATION_DELAY).await;
        if DataVerdict::of(&samples(&clients, MAX_SIZE, &mut spent).await).sides != found.sides {
            found = DataVerdict::default();
        }
    }
    progress.send_modify(|progress| {
        progress.verdict.update(found, &voters);
        progress.due = Some(Instant::now() + (spent * PAUSE_FACTOR).clamp(PAUSES.0, PAUSES.1));
        progress.is_running = false;
    });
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
    for (client, MemberStatus { id, version, raft_applied_index, revision, .. }) in members {
        // Asked for the revision of a compaction, etcd 3.4 fails, and 3.5 returns the hash that it had then.
        let first = samples.iter().find_map(|sample| sample.hash);
        let at = first.filter(|first| first.revision > first.compacted).map(|first| first.revision);
        let hash = if is_hashed { client.hash(at).await.ok() } else { None };
        samples.push(MemberSample {
            id,
            version,
            applied_index: raft_applied_index,
            revision,
            hash,
        });
    }
    *spent += start.elapsed();
    samples
}
