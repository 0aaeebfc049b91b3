//! Detection of a group that went back: its leader lacks entries that this node has applied. Raft
//! excludes that, unless the disks of a majority were restored to an earlier state or lost writes.
//! openraft would mix the two histories.
//!
//! Either side may lead. A node rejects a leader of the other side, and `crate::history` compares the two.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_messages::node::RaftMessage;
use muster_state::{ClusterState, Command};
use muster_storage::{Entry, LogId, Vote};
use muster_types::{NodeId, UnixMillis};
use openraft::raft::AppendEntriesRequest;
use openraft::rt::WatchReceiver as _;
use openraft::{EntryPayload, RaftLogReader as _};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::warn;

use super::codec::{decode, encode};
use super::group::{LogConflict, RaftGroup};
use super::types::TypeConfig;

/// Pause after a barrier that was not committed.
const BARRIER_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Time limit of a barrier at one leader: several appends. Another node may lead by then.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which the rejection of a leader counts. That leader repeats its append several times a second.
const REJECTION_TTL: Duration = Duration::from_secs(5);

/// Returns whether the leader's log has another entry in place of an applied one. A log's terms never
/// decrease. So an entry at or before the applied one, of a later leader, excludes the applied one. So does any
/// other entry in its place, if the leader is not older.
fn is_conflict(vote: &Vote, applied: &LogId, of_leader: &LogId) -> bool {
    let replaces = of_leader.index == applied.index && of_leader.leader_id != applied.leader_id;
    (of_leader.index <= applied.index && of_leader.leader_id > applied.leader_id)
        || (replaces && *vote.leader_id() >= applied.leader_id)
}

/// Content of an entry, as far as an append shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryContent {
    /// There is no entry, or the leader does not know it.
    Unknown,
    /// An entry of Raft itself, without a command.
    Internal,
    /// The time of the command. Compares times rather than commands, of which an older version may have
    /// stored less.
    Command(UnixMillis),
}

impl EntryContent {
    /// Describes an entry.
    pub(super) fn of(entry: &Entry) -> Self {
        match &entry.payload {
            EntryPayload::Normal(stamped) => Self::Command(stamped.now),
            EntryPayload::Blank | EntryPayload::Membership(_) => Self::Internal,
        }
    }

    /// Adds the description of the entry before those of an append. Raft looks only at its id.
    pub(super) fn describe_in(self, message: RaftMessage) -> RaftMessage {
        let previous_ms = match self {
            Self::Command(time) => time.as_millis(),
            Self::Unknown | Self::Internal => 0,
        };
        RaftMessage { previous_ms, previous_is_internal: self == Self::Internal, ..message }
    }

    /// Reads the description of the entry before those of an append.
    pub(super) const fn read(message: &RaftMessage) -> Self {
        match message.previous_ms {
            0 if message.previous_is_internal => Self::Internal,
            0 => Self::Unknown,
            time => Self::Command(UnixMillis::from_millis(time)),
        }
    }
}

/// An entry of the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaderEntry {
    id: LogId,
    content: EntryContent,
}

impl LeaderEntry {
    /// Returns whether this entry and an own one at the same index exclude each other.
    ///
    /// - The ids are equal, and the contents are not: a restored leader has forgotten its term, and may give
    ///   the ids of that term to other entries.
    /// - The ids differ, and the own entry is applied. The log of a leader has every entry that an earlier
    ///   leader has committed (Raft, section 5.4). So this holds for a leader that is not older than `applied`.
    fn excludes(&self, own: &Entry, applied: Option<&LogId>) -> bool {
        if own.log_id == self.id {
            self.content != EntryContent::Unknown && self.content != EntryContent::of(own)
        } else {
            applied.is_some_and(|applied| own.log_id.index <= applied.index)
        }
    }
}

/// The entries that an append describes: its own, and the one before them. Raft takes all before that one for
/// equal.
fn described(
    append: &AppendEntriesRequest<TypeConfig>,
    previous: EntryContent,
) -> Vec<LeaderEntry> {
    let previous = append.prev_log_id.map(|id| LeaderEntry { id, content: previous });
    let entries = append.entries.iter();
    let entries =
        entries.map(|entry| LeaderEntry { id: entry.log_id, content: EntryContent::of(entry) });
    previous.into_iter().chain(entries).collect()
}

