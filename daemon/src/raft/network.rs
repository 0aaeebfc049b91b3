//! openraft's network over the node API: one unary RPC per message, a stream for a snapshot.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_messages::node::{RaftMessage, SnapshotChunk};
use muster_services::node::node_client::NodeClient;
use muster_state::ClusterState;
use muster_transport::endpoint::{Endpoint, NodeChannel};
use muster_types::error::chain;
use muster_types::wire::MAX_MESSAGE;
use muster_types::{FeatureLevel, LogIndex, NodeId, UnixMillis};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, EntryPayload, RaftLogReader as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::{Code, Response, Status};
use tracing::info;

use super::acknowledgements::{ClockReading, SharedAcknowledgements};
use super::codec::{
    Answer, AppendOutcome, SnapshotAnswer, SnapshotHeader, VoteMessage, decode, encode,
};
use super::latency::GroupLatency;
use super::quorum_watch::Leadership;
use super::rollback::EntryContent;
use super::snapshot_gate;
use super::timing::{BULK_BYTES, RPC_TIMEOUT, transfer_time};
use super::types::is_keep_alive;
use super::types::{LogReader, LogStore, RaftSnapshot, TypeConfig};
use muster_storage::{DurableIndexWatch, LogId, SnapshotBody, Vote};

/// Size of a snapshot chunk on the wire, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Delay before an unreachable peer is retried: one or two heartbeats, so that a healed partition
/// or a restarted node is noticed at once.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Creates [`PeerClient`]s: for each peer, openraft requests one for entries, one for heartbeats, and others.
#[derive(Debug, Clone)]
pub(super) struct Network {
    endpoint: Endpoint,
    log_watch: LogWatch,
    unreachable_peers: UnreachablePeers,
    acknowledgements: SharedAcknowledgements,
    latency: GroupLatency,
    leadership: watch::Receiver<Leadership>,
}

/// State of this node's own log that limits what may be sent from it.
#[derive(Debug, Clone)]
struct LogWatch {
    reader: LogReader,
    flushed: DurableIndexWatch,
    state: watch::Receiver<Arc<ClusterState>>,
}

impl LogWatch {
    /// Describes the entry with this id, which precedes an append.
    async fn previous(&self, id: Option<LogId>) -> EntryContent {
        let Some(id) = id else { return EntryContent::Unknown };
        // Raft itself reports an error of the store.
        let read = self.reader.clone().try_get_log_entries(id.index..=id.index).await;
        let previous = read.unwrap_or_default().into_iter().find(|entry| entry.log_id == id);
        previous.as_ref().map_or(EntryContent::Unknown, EntryContent::of)
    }
}

impl Network {
    pub(super) fn new(
        endpoint: Endpoint,
        log: &LogStore,
        reader: LogReader,
        state: watch::Receiver<Arc<ClusterState>>,
        leadership: watch::Receiver<Leadership>,
    ) -> Self {
        let log_watch = LogWatch { reader, flushed: log.flushed(), state };
        Self {
            endpoint,
            log_watch,
            unreachable_peers: UnreachablePeers::default(),
            acknowledgements: SharedAcknowledgements::default(),
            latency: GroupLatency::default(),
            leadership,
        }
    }

    /// The acknowledgements of appends that any client of this network has sent.
    pub(super) fn acknowledgements(&self) -> SharedAcknowledgements {
        Arc::clone(&self.acknowledgements)
    }

    pub(super) fn latency(&self) -> GroupLatency {
        self.latency.clone()
    }

    /// Returns false if the last append to this peer has failed, or its log conflicts with this node's.
    pub(super) fn is_followed_by(&self, peer: &NodeId) -> bool {
        self.unreachable_peers.get(peer).is_none()
            && !self.acknowledgements.borrow().conflicting().contains(peer)
    }

    pub(super) fn client(&self, target: NodeId) -> PeerClient {
        let client = NodeClient::new(self.endpoint.channel(target))
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE);
        let bulk = NodeClient::new(self.endpoint.bulk_channel(target));
        PeerClient {
            target,
            client,
            bulk,
            log_watch: self.log_watch.clone(),
            unreachable_peers: self.unreachable_peers.clone(),
            acknowledgements: Arc::clone(&self.acknowledgements),
            latency: self.latency.clone(),
            leadership: self.leadership.clone(),
        }
    }
}

/// Why the last append to a peer has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerFailure {
    Silent,
    /// Its log conflicts, or it is too old to read them. openraft keeps sending them.
    RefusesEntries,
}

/// Peers that did not take the last append, over any client. Only changes are logged.
#[derive(Debug, Clone, Default)]
struct UnreachablePeers(Arc<Mutex<BTreeMap<NodeId, PeerFailure>>>);

