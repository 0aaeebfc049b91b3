//! The members that a release is fetched from, and the choice of the next request. Pure.
//!
//! A node asks several members at the same time for different chunks. It asks a *seed*, a member that had the whole
//! release from the start, only for chunks that no other member has. So the first holder sends little more than one copy,
//! however many nodes fetch it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use muster_release::ChunkSet;
use muster_types::NodeId;

/// Requests for chunks at the same time. Other calls do not count: those to members that are off would take all places.
const MAX_REQUESTS: usize = 4;

/// Chunks that one request names: the receiver sends one of them.
const CHUNKS_PER_REQUEST: usize = 8;

/// Missing chunks for each one that a request names, unless it goes to a seed. No other member is asked for them meanwhile.
const MISSING_PER_NAMED: usize = 16;

/// Bounds of the interval at which a member is asked what it has, and of the pause after it has sent no chunk.
pub(super) const MIN_POLL: Duration = Duration::from_millis(25);
const MAX_POLL: Duration = Duration::from_millis(500);

/// That interval for each missing chunk. Old knowledge delays only the last ones.
const POLL_PER_CHUNK: Duration = Duration::from_millis(3);

/// Pause after a failed call.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// The next call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Request {
    Describe(NodeId),
    /// One of these chunks.
    Fetch(NodeId, Vec<usize>),
}

/// The result of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    Held(ChunkSet),
    Chunk,
    /// The member sends none now.
    NoChunk,
    Failed,
    /// It sent other bytes than the release has.
    Wrong,
}

/// The members and what each has.
#[derive(Debug, Default)]
pub(super) struct Sources {
    members: BTreeMap<NodeId, Source>,
    /// Members that sent wrong bytes. They are not asked again for this release.
    rejected: BTreeSet<NodeId>,
    /// Time of the last chunk, or of the first answer.
    progress_at: Option<Instant>,
    /// Time that the last chunk took. News is no faster, and on a busy machine more calls would delay the chunks.
    chunk_time: Duration,
}

#[derive(Debug, Default)]
struct Source {
    held: Option<ChunkSet>,
    /// It had the whole release at its first answer.
    is_seed: bool,
    described_at: Option<Instant>,
    /// Time of the last request for a chunk.
    asked_at: Option<Instant>,
    /// Time at which it has last sent no chunk.
    busy_at: Option<Instant>,
    not_before: Option<Instant>,
    /// The chunks that a running call names; `None` without one.
    request: Option<Vec<usize>>,
}

impl Source {
    fn is_idle(&self, now: Instant, poll: Duration) -> bool {
        self.request.is_none()
            && self.not_before.is_none_or(|at| at <= now)
            && self.busy_at.is_none_or(|at| at + poll <= now)
    }

    fn is_complete(&self) -> bool {
        self.held.as_ref().is_some_and(ChunkSet::is_full)
    }
}

impl Sources {
    /// Sets the members that may be asked.
    pub(super) fn set_members(&mut self, members: &BTreeSet<NodeId>) {
        self.members.retain(|id, source| members.contains(id) || source.request.is_some());
        for id in members.difference(&self.rejected) {
            self.members.entry(*id).or_default();
        }
    }

    /// Ends the record of running calls, which were dropped.
    pub(super) fn forget_requests(&mut self) {
        self.members.values_mut().for_each(|source| source.request = None);
    }

    /// Excludes a member that sent wrong bytes.
    pub(super) fn reject(&mut self, member: NodeId) {
        self.members.remove(&member);
        self.rejected.insert(member);
    }

    /// Returns true if a member has sent a chunk of this release that was wrong.
    pub(super) fn is_rejected(&self, member: &NodeId) -> bool {
        self.rejected.contains(member)
    }

