//! What two control-plane nodes tell each other about their histories, and what each finds in the other's report. They
//! use `muster-hello/1`, because a restored node may have a certificate that no node accepts any more.

use std::sync::Arc;
use std::time::Duration;

use muster_messages::OperatorMethod;
use muster_messages::node::{HistoryMark, SignedProgress};
use muster_state::{AuditAction, AuditEntry, ClusterState, LogEnd};
use muster_transport::endpoint::RpcCaller;
use muster_types::error::chain;
use muster_types::etcd::EtcdGeneration;
use muster_types::{LogIndex, NodeId, NodeName, OperatorKey, Role, Timeline, UnixMillis};
use muster_units::units::etcd::dir::{EtcdDir, GenerationState};
use muster_units::units::etcd::{DataEnd, LogComparison, LogEntries, LogTail, NAME};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;
use tracing::warn;

use super::marker::WentBack;
use super::step::{Changes, Position};
use super::witness::{Memory, is_control_plane, own_chain};
use crate::machine::state_dir::StateDir;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::raft::codec::{decode, encode};
use crate::status::LocalNode;
use crate::status::history::Epoch;

/// Time limit for this node's Raft to start, when another node asks.
const START_TIMEOUT: Duration = Duration::from_secs(8);

/// Actions of the audit log that a report lists.
const MAX_ACTIONS: usize = 32;

/// A node's history.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// The other history may not know the node.
    pub(super) name: Option<NodeName>,
    /// Its node certificate, for a node whose directory is older than its role.
    pub(super) chain: Vec<Vec<u8>>,
    pub(super) position: Position,
    pub(super) memory: Memory,
    /// An encoded `HistoryMark`.
    mark: Vec<u8>,
    /// The time of its last command.
    pub(super) changed_at: UnixMillis,
    /// Index and time of its last actions, the newest first.
    actions: Vec<(LogIndex, UnixMillis)>,
    /// Logs of etcd can be compared only within one timeline and one restore.
    pub(super) etcd_origin: (Timeline, i64),
    etcd_tail: Option<LogTail>,
    /// The leader whose entries it has just rejected.
    pub(super) rejected: Option<NodeId>,
    /// It has not compared its history since its start.
    pub(super) is_starting: bool,
    pub(super) lost: Option<Timeline>,
    /// The latest epoch that it has heard of.
    pub(super) latest: Epoch,
    /// The operator who has chosen another history than the receiver's. Then only `chain` and `memory` are set as well.
    pub(super) ordered_by: Option<OperatorKey>,
}

impl Report {
    /// Returns a report that only proves the sender's role and timeline.
    pub(super) fn bare(own: &LocalNode) -> Self {
        let memory = own.status.group().map_or_default(|group| Memory::of(&group.state()));
        Self { chain: own_chain(&own.trust.borrow()), memory, ..Self::default() }
    }
}

/// What a node finds in another one's report.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Verdict {
    pub(super) conflicts: bool,
    /// The other one's changes that it lacks. Means nothing without a conflict.
    pub(super) lacks: Changes,
}

/// The reply to a report.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Answer {
    ControlPlane {
        report: Box<Report>,
        verdict: Verdict,
    },
    /// An encoded `SignedProgress`.
    Worker {
        witnessed: Vec<u8>,
    },
    /// The node gives up its data, as it was ordered.
    GivesUp,
}

/// This node's history at one moment.
pub(super) struct OwnHistory {
    pub(super) report: Report,
    /// The state with the whole log.
    whole: Arc<ClusterState>,
    etcd: Option<Arc<EtcdLog>>,
}

struct EtcdLog {
    data: std::path::PathBuf,
    end: LogEnd,
    entries: LogEntries,
}