impl UnreachablePeers {
    fn get(&self, peer: &NodeId) -> Option<PeerFailure> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(peer).copied()
    }

    /// Records the result of an append; returns whether the peer has become reachable or unreachable.
    fn record(&self, peer: NodeId, failure: Option<PeerFailure>) -> bool {
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match failure {
            Some(failure) => peers.insert(peer, failure).is_none(),
            None => peers.remove(&peer).is_some(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> PeerClient {
        self.client(target)
    }
}

/// Connection to one peer.
#[derive(Debug)]
pub(super) struct PeerClient {
    target: NodeId,
    client: NodeClient<NodeChannel>,
    /// For snapshots and large appends, which must not delay heartbeats.
    bulk: NodeClient<NodeChannel>,
    log_watch: LogWatch,
    unreachable_peers: UnreachablePeers,
    acknowledgements: SharedAcknowledgements,
    latency: GroupLatency,
    leadership: watch::Receiver<Leadership>,
}

type RaftRpcError = RPCError<TypeConfig>;

impl PeerClient {
    /// Sends one message and reads the reply, which may be the peer's own error. Returns it with the
    /// peer's clock.
    async fn request<T: DeserializeOwned>(
        &self,
        answer: impl Future<Output = Result<Response<RaftMessage>, Status>>,
        limit: Duration,
    ) -> Result<(T, ClockReading), RaftRpcError> {
        let answer = timeout(limit, answer).await.map_err(|elapsed| unreachable(&elapsed))?;
        let RaftMessage { body, clock_ms, .. } =
            answer.map_err(|status| unreachable(&status))?.into_inner();
        let reading = ClockReading::new(UnixMillis::from_millis(clock_ms));
        let answer: Answer<T> = decode(&body, "answer")
            .map_err(|status| RPCError::Network(NetworkError::new(&status)))?;
        let answer = answer.map_err(|error| unreachable(&error))?;
        Ok((answer, reading))
    }

    /// Sends a keep-alive. Only its acknowledgement matters: openraft's own append meets any error too.
    pub(super) async fn keep_alive(self, rpc: &AppendEntriesRequest<TypeConfig>) {
        self.append(rpc).await.ok();
    }

    async fn append(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RaftRpcError> {
        // It would accept a heartbeat, and then count for a majority that can commit nothing.
        let failure = self.unreachable_peers.get(&self.target);
        if rpc.entries.is_empty() && failure == Some(PeerFailure::RefusesEntries) {
            return Err(Unreachable::from_string("it refuses this node's entries").into());
        }
        if let Some(committed) = &rpc.leader_commit {
            // The followers alone may commit an entry. A leader whose own disk lacks it cannot apply it, so it
            // sends nothing more, and is replaced if its disk hangs.
            timeout(RPC_TIMEOUT, self.log_watch.flushed.wait_for(committed.index))
                .await
                .map_err(|elapsed| RPCError::Network(NetworkError::new(&elapsed)))?
                .map_err(|error| unreachable(&error))?;
        }
        let previous = self.log_watch.previous(rpc.prev_log_id).await;
        let mut message = previous.describe_in(message(rpc, feature_level(rpc)));
        message.has_stepped_down = self.leadership.borrow().stepped_down;
        let stored = self.log_watch.state.borrow().stored_indices().get(&self.target).copied();
        message.stored_index = stored.unwrap_or_default().0;
        let (bytes, sent) = (message.body.len(), Instant::now());
        let mut client = if bytes < BULK_BYTES { self.client.clone() } else { self.bulk.clone() };
        self.acknowledgements.send_if_modified(|known| {
            known.on_send(rpc.vote, self.target, sent);
            false
        });
        let agreed = self.leadership.borrow().agreed_time.and_then(|time| time.at(sent));
        message.clock_ms = agreed.map_or(0, UnixMillis::as_millis);
        let mut failure = PeerFailure::Silent;
        let appended = async {
            let answer = client.append_entries(message).await;
            let is_refused =
                answer.as_ref().is_err_and(|status| self.note_refusal(rpc.vote, status));
            if is_refused && !rpc.entries.is_empty() {
                failure = PeerFailure::RefusesEntries;
            }
            answer
        };
        let answer = self.request(appended, RPC_TIMEOUT + transfer_time(bytes)).await;
        if !is_keep_alive(rpc) {
            self.log_reachability(&answer, failure);
        }
        let (answer, clock): (AppendOutcome, _) = answer?;
        // A conflict is an acknowledgement too: the peer follows this leader and lacks entries.
        if !matches!(answer, AppendOutcome::HigherVote(_)) {
            self.acknowledgements
                .send_modify(|known| known.on_acknowledged(rpc.vote, self.target, sent, clock));
        }
        answer
            .into_result(rpc)
            .ok_or_else(|| NetworkError::from_string("an impossible conflict").into())
    }

    /// Returns true if the peer refuses what this leader has sent, and will do so again. Records a conflict.
    fn note_refusal(&self, vote: Vote, status: &Status) -> bool {
        if status.code() == Code::DataLoss {
            self.acknowledgements.send_modify(|known| known.on_conflict(vote, self.target));
        }
        matches!(status.code(), Code::DataLoss | Code::FailedPrecondition)
    }

    fn log_reachability<T>(&self, answer: &Result<T, RaftRpcError>, failure: PeerFailure) {
        let peer = self.target.short();
        let changed =
            self.unreachable_peers.record(self.target, answer.is_err().then_some(failure));
        match answer {
            Ok(_) if changed => info!(peer, "Raft peer is reachable again"),
            Err(error) if changed => info!(peer, error = chain(error), "Raft peer is unreachable"),
            Ok(_) | Err(_) => {}
        }
    }
}

fn unreachable(error: &(impl std::error::Error + 'static)) -> RaftRpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

/// The feature level that a reader of the append needs.
fn feature_level(append: &AppendEntriesRequest<TypeConfig>) -> FeatureLevel {
    let levels = append.entries.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(stamped) => Some(stamped.command.feature_level()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    levels.max().unwrap_or(FeatureLevel::FIRST)
}

fn message(body: &impl Serialize, feature_level: FeatureLevel) -> RaftMessage {
    RaftMessage {
        body: encode(body),
        feature_level: feature_level.into(),
        ..RaftMessage::default()
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotBody;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RaftRpcError> {
        let start = Instant::now();
        self.append(&rpc).await.inspect(|_| self.latency.record(start))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RaftRpcError> {
        let mut client = self.client.clone();
        let message = message(
            &VoteMessage { vote: rpc.vote, last_log_id: rpc.last_log_id },
            FeatureLevel::FIRST,
        );
        let answer = self.request(client.request_vote(message), RPC_TIMEOUT).await;
        answer.map(|(answer, _)| answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut cancel = Box::pin(cancel);
        let index = LogIndex(snapshot.meta.last_log_id.map_or(0, |id| id.index));
        let nodes = (vote.leader_id().node_id, self.target);
        let follows = |peer: &NodeId| self.unreachable_peers.get(peer).is_none();
        tokio::select! {
            biased;
            closed = &mut cancel => return Err(StreamingError::Closed(closed)),
            () = snapshot_gate::wait(&self.log_watch.state, nodes, index, follows) => {}
        }
        let SnapshotBody { feature_level, state: body } = snapshot.snapshot;
        let header = encode(&SnapshotHeader { vote, meta: snapshot.meta, feature_level });
        let limit = option.hard_ttl() + transfer_time(body.len());
        let first = SnapshotChunk { header, body: Vec::new() };
        let rest = (0..body.len()).step_by(CHUNK_BYTES).map(move |start| {
            let end = body.len().min(start + CHUNK_BYTES);
            SnapshotChunk { header: Vec::new(), body: body[start..end].to_vec() }
        });
        let pieces = futures::stream::iter(std::iter::once(first).chain(rest));
        let mut client = self.bulk.clone();
        let lost = |error: &(dyn std::error::Error + 'static)| {
            StreamingError::Unreachable(Unreachable::new(&std::io::Error::other(error.to_string())))
        };
        tokio::select! {
                   biased;
                   closed = cancel => Err(StreamingError::Closed(closed)),
                   answer = timeout(limit, client.install_snapshot(pieces)) => {
                       let answer = answer.map_err(|elapsed| lost(&elapsed))?;
                       if let Err(status) = &answer && self.note_refusal(vote, status) {
        self.log_reachability::<()>(&Err(unreachable(status)), PeerFailure::RefusesEntries);
                       }
                       let body = answer.map_err(|status| lost(&status))?.into_inner().body;
                       let answer: SnapshotAnswer =
                           decode(&body, "answer").map_err(|status| lost(&status))?;
                       let answer = answer.map_err(|fatal| lost(&fatal))?;
                       self.log_reachability(&Ok(()), PeerFailure::Silent);
                       Ok(answer)
                   }
               }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_DELAY)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each client assumed that its peer had answered before, and logged it again.
    #[test]
    fn an_unreachable_peer_is_logged_once_over_all_clients() {
        let (one, other) = (UnreachablePeers::default(), NodeId::from_bytes([1; 32]));
        let same = one.clone();
        assert!(!one.record(other, None));
        assert!(one.record(other, Some(PeerFailure::Silent)));
        assert!(!same.record(other, Some(PeerFailure::Silent)));
        assert!(same.record(other, None));
        assert!(!one.record(other, None));
    }
}
