//! Asks etcd's members for their hashes. A member serves no read and applies no write while it computes one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use muster_types::etcd::EtcdMemberId;
use muster_units::units::etcd::client::{KeyValueHash, MemberClient, MemberStatus};
use tokio::time::{Instant, sleep};

use super::verdict::{DataVerdict, MemberSample};

/// Size in use, in bytes, above which the pause of a member matters.
const LARGE: u64 = 256 << 20;

/// Attempts of one comparison, and the time of hashing after which no further one begins. A write or a compaction
/// between two hashes can spoil an attempt.
const ATTEMPTS: usize = 3;
const ATTEMPTS_BUDGET: Duration = Duration::from_secs(2);

/// Delay before a difference is confirmed. A compaction that leaves no key changes the hash while it runs.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(300);

/// The result of one comparison.
#[derive(Debug, Default)]
pub(crate) struct Hashes {
    pub(crate) verdict: DataVerdict,
    pub(super) has_mixed_versions: bool,
    /// False if a later comparison of the same members may tell more.
    pub(super) is_final: bool,
    /// Time for which the members have paused.
    pub(super) spent: Duration,
}

/// Compares the present data of these members. A difference counts only if each member repeats its hash.
pub(crate) async fn hash_present_data(clients: &[MemberClient]) -> Hashes {
    let mut found = Hashes::default();
    for _ in 0..ATTEMPTS {
        let first = samples(clients, None, &mut found.spent).await;
        found.has_mixed_versions = first.iter().any(|sample| sample.version != first[0].version);
        found.verdict = DataVerdict::of(&first);
        if !found.verdict.sides.is_empty() {
            sleep(CONFIRMATION_DELAY).await;
            let second = samples(clients, common_revision(&first), &mut found.spent).await;
            if hashes(&second) != hashes(&first)
                || DataVerdict::of(&second).sides != found.verdict.sides
            {
                found.verdict = DataVerdict::default();
            }
        }
        found.is_final = found.has_mixed_versions
            || !found.verdict.sides.is_empty()
            || found.verdict.equal.len() == clients.len();
        if found.is_final || clients.len() < 2 || found.spent > ATTEMPTS_BUDGET {
            break;
        }
        sleep(CONFIRMATION_DELAY).await;
    }
    found
}

/// Returns the revision of the last compaction, if the database is large.
pub(super) async fn large_compaction(member: &MemberClient) -> Option<i64> {
    member.status().await.ok().filter(|status| status.db_size_in_use > LARGE)?;
    member.compacted_revision().await.ok()
}

/// Compares the hashes that the members have computed during a compaction, as etcd does from 3.5.5 on. That pauses no
/// member. `None` unless all are equal.
pub(super) async fn equal_at_compaction(clients: &[MemberClient], revision: i64) -> Option<Hashes> {
    let mut spent = Duration::ZERO;
    let verdict = DataVerdict::of(&samples(clients, Some(revision), &mut spent).await);
    let are_equal = verdict.equal.len() == clients.len();
    are_equal.then_some(Hashes { verdict, has_mixed_versions: false, is_final: true, spent })
}

/// Hashes one member after the other, so that the others serve meanwhile. Adds that time to `spent`.
async fn samples(
    clients: &[MemberClient],
    revision: Option<i64>,
    spent: &mut Duration,
) -> Vec<MemberSample> {
    let statuses = join_all(clients.iter().map(MemberClient::status)).await;
    let mut members: Vec<_> =
        clients.iter().zip(statuses).filter_map(|(client, s)| Some((client, s.ok()?))).collect();
    if members.len() < 2 {
        return Vec::new();
    }
    // The first one's revision is asked of the others, so they must have it.
    members.sort_by_key(|(_, status)| status.revision);
    let start = Instant::now();
    let mut samples = Vec::<MemberSample>::new();
    for (client, before) in members {
        let hash = client.hash(revision.or_else(|| common_revision(&samples))).await.ok();
        let after = client.status().await.ok();
        let position = after.and_then(|after| position(&after));
        let position = position.filter(|after| self::position(&before) == Some(*after));
        samples.push(MemberSample { id: before.id, version: before.version, position, hash });
    }
    *spent += start.elapsed();
    samples
}

/// Returns the revision of the first hash, unless that is the revision of a compaction. Asked for that one, etcd 3.4
/// fails, and 3.5 returns the hash that it had then.
fn common_revision(samples: &[MemberSample]) -> Option<i64> {
    let first = samples.iter().find_map(|sample| sample.hash)?;
    (first.revision > first.compacted).then_some(first.revision)
}

fn hashes(samples: &[MemberSample]) -> BTreeMap<EtcdMemberId, Option<KeyValueHash>> {
    samples.iter().map(|sample| (sample.id, sample.hash)).collect()
}

/// A member that replays its log after a start has a revision from beyond its applied index.
fn position(status: &MemberStatus) -> Option<(u64, i64)> {
    let is_settled = status.leader.is_some() && status.raft_applied_index == status.raft_index;
    is_settled.then_some((status.raft_applied_index, status.revision))
}
