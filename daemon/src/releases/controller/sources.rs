//! The members that a release is fetched from, and the choice of the next request. Pure.
//!
//! A node asks several members at the same time for different chunks. It asks a member with the whole release
//! only for chunks that no other member has. So the first holder sends little more than one copy, however
//! many nodes fetch it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use muster_release::ChunkSet;
use muster_types::NodeId;

/// Requests for chunks at the same time. Other calls do not count: those to members that are off would take all places.
const MAX_REQUESTS: usize = 4;

/// Chunks that one request names: the receiver sends one of them.
const CHUNKS_PER_REQUEST: usize = 8;

/// Interval at which a member is asked what it has.
const DESCRIBE_INTERVAL: Duration = Duration::from_millis(500);

/// Pause after a member has sent no chunk, and after a failed call.
const BUSY_PAUSE: Duration = Duration::from_millis(200);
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
}

#[derive(Debug, Default)]
struct Source {
    held: Option<ChunkSet>,
    described_at: Option<Instant>,
    not_before: Option<Instant>,
    /// The chunks that a running call names; `None` without one.
    request: Option<Vec<usize>>,
}

impl Source {
    fn is_idle(&self, now: Instant) -> bool {
        self.request.is_none() && self.not_before.is_none_or(|at| at <= now)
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
        let is_due = |source: &Source| {
            let is_old = |at: Instant| now.saturating_duration_since(at) >= DESCRIBE_INTERVAL;
            source.is_idle(now) && !source.is_complete() && source.described_at.is_none_or(is_old)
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
            self.members.iter().filter(|(_, source)| source.is_idle(now)).collect();
        idle.sort_by_key(|(_, source)| source.is_complete());
        let (id, wanted) = idle.into_iter().find_map(|(id, source)| {
            let wanted = self.wanted(source, held, first);
            (!wanted.is_empty()).then_some((*id, wanted))
        })?;
        self.members.entry(id).or_default().request = Some(wanted.clone());
        Some(Request::Fetch(id, wanted))
    }

    /// The chunks to ask a member for, the rarest first.
    fn wanted(&self, source: &Source, held: &ChunkSet, first: usize) -> Vec<usize> {
        let Some(of_source) = &source.held else { return Vec::new() };
        let is_requested = |number| {
            let mut running = self.members.values().filter_map(|source| source.request.as_ref());
            running.any(|request| request.contains(&number))
        };
        let holders = |number: usize| {
            let others = self.members.values().filter(|source| !source.is_complete());
            others.filter(|source| source.held.as_ref().is_some_and(|h| h.contains(number))).count()
        };
        let missing = held.missing().filter(|number| of_source.contains(*number));
        let mut wanted: Vec<_> = missing
            .filter(|number| !is_requested(*number))
            .map(|number| (holders(number), number < first, number))
            .filter(|(holders, ..)| !source.is_complete() || *holders == 0)
            .collect();
        wanted.sort_unstable();
        wanted.into_iter().take(CHUNKS_PER_REQUEST).map(|(.., number)| number).collect()
    }

    /// Records the result of a call.
    pub(super) fn on_answer(&mut self, member: NodeId, answer: Answer, now: Instant) {
        let Some(source) = self.members.get_mut(&member) else { return };
        source.request = None;
        match answer {
            Answer::Held(held) => (source.held, source.described_at) = (Some(held), Some(now)),
            Answer::Chunk => {}
            Answer::NoChunk => source.not_before = Some(now + BUSY_PAUSE),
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