impl OwnHistory {
    /// Reads up to 64 MB of etcd's log.
    pub(super) async fn read(own: &LocalNode, group: &RaftGroup) -> Result<Self, Status> {
        let whole = group.state_with_whole_log().await;
        let whole = whole.map_err(|error| Status::unavailable(error.to_string()))?;
        let standing = group.standing().borrow().clone();
        let unit = own.status.get(|node| node.units.get(&NAME).map(|unit| unit.status.clone()));
        // The status has the etcd of an earlier `musterd` only some time after this one's start.
        let etcd_runs = unit.as_ref().is_some_and(|unit| unit.pid.is_some())
            || muster_boot::keeper::runs_inherited(NAME.as_str());
        let generation = whole.etcd().node(&group.me()).map(|plan| plan.generation);
        let etcd = read_etcd(own, generation, etcd_runs).await;
        let etcd =
            etcd.inspect_err(|error| warn!(error = chain(&**error), "cannot read etcd's log"));
        let (is_unreadable, etcd) = (etcd.is_err(), etcd.ok().flatten().map(Arc::new));
        let (mark, state) = (group.history_mark().await, group.state());
        // After a power cut a node may not know that its last entries are committed.
        let actions = whole.audit().rev().filter(|entry| is_change(entry)).take(MAX_ACTIONS);
        let chain = own_chain(&own.trust.borrow());
        let notes = own.history.lock();
        let position = Position {
            log: group.log_end(),
            roles: state.roles_version(),
            is_leader: group.is_leader(),
            has_leader: group.has_live_leader(),
            has_fork: !standing.apart.is_empty(),
            went_back: notes.went_back,
            is_held: standing.holds_etcd && !etcd_runs,
            etcd: generation.zip(etcd.as_ref().map(|etcd| etcd.end)),
            etcd_serves: unit.is_some_and(|unit| unit.health.is_healthy()),
            is_unreadable,
        };
        let report = Report {
            name: Some(own.name.clone()),
            chain,
            position,
            memory: Memory::of(&state),
            mark: mark.encode_to_vec(),
            changed_at: state.now(),
            actions: actions.map(|entry| (entry.index, entry.time)).collect(),
            etcd_origin: (whole.timeline(), whole.restored_revision()),
            etcd_tail: etcd.as_ref().map(|etcd| etcd.entries.tail()),
            rejected: group.rejected_leader(),
            is_starting: standing.surveys == 0,
            lost: notes.lost.filter(|lost| *lost >= state.timeline()),
            latest: notes.latest.clone(),
            ordered_by: None,
        };
        Ok(Self { report, whole, etcd })
    }

    /// Compares the history of `peer` with this one.
    pub(super) async fn judge(
        &self,
        group: &RaftGroup,
        peer: &NodeId,
        other: &Report,
    ) -> Result<Verdict, Status> {
        let mark = HistoryMark::decode(other.mark.as_slice())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let etcd = self.compare_etcd(other.etcd_tail.clone()).await?;
        let rejects = self.report.rejected == Some(*peer) && other.position.is_leader;
        let conflicts = rejects
            || group.excludes(peer, &mark).await
            || (etcd.conflicts && other.etcd_origin == self.report.etcd_origin);
        let actions = missing_actions(&self.whole, &other.actions);
        let etcd_writes = etcd.missing_writes.max(other.position.is_unreadable.into());
        Ok(Verdict { conflicts, lacks: Changes { etcd_writes, actions } })
    }

    async fn compare_etcd(&self, tail: Option<LogTail>) -> Result<LogComparison, Status> {
        let Some(tail) = tail else { return Ok(LogComparison::default()) };
        let Some(etcd) = self.etcd.clone() else { return Ok(LogEntries::default().compare(&tail)) };
        if etcd.entries.reaches_back_to(tail.last_committed()) {
            return Ok(etcd.entries.compare(&tail));
        }
        let compare =
            move || LogEntries::read(&etcd.data, tail.last_committed()).map(|it| it.compare(&tail));
        let compared = spawn_blocking(compare).await.map_err(|error| unreadable(&error))?;
        compared.map_err(|error| unreadable(&error))
    }
}

