//! The events of the cluster: observations about nodes, and the changes of the audit log that were made.
//! The log index of an event is its cursor, so every replica has the same order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use muster_types::text::sanitize_within;
use muster_types::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use super::{AuditEntry, Entries};
use crate::command::RecordEvent;
use crate::feature_level::EVENTS;
use crate::{ApplyContext, AuditActor, ClusterState, CommandOutcome, ObservedEvent, limits};

/// Nonces that are kept. A repetition follows within seconds.
const MAX_NONCES: usize = 256;

/// The newest observations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Observations {
    entries: Entries,
    /// The highest log index of an evicted one; 0 for none.
    evicted_index: LogIndex,
    nonces: VecDeque<u64>,
    /// The members that are down by their last event. So a new leader repeats none.
    down: BTreeSet<NodeId>,
    /// The reason of each member that has stopped itself, and has not started since.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    stopped: BTreeMap<NodeId, String>,
    /// The members that have data which this history lacks, and have not started in it since.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    newer_data: BTreeSet<NodeId>,
}

impl ClusterState {
    /// The reason for the stop of a node that a checkpoint has contradicted.
    pub const DIVERGED: &str =
        "its state differs from that of the other control-plane nodes, and may be the newer one";

    /// What the cluster says about a silent node that [has newer data](Self::has_newer_data).
    pub const NEWER_DATA: &str = "it has newer data than the other control-plane nodes, one of whose disks was \
        restored; keep its disk, and start it to choose which data continue";

    /// Returns true if a member is known to have data that this history lacks.
    pub fn has_newer_data(&self, node: &NodeId) -> bool {
        self.audit.observations.newer_data.contains(node)
    }

    /// The kept events with a higher log index, oldest first.
    pub fn events_after(&self, index: LogIndex) -> Vec<&AuditEntry> {
        let mut events = self.audit_after(index);
        events.retain(|entry| entry.is_ok());
        events.extend(self.audit.observations.entries.after(index));
        events.sort_by_key(|entry| entry.index);
        events
    }

    /// The log index up to which events may be missing.
    pub fn evicted_event_index(&self) -> LogIndex {
        self.audit.evicted_index.max(self.audit.observations.evicted_index)
    }

    /// Returns true if the last event about the member's liveness says that it is down.
    pub fn is_recorded_as_down(&self, node: &NodeId) -> bool {
        self.audit.observations.down.contains(node)
    }

    /// Returns the reason why a member that does not answer has stopped itself, if the cluster knows one.
    pub fn stop_reason(&self, node: &NodeId) -> Option<&str> {
        let recorded = self.audit.observations.stopped.get(node).map(String::as_str);
        let newer = self.has_newer_data(node).then_some(Self::NEWER_DATA);
        newer
            .or(recorded)
            .or_else(|| self.diverged().any(|(other, _)| other == node).then_some(Self::DIVERGED))
    }

    /// Returns the next step for a member that does not answer. Its disk may have the only good data, so the advice
    /// begins with its log, and has no removal if it has stopped itself.
    pub fn advice_for_silent(&self, node: &NodeId) -> String {
        let name = self.name_or_id(node);
        match self.stop_reason(node) {
            Some(reason) => format!(
                "{name} has stopped itself: {reason}; the log of its musterd has the next step"
            ),
            None => format!(
                "start {name} again, and read the log of its musterd if it stops; only if its machine is gone for \
                 good, run `musterctl node remove {name}`"
            ),
        }
    }

    pub(crate) fn record_event(
        &mut self,
        at: ApplyContext,
        record: &RecordEvent,
    ) -> CommandOutcome {
        let RecordEvent { node, event, nonce } = record;
        let log = &mut self.audit.observations;
        log.down.retain(|node| self.members.get(node).is_some());
        log.stopped.retain(|node, _| self.members.get(node).is_some());
        log.newer_data.retain(|node| self.members.get(node).is_some());
        let is_new = match event {
            _ if self.members.get(node).is_none() || log.nonces.contains(nonce) => false,
            ObservedEvent::NodeDown => log.down.insert(*node),
            ObservedEvent::NodeUp => log.down.remove(node),
            ObservedEvent::NewerData => log.newer_data.insert(*node),
            // Every control-plane node gets the notice.
            ObservedEvent::NodeStopped { reason } => log.stopped.get(node) != Some(reason),
            _ => true,
        };
        if !is_new {
            return CommandOutcome::Unchanged;
        }
        match event {
            ObservedEvent::NodeStopped { reason } => {
                log.stopped.insert(*node, sanitize_within(reason, ObservedEvent::MAX_STOP_REASON));
            }
            ObservedEvent::NodeStarted { .. } => {
                log.stopped.remove(node);
                log.newer_data.remove(node);
            }
            _ => {}
        }
        log.nonces.push_front(*nonce);
        log.nonces.truncate(MAX_NONCES);
        let (action, subject, detail) = event.describe();
        let subject =
            if detail.is_empty() { subject.to_owned() } else { format!("{subject}: {detail}") };
        self.push_observation(at, *node, action, &subject);
        CommandOutcome::Done
    }

    /// Records an event if a member's first address is about to change to that of `addresses`.
    pub(crate) fn record_address_change(
        &mut self,
        at: ApplyContext,
        node: NodeId,
        addresses: &[SocketAddr],
    ) {
        let before = self.member(&node).and_then(|member| member.addresses.first().copied());
        if let (Some(old), Some(&new)) = (before, addresses.first())
            && old != new
            && self.feature_level() >= EVENTS
        {
            self.push_observation(at, node, "address-changed", &format!("from {old} to {new}"));
        }
    }

    fn push_observation(&mut self, at: ApplyContext, node: NodeId, action: &str, subject: &str) {
        let actor = self.actor_name(&AuditActor::Node(node));
        let log = &mut self.audit.observations;
        if log.entries.len() >= limits::MAX_OBSERVATIONS {
            log.evicted_index = log.evicted_index.max(log.entries.evict());
        }
        log.entries.push(AuditEntry {
            index: at.index,
            time: at.now,
            actor,
            action: action.to_owned(),
            subject: sanitize_within(subject, limits::MAX_AUDIT_TEXT),
            outcome: AuditEntry::OK.to_owned(),
            origin: None,
        });
    }
}
