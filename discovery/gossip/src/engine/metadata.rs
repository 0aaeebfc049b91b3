//! Metadata that members publish about themselves, learned only from the member itself. It is
//! requested when a datagram names a newer version than is known. A new address is also sent to all.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_transport::limits::RateLimiter;

use super::GossipEngine;
use crate::identity::{MemberIdentity, RunNumber};
use crate::outbox::Task;
use crate::roster::MemberIndex;
use crate::wire::{self, ControlMessage, DatagramHeader, NodeMeta};

/// Maximum burst of changes that one member's metadata makes here, and the interval after which one
/// more is accepted. Every member writes a changed address to its disk.
const CHANGE_BURST: u32 = 5;
const CHANGE_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum burst of new runs with metadata. A new run number hides the metadata, so each is two changes.
const RUN_BURST: u32 = 20;

/// Maximum number of members whose changes are counted: as many as a cluster has.
const MAX_COUNTED: usize = 10_000;

/// Minimum time between two requests for the same metadata.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Known {
    version: (RunNumber, u32),
    meta: Option<Arc<NodeMeta>>,
    requested: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct MetadataStore {
    own: Option<Arc<NodeMeta>>,
    own_version: u32,
    known: HashMap<MemberIndex, Known>,
    changes: RateLimiter<MemberIndex>,
    runs: RateLimiter<MemberIndex>,
    to_send: VecDeque<MemberIndex>,
    is_scheduled: bool,
}

impl Default for MetadataStore {
    fn default() -> Self {
        Self {
            own: None,
            own_version: 0,
            known: HashMap::new(),
            changes: RateLimiter::new(CHANGE_BURST, CHANGE_INTERVAL, MAX_COUNTED),
            runs: RateLimiter::new(RUN_BURST, CHANGE_INTERVAL, MAX_COUNTED),
            to_send: VecDeque::new(),
            is_scheduled: false,
        }
    }
}

impl MetadataStore {
    /// Returns the version of this node's metadata; 0 while it has none.
    pub(super) fn version(&self) -> u32 {
        self.own_version
    }

    pub(super) fn of(&self, index: MemberIndex, me: MemberIndex) -> Option<Arc<NodeMeta>> {
        if index == me {
            return self.own.clone();
        }
        self.known.get(&index).and_then(|known| known.meta.clone())
    }

    pub(super) fn is_of_earlier_run(&self, index: MemberIndex, run: RunNumber) -> bool {
        self.known.get(&index).is_some_and(|known| known.version.0 < run)
    }

    /// Stores the metadata. Returns true if it is new. Metadata that changes too often is not stored
    /// yet, and requested again later.
    pub(super) fn store(
        &mut self,
        now: Instant,
        index: MemberIndex,
        preamble: &DatagramHeader,
        meta: NodeMeta,
    ) -> bool {
        let meta = Arc::new(meta);
        let known = self.known.entry(index).or_default();
        let version = (preamble.run_number, preamble.meta_version);
        let is_newer = version > known.version;
        let is_change = known.meta.as_ref().is_some_and(|known| *known != meta);
        if !is_newer || is_change && !self.changes.try_acquire(index, now) {
            return false;
        }
        let is_new_run = known.meta.is_none() || known.version.0 != version.0;
        if is_new_run && !self.runs.try_acquire(index, now) {
            return false;
        }
        *known = Known { version, meta: Some(meta), requested: None };
        true
    }

    pub(super) fn forget(&mut self, index: MemberIndex) {
        self.known.remove(&index);
        self.to_send.retain(|to| *to != index);
    }
}

impl GossipEngine {
    /// Replaces this node's metadata.
    pub fn set_meta(&mut self, now: Instant, meta: &NodeMeta) {
        let meta = Arc::new(wire::truncated(meta));
        let old = self.metadata.own.as_ref();
        if old == Some(&meta) {
            return;
        }
        let addresses_changed = old.is_none_or(|old| old.addresses != meta.addresses);
        let has_moved = addresses_changed && old.is_some_and(|old| !old.addresses.is_empty());
        self.metadata.own = Some(meta);
        self.metadata.own_version = self.metadata.own_version.saturating_add(1);
        self.changed = true;
        // A new run number reaches all members, and ends their use of the former addresses.
        if has_moved && self.has_distant_members() {
            let me = *self.foca.identity();
            let next = MemberIdentity { run_number: me.run_number.saturating_add(1), ..me };
            self.call_foca(now, |foca, out| foca.change_identity(next, out));
        }
        // Other members may have no other way to this one than its new address. In a large group they
        // learn it from the registry. The rest is requested by the members that next hear from us.
        if addresses_changed && self.roster.len() <= self.settings.meta_push_max_members {
            self.metadata.to_send = self.foca.iter_members().map(|m| m.id().index).collect();
            self.schedule_meta(now);
        }
    }

    fn schedule_meta(&mut self, now: Instant) {
        if !self.metadata.is_scheduled && !self.metadata.to_send.is_empty() {
            self.metadata.is_scheduled = true;
            self.timers.add(now + self.settings.meta_interval, Task::SendMeta);
        }
    }

    pub(super) fn send_queued_meta(&mut self, now: Instant) {
        self.metadata.is_scheduled = false;
        for _ in 0..self.settings.meta_fanout {
            let Some(index) = self.metadata.to_send.pop_front() else { break };
            self.send_meta(index);
        }
        self.schedule_meta(now);
    }

    pub(super) fn send_meta(&mut self, index: MemberIndex) {
        if let Some(meta) = self.metadata.own.as_deref().cloned() {
            self.send_control(index, &ControlMessage::Meta(meta));
        }
    }

    /// Requests the sender's metadata if the datagram names a newer version.
    pub(super) fn request_meta_if_newer(
        &mut self,
        now: Instant,
        index: MemberIndex,
        preamble: &DatagramHeader,
    ) {
        let known = self.metadata.known.entry(index).or_default();
        let newer = preamble.meta_version > 0
            && (preamble.run_number, preamble.meta_version) > known.version;
        let requested =
            known.requested.is_some_and(|at| now.saturating_duration_since(at) < REQUEST_INTERVAL);
        if newer && !requested {
            known.requested = Some(now);
            self.send_control(index, &ControlMessage::RequestMeta);
        }
    }
}