fn unreadable(error: &(dyn std::error::Error + 'static)) -> Status {
    Status::unavailable(chain(error))
}

/// Nobody would miss a recovery: it only continues other data.
fn is_change(entry: &AuditEntry) -> bool {
    entry.is_ok() && entry.action != AuditAction::Recover.to_string()
}

/// Counts the actions after the last one that `state` has too.
fn missing_actions(state: &ClusterState, actions: &[(LogIndex, UnixMillis)]) -> usize {
    let has = |action: &(LogIndex, UnixMillis)| {
        state.audit().rev().any(|entry| (entry.index, entry.time) == *action)
    };
    actions.iter().take_while(|action| !has(action)).count()
}

/// Returns `None` if the generation has no data.
async fn read_etcd(
    own: &LocalNode,
    generation: Option<EtcdGeneration>,
    is_running: bool,
) -> anyhow::Result<Option<EtcdLog>> {
    let Some(generation) = generation else { return Ok(None) };
    let dir = EtcdDir::new(StateDir::etcd_in(&own.paths.state_dir));
    let read = move || -> anyhow::Result<Option<EtcdLog>> {
        if dir.wrong_data_marker(generation).exists() {
            return Ok(None);
        }
        let GenerationState::Intact(record) = dir.generation_state(generation)? else {
            return Ok(None);
        };
        let data = dir.data(generation);
        let mut entries = LogEntries::read(&data, u64::MAX)?;
        let (mut term, mut index) = entries.end();
        // The database of a running etcd cannot be read reliably.
        if !is_running {
            let applied = muster_backup::read_applied(&dir.database(generation))?;
            entries.note_applied(applied.term, applied.index);
            let end = DataEnd::read(&dir, generation, &record)?;
            (term, index) = (end.term, end.index);
        }
        let end = LogEnd { term, leader: NodeId::default(), index: LogIndex(index) };
        Ok(Some(EtcdLog { data, end, entries }))
    };
    spawn_blocking(read).await?
}

/// Returns true for a node that an operator has given up. It is fenced instead.
fn is_left_behind(state: &ClusterState, node: &NodeId, report: &Report) -> bool {
    let is_forgotten =
        state.member(node).is_none() && report.memory.roles.timeline < state.timeline();
    state.is_removed(node) || (is_forgotten && state.was_recovered_by_operator())
}

/// Checks an order to give up by this node's own state: a restored sender may have missed the operator's removal.
fn check_order(
    own: &LocalNode,
    state: &ClusterState,
    operator: &OperatorKey,
) -> Result<(), Status> {
    if state.authorize(operator, OperatorMethod::Recover, None, clock::cluster_now(state)).is_err()
    {
        return Err(Status::permission_denied("this operator is no admin in its history"));
    }
    if own.history.lock().status.as_ref().is_none_or(|status| status.forks.is_empty()) {
        return Err(Status::failed_precondition("it knows no other history"));
    }
    Ok(())
}

/// Has this node restart, and set its data aside.
pub(super) async fn give_up(own: &LocalNode) -> Result<(), Status> {
    let state_dir = own.paths.state_dir.clone();
    let ordered = spawn_blocking(move || WentBack::order_giving_up(&state_dir)).await;
    ordered.map_err(|error| unreadable(&error))?.map_err(|error| unreadable(&*error))?;
    warn!("an operator has chosen the data of another node; giving up this node's history");
    own.history.lock().given_up.cancel();
    Ok(())
}

/// Answers the encoded report of another node. This node's own comparison follows if there is a reason.
pub(crate) async fn answer(
    own: &LocalNode,
    caller: &RpcCaller,
    report: &[u8],
) -> Result<Vec<u8>, Status> {
    let other: Report = decode(report, "report of a history")?;
    let trust = Arc::clone(&own.trust.borrow());
    let is_trusted = is_control_plane(&trust, &caller.public_key, &other.chain);
    // After a rotation of the CAs, a certificate proves nothing to a node with older roles. A demoted caller must compare
    // before it erases its data, and a node that has gone back may have missed the caller's promotion.
    let demoted = own.status.group().map(|group| group.state().demoted_index(&caller.node_id));
    let may_ask = demoted.unwrap_or_default() != LogIndex::default()
        || (caller.role.is_some() && own.history.lock().went_back.is_some());
    if !is_trusted && !may_ask {
        return Err(Status::permission_denied(""));
    }
    if own.role == Role::Worker {
        let witnessed = SignedProgress::encode_to_vec(&own.history.lock().witnessed);
        return Ok(encode(&Answer::Worker { witnessed }));
    }
    let group = timeout(START_TIMEOUT, own.status.clone().wait_for_group()).await;
    let group = group.ok().flatten().ok_or_else(|| Status::unavailable("Raft has not started"))?;
    if is_left_behind(&group.state(), &caller.node_id, &other) {
        return Err(Status::permission_denied(""));
    }
    if let Some(operator) = other.ordered_by.as_ref().filter(|_| is_trusted) {
        check_order(own, &group.state(), operator)?;
        return give_up(own).await.map(|()| encode(&Answer::GivesUp));
    }
    let history = OwnHistory::read(own, &group).await?;
    let verdict = history.judge(&group, &caller.node_id, &other).await?;
    let is_known = group.standing().borrow().apart.contains(&caller.node_id);
    let lost = other.lost.filter(|_| is_trusted && !verdict.conflicts && !is_known);
    if is_trusted && caller.role != Some(Role::ControlPlane) {
        group.change_standing(|now| now.introduced.extend([(caller.node_id, caller.remote)]));
    }
    let mut notes = own.history.lock();
    let is_later = is_trusted
        && notes.note_epoch(&other.latest)
        && other.latest.supersedes(history.whole.timeline());
    let has_news =
        verdict.conflicts != is_known || lost > notes.lost || other.is_starting || is_later;
    let remembers_more = other.memory.stored.get(&group.me()) > Some(&group.log_end().index);
    let needs_repair = remembers_more || other.position.went_back.is_some();
    if is_trusted && (has_news || (notes.went_back.is_none() && needs_repair)) {
        group.request_survey();
    }
    notes.lost = notes.lost.max(lost);
    Ok(encode(&Answer::ControlPlane { report: Box::new(history.report), verdict }))
}
