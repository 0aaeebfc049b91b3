//! One comparison of this node's history with those of all other control-plane nodes, and of some workers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use muster_messages::hello::RenewRequest;
use muster_messages::node::SignedProgress;
use muster_state::etcd::EtcdMemberPhase;
use muster_transport::hello::HelloSession;
use muster_types::error::chain;
use muster_types::{NodeId, OperatorKey, UnixMillis};
use prost::Message as _;
use tokio::time::timeout;
use tonic::Status;
use tracing::debug;

use super::report::{self, Answer, OwnHistory, Report};
use super::step::{Fork, Peer, Position};
use super::witness::{self, Memory, is_control_plane};
use crate::pki::etcd_clients::{self, EtcdClients};
use crate::process::clock;
use crate::raft::codec::{decode, encode};
use crate::raft::{RaftGroup, Standing};
use crate::status::LocalNode;

/// Time limit for a handshake, and so the longest time by which a dead node delays a start. It allows for one lost packet.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Time limit for the answer of a node that runs. It may have to open its store, and to read etcd's log.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for a worker. It answers from memory, and must not be able to delay the control plane.
const WORKER_TIMEOUT: Duration = Duration::from_secs(1);

/// Workers that a node without a leader asks, and that one asks which has gone back: any may have been promoted since.
const MAX_WORKERS: usize = 8;
const MAX_WORKERS_AFTER_RESTORE: usize = 256;

/// The answers of one round.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) own: Position,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// The time of the last command of each of those, and of this node.
    pub(super) changed_at: BTreeMap<NodeId, UnixMillis>,
    /// The nodes that answer as workers, each with what it can prove.
    pub(super) workers: BTreeMap<NodeId, Option<Memory>>,
    /// The control-plane nodes that answer, and are too old to compare.
    pub(super) old: BTreeSet<NodeId>,
    /// This node has no leader, and another node's etcd serves without this node's member.
    pub(super) is_member_replaced: bool,
}

enum Reply {
    Peer(Box<Peer>, UnixMillis),
    Worker(Option<Memory>),
    Old,
}

/// Asks the other nodes. One that does not answer is left out.
pub(super) async fn run(own: &LocalNode, group: &RaftGroup) -> Result<Survey, Status> {
    let history = OwnHistory::read(own, group).await?;
    let trust = Arc::clone(&own.trust.borrow());
    let Standing { introduced, apart, .. } = group.standing().borrow().clone();
    let mut targets: BTreeMap<_, _> =
        introduced.iter().map(|(node, address)| (*node, vec![*address])).collect();
    let control_plane: BTreeSet<_> = trust.control_plane().map(|(node, _)| *node).collect();
    let max_workers = match history.report.position {
        Position { has_leader: true, .. } => 0,
        Position { went_back: None, .. } => MAX_WORKERS,
        Position { went_back: Some(_), .. } => MAX_WORKERS_AFTER_RESTORE,
    };
    let workers = witness::workers(&trust).take(max_workers);
    for node in control_plane.iter().chain(&apart).copied().chain(workers) {
        let known = trust.directory.get(&node).into_iter().flat_map(|peer| &peer.addresses);
        targets.entry(node).or_default().extend(known);
    }
    let state = group.state();
    targets.retain(|node, _| *node != group.me() && !state.is_removed(node));
    drop(state);
    let is_peer = |node: &NodeId| {
        control_plane.contains(node) || introduced.contains_key(node) || apart.contains(node)
    };
    let (history, is_peer) = (&history, &is_peer);
    let asked = targets.iter().map(|(node, addresses)| async move {
        let session = dial(own, *node, addresses).await?;
        let limit = if is_peer(node) { ANSWER_TIMEOUT } else { WORKER_TIMEOUT };
        let reply = timeout(limit, Box::pin(ask(own, group, history, &session))).await;
        let reply = reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")));
        let failed = |status: &Status| debug!(peer = %node.short(), %status, "no comparison");
        Some((*node, reply.inspect_err(failed).ok()?))
    });
    let asked: Vec<_> = asked.collect();
    let position = history.report.position;
    let replaced = async { !position.has_leader && Box::pin(is_member_replaced(group)).await };
    let (replies, is_member_replaced) = tokio::join!(join_all(asked), replaced);
    let mut survey = Survey { own: position, is_member_replaced, ..Survey::default() };
    survey.changed_at.insert(group.me(), history.report.changed_at);
    for (node, reply) in replies.into_iter().flatten() {
        match reply {
            Reply::Peer(peer, changed_at) => {
                survey.peers.insert(node, *peer);
                survey.changed_at.insert(node, changed_at);
            }
            Reply::Worker(memory) => drop(survey.workers.insert(node, memory)),
            Reply::Old => survey.old.extend(Some(node).filter(is_peer)),
        }
    }
    group.change_standing(|now| {
        now.introduced
            .retain(|node, _| survey.peers.contains_key(node) || !introduced.contains_key(node));
        now.was_answered = !survey.peers.is_empty() || !survey.old.is_empty();
    });
    own.history.lock().compared = survey.peers.keys().copied().collect();
    Ok(survey)
}

