//! Everything that the dashboard knows, and its change by a reply. No I/O and no clock.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use muster_messages::AuditAction;
use muster_messages::operator::audit_entry::OutcomeKind;
use muster_messages::operator::rollout::{Phase, Progress};
use muster_messages::operator::{
    AuditEntry, ListRolloutsReply, MembersReply, ObjectStatus, Rollout, StatusReply,
};
use tokio::time::Instant;

use super::log::{LogBuffer, LogSource, LogUpdate};
use super::machine::{MachineSample, OpenNode};
use super::navigation::{Navigation, Order, Page};
use super::nodes::{self, NodeRow, NodeState};
use super::polled::{Intervals, Polled};
use crate::client::{FailedAttempt, UnformedNode};

/// Returns true for a read that was allowed. `musterctl events` has those; here they would push out the changes.
fn is_plain_read(event: &AuditEntry) -> bool {
    let reads =
        [AuditAction::ReadConfig, AuditAction::ReadFile, AuditAction::KubernetesCertificate];
    reads.iter().any(|read| event.action == read.as_str())
        && event.outcome_kind() != OutcomeKind::Refused
}

/// Events that are kept.
const MAX_EVENTS: usize = 1000;

/// Time for which the first page shows a rollout after its last change.
const RECENT_MS: i64 = 10 * 60 * 1000;

/// Nodes that always fit on 24 lines. Of more, those that need attention come first, so that they are on the screen.
const FEW_NODES: usize = 4;

/// A reply, or the summary of a failure.
#[derive(Debug)]
pub(super) enum Update {
    /// With the endpoint that has answered.
    Members(Result<(MembersReply, String), String>),
    NoCluster(Unformed),
    /// The names that `--node` selects.
    Selection(Vec<String>),
    Status(Result<StatusReply, String>),
    Rollouts(Result<ListRolloutsReply, String>),
    Object(Result<Option<ObjectStatus>, String>),
    Events(Vec<AuditEntry>),
    EventsLost,
    Machine(String, Result<Box<MachineSample>, String>),
    Log(LogSource, LogUpdate),
}

/// The endpoints before the cluster exists.
#[derive(Debug)]
pub(super) struct Unformed {
    pub(super) nodes: Vec<UnformedNode>,
    pub(super) attempts: Vec<FailedAttempt>,
}

/// The sources that only an open page needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Focus {
    pub(super) node: Option<String>,
    pub(super) log: Option<LogSource>,
}

#[derive(Debug)]
pub(super) struct Model {
    pub(super) now: Instant,
    /// Name of the context, until the cluster has told its own.
    pub(super) name: String,
    pub(super) endpoint: String,
    pub(super) unformed: Polled<Unformed>,
    pub(super) members: Polled<MembersReply>,
    pub(super) status: Polled<StatusReply>,
    pub(super) rollouts: Polled<ListRolloutsReply>,
    /// The value is `None` if the cluster follows no MusterConfig object.
    pub(super) object: Polled<Option<ObjectStatus>>,
    /// Newest first.
    pub(super) events: VecDeque<AuditEntry>,
    /// The time since which no events are received.
    pub(super) events_lost: Option<Instant>,
    pub(super) rows: Vec<NodeRow>,
    pub(super) node: Option<OpenNode>,
    pub(super) log: Option<LogBuffer>,
    pub(super) navigation: Navigation,
    selection: Option<BTreeSet<String>>,
    interval: Duration,
}

impl Model {
    pub(super) fn new(name: String, interval: Duration, now: Instant) -> Self {
        Self {
            now,
            name,
            endpoint: String::new(),
            unformed: Polled::new(now),
            members: Polled::new(now),
            status: Polled::new(now),
            rollouts: Polled::new(now),
            object: Polled::new(now),
            events: VecDeque::new(),
            events_lost: None,
            rows: Vec::new(),
            node: None,
            log: None,
            navigation: Navigation::default(),
            selection: None,
            interval,
        }
    }

    pub(super) fn apply(&mut self, update: Update) {
        let now = self.now;
        match update {
            Update::Members(Ok((members, endpoint))) => {
                if self.members.value.is_none() {
                    // Their first calls begin only now.
                    (self.status, self.rollouts) = (Polled::new(now), Polled::new(now));
                }
                self.name.clone_from(&members.cluster_name);
                self.endpoint = endpoint;
                self.members.set(Ok(members), now);
                self.join_rows();
            }
            Update::Members(Err(error)) => {
                self.unformed.set(Err(error.clone()), now);
                self.members.set(Err(error), now);
            }
            Update::NoCluster(unformed) => self.unformed.set(Ok(unformed), now),
            Update::Selection(names) => self.select(names),
            Update::Status(status) => {
                self.status.set(status, now);
                self.join_rows();
            }
            Update::Rollouts(rollouts) => self.rollouts.set(rollouts, now),
            Update::Object(object) => self.object.set(object, now),
            Update::Events(events) => {
                for event in events.into_iter().filter(|event| !is_plain_read(event)) {
                    self.events.push_front(event);
                }
                self.events.truncate(MAX_EVENTS);
                self.events_lost = None;
            }
            Update::EventsLost => self.events_lost = self.events_lost.or(Some(now)),
            Update::Machine(name, sample) => {
                let address = self.row(&name).map_or_default(|row| row.address.clone());
                if let Some(node) = self.node.as_mut().filter(|node| node.name == name) {
                    node.add(sample.map(|sample| *sample), &address, now);
                }
            }
            Update::Log(source, update) => self.add_to_log(&source, update),
        }
    }