impl RaftGroup {
    /// Rejects an append of a leader whose log conflicts with an applied entry.
    pub(super) async fn check_append(
        &self,
        append: &AppendEntriesRequest<TypeConfig>,
        previous: EntryContent,
    ) -> Result<(), Status> {
        let leader = append.vote.leader_id();
        let (vote, applied) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.last_applied)
        };
        if append.vote < vote {
            return Ok(()); // Raft itself rejects a deposed leader.
        }
        let of_leader = described(append, previous);
        let (Some(first), Some(last)) = (of_leader.first(), of_leader.last()) else {
            return Ok(());
        };
        self.check_log_ids(&append.vote, of_leader.iter().map(|entry| entry.id))?;
        // Also entries that this node has not applied: after a restart it does not know which ones it had.
        // Raft itself reports an error of the store.
        let mut log = self.channels.log.clone();
        // Entries up to `applied` no longer change. So its value must be the older one.
        let own = log.try_get_log_entries(first.id.index..=last.id.index).await.unwrap_or_default();
        let applied = applied.filter(|applied| applied.leader_id <= *leader);
        let excluded = own.iter().find(|own| {
            // The leader's ids have no gap; the own entries may begin later.
            let at = usize::try_from(own.log_id.index - first.id.index).ok();
            let entry = at.and_then(|at| of_leader.get(at));
            entry.is_some_and(|entry| entry.excludes(own, applied.as_ref()))
        });
        match excluded {
            Some(own) => Err(self.reject_rollback(&append.vote, own.log_id.index)),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_append`], for a snapshot up to `last`. One beyond this node's log shows no conflict, so
    /// a known conflict with the same leader counts too.
    pub(super) fn check_snapshot(&self, vote: &Vote, last: Option<LogId>) -> Result<(), Status> {
        let known = self.conflict.borrow().filter(|known| known.vote == *vote);
        match known {
            Some(known) => Err(self.reject_rollback(vote, known.index)),
            None => self.check_log_ids(vote, last),
        }
    }

    /// Rejects a snapshot whose state lacks a command that this node has applied.
    pub(super) fn check_snapshot_body(&self, vote: &Vote, body: &[u8]) -> Result<(), Status> {
        // Raft itself reports a snapshot that cannot be read.
        let Ok(state) = decode::<ClusterState>(body, "snapshot") else { return Ok(()) };
        let missing = state.find_missing(&self.me, &self.state().history_mark(&self.me));
        missing.map_or(Ok(()), |index| Err(self.reject_rollback(vote, index.0)))
    }

    /// Like [`Self::check_append`], for the ids of entries alone.
    fn check_log_ids(
        &self,
        vote: &Vote,
        of_leader: impl IntoIterator<Item = LogId>,
    ) -> Result<(), Status> {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let is_excluded = |applied: &LogId| {
            of_leader.into_iter().any(|of_leader| is_conflict(vote, applied, &of_leader))
        };
        match applied.filter(is_excluded) {
            Some(applied) => Err(self.reject_rollback(vote, applied.index)),
            None => Ok(()),
        }
    }

    /// Rejects the leader, and records the conflict. The code of the error informs the leader.
    fn reject_rollback(&self, vote: &Vote, index: u64) -> Status {
        let conflict = LogConflict { vote: *vote, index, at: Instant::now() };
        let before = self.conflict.send_replace(Some(conflict));
        if before.is_none_or(|before| before.vote != *vote) {
            let leader = self.state().name_or_id(&vote.leader_id().node_id);
            warn!(leader, index, "rejected a leader whose Raft log conflicts with this node's");
            self.request_survey();
        }
        // The leader logs this. It has no advice: the leader may be the one with the newer data.
        Status::data_loss(format!("the logs conflict at entry {index}"))
    }

    /// The leader whose entries this node is rejecting.
    pub(crate) fn rejected_leader(&self) -> Option<NodeId> {
        let recent = self.conflict.borrow().filter(|known| known.at.elapsed() < REJECTION_TTL);
        recent.map(|known| known.vote.leader_id().node_id)
    }

    /// That leader, and the nodes that have rejected this node's entries in its last term as the leader.
    pub fn conflicting_peers(&self) -> BTreeSet<NodeId> {
        let mut peers = self.channels.acknowledgements.borrow().conflicting().clone();
        peers.extend(self.rejected_leader());
        peers
    }

    /// Notes that a node which has rejected this one has the same history now.
    pub(crate) fn forget_conflict(&self, peer: &NodeId) {
        self.channels.acknowledgements.send_if_modified(|known| known.forget_conflict(peer));
    }

    /// Waits until the group has continued the log that this node had at its start. A conflict with that log
    /// is found earlier. Needs a majority, unless the log was empty. Cancel-safe.
    ///
    /// Returns false after `limit`. There is no limit if this node knows a conflict by then.
    pub async fn confirm_log(&self, limit: Duration) -> bool {
        let mut continued = Box::pin(self.continue_log());
        if timeout(limit, &mut continued).await.is_ok() {
            return true;
        }
        let is_rejected = !self.channels.acknowledgements.borrow().conflicting().is_empty();
        let has_conflict = is_rejected || self.conflict.borrow().is_some();
        if has_conflict {
            warn!(
                "the Raft log conflicts with that of another node; start all control-plane nodes"
            );
            continued.await;
        }
        has_conflict
    }

    /// Proposes barriers until an entry after the log of the start is applied.
    async fn continue_log(&self) {
        let last = self.index_at_start().0;
        if last == 0 {
            return;
        }
        // A read is not enough: its heartbeats need not describe any entry.
        let propose = async {
            loop {
                let outcome = self.propose(Command::Barrier).await;
                if !outcome.is_ok_and(|outcome| outcome.into_result().is_ok()) {
                    sleep(BARRIER_RETRY_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            biased;
            Some(()) = self.wait_applied(last + 1) => {}
            () = propose => {}
        }
    }

    /// Proposes a barrier to `leader`. Returns its index, if it was committed in time.
    pub(crate) async fn commit_barrier(&self, leader: NodeId) -> Option<u64> {
        let encoded = encode(&Command::Barrier);
        let proposal = Box::pin(self.propose_to(leader, &Command::Barrier, &encoded));
        let applied = timeout(self.stretch(BARRIER_TIMEOUT), proposal).await.ok()?.ok()?;
        Some(applied.index).filter(|index| *index > 0)
    }
}

#[cfg(test)]
mod tests {
    use muster_state::TimestampedCommand;
    use muster_storage::LeaderId;
    use muster_types::UnixMillis;

    use super::*;

    #[test]
    fn another_entry_in_place_of_the_last_applied_one_or_of_a_later_leader_before_it_is_a_conflict()
    {
        let id = |term, index| LogId::new(LeaderId { term, node_id: NodeId::default() }, index);
        let applied = id(3, 100);
        for (vote, of_leader, expected) in [
            (4, id(3, 100), false),
            (4, id(2, 50), false),
            (4, id(4, 101), false),
            (4, id(4, 100), true),
            (4, id(4, 51), true),
            (4, id(2, 100), true),
            (2, id(2, 100), false),
        ] {
            let vote = Vote::new_committed(vote, NodeId::default());
            assert_eq!(is_conflict(&vote, &applied, &of_leader), expected, "{vote} {of_leader}");
        }
    }

    fn entry(term: u64, index: u64, payload: openraft::alias::EntryPayloadOf<TypeConfig>) -> Entry {
        let log_id = LogId::new(LeaderId { term, node_id: NodeId::default() }, index);
        Entry { log_id, payload }
    }

    fn write(term: u64, index: u64, now: i64) -> Entry {
        let now = UnixMillis::from_millis(now);
        let command = Command::Barrier;
        entry(term, index, EntryPayload::Normal(TimestampedCommand { now, command }))
    }

    fn of_leader(entry: &Entry) -> LeaderEntry {
        LeaderEntry { id: entry.log_id, content: EntryContent::of(entry) }
    }

    /// Of the two leaders one had forgotten its term. Both gave the same id to their entries.
    #[test]
    fn an_id_that_was_given_twice_is_found_by_the_content() {
        let own = write(3, 7, 1);
        let excludes = |entry: &Entry| of_leader(entry).excludes(&own, None);
        assert!(!excludes(&own));
        assert!(excludes(&write(3, 7, 2)));
        assert!(excludes(&entry(3, 7, EntryPayload::Blank)));
        let unknown = LeaderEntry { content: EntryContent::Unknown, ..of_leader(&write(3, 7, 2)) };
        assert!(!unknown.excludes(&own, None));
    }

    /// The restored group led in an earlier term, and has written past the applied entry. It went unnoticed:
    /// no entry of a later leader is at or before that one.
    #[test]
    fn another_entry_in_place_of_an_applied_one_is_found_in_any_term() {
        let applied = write(3, 8, 1).log_id;
        for (term, index, expected) in [(2, 7, true), (4, 7, true), (2, 9, false), (4, 9, false)] {
            let excludes =
                of_leader(&write(term, index, 2)).excludes(&write(3, index, 1), Some(&applied));
            assert_eq!(excludes, expected, "{term} {index}");
        }
        assert!(!of_leader(&write(4, 7, 2)).excludes(&write(3, 7, 1), None), "nothing is applied");
    }

    /// The leader's log may be the longer one, or have no entries after the one that both logs seem to
    /// share.
    #[test]
    fn an_append_describes_the_entry_before_its_own() {
        let append = |entries| AppendEntriesRequest {
            vote: Vote::new_committed(3, NodeId::default()),
            prev_log_id: Some(write(3, 7, 0).log_id),
            entries,
            leader_commit: None,
        };
        let known = |append, previous| {
            let known = described(&append, previous);
            known.iter().map(|entry| (entry.id.index, entry.content)).collect::<Vec<_>>()
        };
        let command = |millis| EntryContent::Command(UnixMillis::from_millis(millis));
        assert_eq!(known(append(vec![]), command(5)), [(7, command(5))]);
        assert_eq!(
            known(append(vec![write(3, 8, 6)]), EntryContent::Unknown),
            [(7, EntryContent::Unknown), (8, command(6))]
        );
        for previous in [EntryContent::Unknown, EntryContent::Internal, command(5)] {
            assert_eq!(EntryContent::read(&previous.describe_in(RaftMessage::default())), previous);
        }
    }
}