/// Asks the other members of etcd, which may answer while Muster's port is blocked. A restore replaces all members.
async fn is_member_replaced(group: &RaftGroup) -> bool {
    let (state, mut clients) = (group.state(), EtcdClients::default());
    let phase = state.etcd().node(&group.me()).map(|plan| plan.phase);
    let Some(EtcdMemberPhase::Voter { member_id }) = phase else { return false };
    let mut asked = Vec::new();
    for (node, _) in etcd_clients::members(&state).filter(|(node, _)| *node != group.me()) {
        let Ok(member) = clients.member(&state, &node, clock::now()) else { continue };
        asked.push(timeout(DIAL_TIMEOUT, async move {
            // A read that needs a quorum would wait for the whole time limit if there is none.
            member.status().await.ok()?.leader?;
            member.current_members().await.ok()
        }));
    }
    let mut lists = join_all(asked).await.into_iter().flatten().flatten();
    lists.any(|listed| listed.iter().all(|member| member.id != member_id))
}

/// Asks a worker for its record alone. Unlike a comparison, that reads no log.
pub(super) async fn ask_witness(own: &LocalNode, worker: NodeId) -> Option<Memory> {
    let answer =
        timeout(DIAL_TIMEOUT + WORKER_TIMEOUT, call(own, worker, &Report::bare(own))).await;
    let Ok(Ok(Some(Answer::Worker { witnessed }))) = answer else { return None };
    witnessed_memory(own, &witnessed).ok()?
}

/// Has a control-plane node set its data aside, for an operator who has chosen another history. That may have other CAs.
pub(crate) async fn order_giving_up(
    own: &LocalNode,
    group: &RaftGroup,
    node: NodeId,
    operator: OperatorKey,
) -> Result<(), Status> {
    if node == group.me() {
        return report::give_up(own).await;
    }
    let mut order = Report::bare(own);
    order.ordered_by = Some(operator);
    match timeout(ANSWER_TIMEOUT, call(own, node, &order)).await {
        Ok(Ok(Some(Answer::GivesUp))) => Ok(()),
        Ok(Ok(_)) => Err(Status::failed_precondition("it does not take the order from this node")),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded("it does not answer in time")),
    }
}

/// Sends a report to a member at its known addresses.
async fn call(own: &LocalNode, node: NodeId, report: &Report) -> Result<Option<Answer>, Status> {
    let addresses =
        own.trust.borrow().directory.get(&node).map_or_default(|it| it.addresses.clone());
    let session = dial(own, node, &addresses).await;
    exchange(&session.ok_or_else(|| Status::unavailable("it does not answer"))?, report).await
}

/// Returns `None` for a node that is too old to compare.
async fn exchange(session: &HelloSession, report: &Report) -> Result<Option<Answer>, Status> {
    let request = RenewRequest { clock_only: true, history: encode(report), ..Default::default() };
    let reply = session.client().renew(request).await?.into_inner().history;
    if reply.is_empty() {
        return Ok(None);
    }
    Ok(Some(decode(&reply, "answer about a history")?))
}

/// Returns the record of a worker, if a control-plane node has signed it.
fn witnessed_memory(own: &LocalNode, witnessed: &[u8]) -> Result<Option<Memory>, Status> {
    let signed = SignedProgress::decode(witnessed)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(Memory::verify(&signed, &own.trust.borrow()))
}

/// Returns a session with a node at any of its addresses; `None` if it does not answer.
pub(super) async fn dial(
    own: &LocalNode,
    node: NodeId,
    addresses: &[SocketAddr],
) -> Option<HelloSession> {
    let mut dials = Vec::new();
    for address in addresses.iter().copied().collect::<BTreeSet<_>>() {
        dials.push(Box::pin(async move {
            let session = own.endpoint.dial_hello(address).await.map_err(|error| chain(&error))?;
            if session.node_id() == node { Ok(session) } else { Err("another node".to_owned()) }
        }));
    }
    if dials.is_empty() {
        return None;
    }
    let dialled = timeout(DIAL_TIMEOUT, select_ok(dials)).await.ok()?;
    let failed = |reason: &String| debug!(peer = %node.short(), reason, "no comparison");
    dialled.inspect_err(failed).ok().map(|(session, _)| session)
}

async fn ask(
    own: &LocalNode,
    group: &RaftGroup,
    history: &OwnHistory,
    session: &HelloSession,
) -> Result<Reply, Status> {
    let (report, of_peer) = match exchange(session, &history.report).await? {
        None => return Ok(Reply::Old),
        Some(Answer::ControlPlane { report, verdict }) => (report, verdict),
        Some(Answer::Worker { witnessed }) => {
            return witnessed_memory(own, &witnessed).map(Reply::Worker);
        }
        Some(Answer::GivesUp) => return Err(Status::invalid_argument("it has got no order")),
    };
    if !is_control_plane(&own.trust.borrow(), &session.peer(), &report.chain) {
        return Err(Status::permission_denied("it is no control-plane node"));
    }
    let of_own = history.judge(group, &session.node_id(), &report).await?;
    own.history.lock().note_epoch(&report.latest);
    let Report { name, position, memory, changed_at, etcd_origin: (timeline, _), .. } = *report;
    let fork = (of_own.conflicts || of_peer.conflicts)
        .then_some(Fork { own: of_peer.lacks, other: of_own.lacks });
    Ok(Reply::Peer(Box::new(Peer { name, position, timeline, memory, fork }), changed_at))
}