    fn join_rows(&mut self) {
        if let Some(members) = &self.members.value {
            self.rows = nodes::rows(members, self.status.value.as_ref(), &self.rows);
        }
    }

    /// Opens an only node, as `talosctl dashboard` does. Several limit the list.
    fn select(&mut self, names: Vec<String>) {
        match <[String; 1]>::try_from(names) {
            Ok([name]) => {
                while self.back() {}
                self.open_node(name);
            }
            Err(names) => self.selection = Some(names.into_iter().collect()),
        }
    }

    fn add_to_log(&mut self, source: &LogSource, update: LogUpdate) {
        let log = self.log.as_mut().filter(|log| log.source == *source);
        let Some((log, place)) = log.zip(self.navigation.place_mut(Page::Log)) else { return };
        // The lines of a new stream replace the earlier ones.
        let has_lines = !log.lines.is_empty();
        let added = log.apply(update);
        if log.is_paused && has_lines {
            let new = log.lines.iter().rev().take(added);
            place.position += new.filter(|line| place.filter.matches(line)).count();
        }
    }

    pub(super) fn open_node(&mut self, name: String) {
        self.navigation.selected = Some(name.clone());
        self.node = Some(OpenNode::new(name, self.now));
        self.navigation.open(Page::Node);
    }

    pub(super) fn open_log(&mut self, node: String, unit: String) {
        self.log = Some(LogBuffer::new(LogSource { node, unit }));
        self.navigation.open(Page::Log);
    }

    /// Closes the page. Returns false on the first one.
    pub(super) fn back(&mut self) -> bool {
        match self.navigation.current.page {
            Page::Node => self.node = None,
            Page::Log => self.log = None,
            _ => {}
        }
        self.navigation.back()
    }

    pub(super) fn focus(&self) -> Focus {
        Focus {
            node: self.node.as_ref().map(|node| node.name.clone()),
            log: self.log.as_ref().map(|log| log.source.clone()),
        }
    }

    pub(super) fn intervals(&self) -> Intervals {
        Intervals::new(self.interval, self.rows.len())
    }

    pub(super) fn row(&self, name: &str) -> Option<&NodeRow> {
        self.rows.iter().find(|row| row.name == name)
    }

    /// Returns the nodes of the first page in their order, and the index of the one under the cursor.
    pub(super) fn listed_nodes(&self) -> (Vec<&NodeRow>, usize) {
        let Navigation { current, selected, order, .. } = &self.navigation;
        let is_listed = |row: &&NodeRow| {
            let NodeRow { name, role, state, release, address, .. } = row;
            self.selection.as_ref().is_none_or(|names| names.contains(name))
                && (current.filter.0.is_empty()
                    || current
                        .filter
                        .matches(&format!("{name} {role} {} {release} {address}", state.word())))
        };
        let mut rows: Vec<_> = self.rows.iter().filter(is_listed).collect();
        match order {
            Order::Usual if rows.len() <= FEW_NODES => {}
            Order::Usual => {
                let busy = self.nodes_in_progress();
                rows.sort_by_key(|row| {
                    row.state >= NodeState::Unknown && !busy.contains(&row.name)
                });
            }
            Order::Name => rows.sort_by_key(|row| &row.name),
            Order::Cpu => rows.sort_by_key(|row| Reverse(row.cpu)),
            Order::Memory => rows.sort_by_key(|row| Reverse(row.memory)),
        }
        let cursor = rows.iter().position(|row| Some(&row.name) == selected.as_ref());
        (rows, cursor.unwrap_or(0))
    }

    fn nodes_in_progress(&self) -> BTreeSet<&String> {
        let nodes = self.recent_rollout().into_iter().flat_map(|rollout| &rollout.nodes);
        let nodes =
            nodes.filter(|node| matches!(node.progress(), Progress::Disrupted | Progress::Failed));
        nodes.map(|node| &node.name).collect()
    }

    /// Returns the last rollout, unless it has been over for a while.
    pub(super) fn recent_rollout(&self) -> Option<&Rollout> {
        let reply = self.rollouts.value.as_ref()?;
        reply.rollouts.last().filter(|rollout| {
            matches!(rollout.phase(), Phase::Running | Phase::Paused)
                || rollout.nodes.iter().any(|node| {
                    node.progress() == Progress::Disrupted
                        || reply.now_ms.saturating_sub(node.since_ms) < RECENT_MS
                })
        })
    }
}
