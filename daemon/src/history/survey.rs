//! One comparison of this node's history with those of all other control-plane nodes, and of some workers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use muster_messages::hello::RenewRequest;
use muster_messages::node::SignedProgress;
use muster_transport::hello::HelloSession;
use muster_types::error::chain;
use muster_types::{NodeId, UnixMillis};
use prost::Message as _;
use tokio::time::timeout;
use tonic::Status;
use tracing::debug;

use super::report::{Answer, OwnHistory, Report};
use super::step::{Fork, Peer, Position};
use super::witness::{self, Memory, is_control_plane};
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
    let mut survey = Survey { own: history.report.position, ..Survey::default() };
    survey.changed_at.insert(group.me(), history.report.changed_at);
    for (node, reply) in join_all(asked).await.into_iter().flatten() {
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
    Ok(survey)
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
    let request =
        RenewRequest { clock_only: true, history: encode(&history.report), ..Default::default() };
    let reply = session.client().renew(request).await?.into_inner().history;
    if reply.is_empty() {
        return Ok(Reply::Old);
    }
    let (report, of_peer) = match decode(&reply, "answer about a history")? {
        Answer::ControlPlane { report, verdict } => (report, verdict),
        Answer::Worker { witnessed } => {
            let signed = SignedProgress::decode(witnessed.as_slice())
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            return Ok(Reply::Worker(Memory::verify(&signed, &own.trust.borrow())));
        }
    };
    if !is_control_plane(&own.trust.borrow(), &session.peer(), &report.chain) {
        return Err(Status::permission_denied("it is no control-plane node"));
    }
    let of_own = history.judge(group, &session.node_id(), &report).await?;
    let Report { name, position, memory, changed_at, .. } = *report;
    let fork = (of_own.conflicts || of_peer.conflicts)
        .then_some(Fork { own: of_peer.lacks, other: of_own.lacks });
    Ok(Reply::Peer(Box::new(Peer { name, position, memory, fork }), changed_at))
}