    /// Chooses the next call and records it as running. `held`: the chunks that this node has. `first`: the
    /// chunk that it prefers to begin with, another one on each node.
    pub(super) fn next(&mut self, held: &ChunkSet, first: usize, now: Instant) -> Option<Request> {
        let poll = self.poll_interval(held, now);
        let is_due = |source: &Source| {
            let is_old = |at: Instant| now.saturating_duration_since(at) >= poll;
            source.is_idle(now, poll)
                && !source.is_complete()
                && source.described_at.is_none_or(is_old)
        };
        if let Some((id, source)) = self.members.iter_mut().find(|(_, source)| is_due(source)) {
            source.request = Some(Vec::new());
            return Some(Request::Describe(*id));
        }
        let running = self.members.values().filter_map(|source| source.request.as_ref());
        if running.filter(|chunks| !chunks.is_empty()).count() >= MAX_REQUESTS {
            return None;
        }
        let mut idle: Vec<_> =
            self.members.iter().filter(|(_, source)| source.is_idle(now, poll)).collect();
        idle.sort_by_key(|(_, source)| source.is_seed);
        let open = self.open_chunks(held, first);
        let (id, wanted) = idle.into_iter().find_map(|(id, source)| {
            let count =
                if source.is_seed { CHUNKS_PER_REQUEST } else { open.len() / MISSING_PER_NAMED };
            let of_source = source.held.as_ref()?;
            let open = open.iter().take_while(|(holders, _)| !source.is_seed || *holders == 0);
            let wanted =
                open.map(|(_, number)| *number).filter(|number| of_source.contains(*number));
            let wanted: Vec<_> = wanted.take(count.clamp(1, CHUNKS_PER_REQUEST)).collect();
            (!wanted.is_empty()).then_some((*id, wanted))
        })?;
        let source = self.members.entry(id).or_default();
        (source.request, source.asked_at) = (Some(wanted.clone()), Some(now));
        Some(Request::Fetch(id, wanted))
    }

    /// Returns an interval that is short near the end, and grows again while no chunk comes.
    fn poll_interval(&self, held: &ChunkSet, now: Instant) -> Duration {
        let missing = u32::try_from(held.missing().count()).unwrap_or(u32::MAX);
        let stalled =
            self.progress_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let interval = POLL_PER_CHUNK.saturating_mul(missing).max(self.chunk_time).max(stalled / 4);
        interval.clamp(MIN_POLL, MAX_POLL)
    }

    /// Returns the missing chunks that no running call names, the rarest first. Each has the number of its holders that are
    /// no seeds.
    fn open_chunks(&self, held: &ChunkSet, first: usize) -> Vec<(usize, usize)> {
        let mut taken = held.clone();
        for number in self.members.values().filter_map(|source| source.request.as_ref()).flatten() {
            taken.set(*number, true);
        }
        let others = self.members.values().filter(|source| !source.is_seed);
        let others: Vec<_> = others.filter_map(|source| source.held.as_ref()).collect();
        let holders = |number| others.iter().filter(|held| held.contains(number)).count();
        let mut open: Vec<_> = taken.missing().map(|number| (holders(number), number)).collect();
        open.sort_by_key(|(holders, number)| (*holders, *number < first));
        open
    }

    /// Records the result of a call.
    pub(super) fn on_answer(&mut self, member: NodeId, answer: Answer, now: Instant) {
        let Some(source) = self.members.get_mut(&member) else { return };
        source.request = None;
        match answer {
            Answer::Held(held) => {
                source.is_seed = source.held.is_none() && held.is_full();
                (source.held, source.described_at) = (Some(held), Some(now));
                self.progress_at.get_or_insert(now);
            }
            Answer::Chunk => {
                self.chunk_time = now.saturating_duration_since(source.asked_at.unwrap_or(now));
                self.progress_at = Some(now);
            }
            Answer::NoChunk => source.busy_at = Some(now),
            Answer::Failed => {
                (source.held, source.not_before) = (None, Some(now + FAILURE_PAUSE));
            }
            Answer::Wrong => self.reject(member),
        }
    }
}

/// Members that a node asks in a large cluster, of each kind.
const MAX_NEIGHBOURS: usize = 8;

/// Chooses the members that a node asks: those that follow it in the order of their ids, and control-plane
/// nodes, one of which has the release first. So every member is asked by some, and none by all.
pub(super) fn neighbours(
    me: &NodeId,
    members: &BTreeSet<NodeId>,
    control_plane: &BTreeSet<NodeId>,
) -> BTreeSet<NodeId> {
    let following = |all: &BTreeSet<NodeId>| {
        let after = all.range(*me..).chain(all.range(..*me)).filter(|id| *id != me);
        after.take(MAX_NEIGHBOURS).copied().collect::<BTreeSet<_>>()
    };
    following(members).union(&following(control_plane)).copied().collect()
}

#[cfg(test)]
mod tests;
