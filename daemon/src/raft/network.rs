//! openraft's network over the node API: one unary RPC per message, a stream for a snapshot.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_messages::node::{RaftMessage, SnapshotChunk};
use muster_services::node::node_client::NodeClient;
use muster_transport::endpoint::{Endpoint, NodeChannel};
use muster_types::error::chain;
use muster_types::wire::MAX_MESSAGE;
use muster_types::{FeatureLevel, NodeId, UnixMillis};
use openraft::error::{
    Fatal, NetworkError, RPCError, RaftError, RemoteError, ReplicationClosed, StreamingError,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, EntryPayload, LogId, RaftLogReader as _, Vote};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::{Code, Response, Status};
use tracing::info;

use super::acknowledgements::{ClockReading, SharedAcknowledgements};
use super::codec::{SnapshotHeader, decode, encode};
use super::latency::GroupLatency;
use super::quorum_watch::Leadership;
use super::rollback::EntryContent;
use super::timing::{BULK_BYTES, RPC_TIMEOUT, transfer_time};
use super::types::is_keep_alive;
use super::types::{LogReader, LogStore, RaftSnapshot, TypeConfig};
use muster_storage::{DurableIndexWatch, SnapshotBody};

/// Size of a snapshot chunk on the wire, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Delay before an unreachable peer is retried: one or two heartbeats, so that a healed partition
/// or a restarted node is noticed at once.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Creates [`PeerClient`]s: one per peer, and openraft requests another for every read.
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
    voted: watch::Receiver<Option<Vote<NodeId>>>,
}

impl LogWatch {
    /// Describes the entry with this id, which precedes an append.
    async fn previous(&self, id: Option<LogId<NodeId>>) -> EntryContent {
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
        leadership: watch::Receiver<Leadership>,
    ) -> Self {
        let log_watch = LogWatch { reader, flushed: log.flushed(), voted: log.voted() };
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
        !self.unreachable_peers.contains(peer)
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

/// Peers that did not answer the last append, over any client. Only changes are logged.
#[derive(Debug, Clone, Default)]
struct UnreachablePeers(Arc<Mutex<BTreeSet<NodeId>>>);

impl UnreachablePeers {
    fn contains(&self, peer: &NodeId) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(peer)
    }

    /// Records whether the peer answers; returns whether that changed.
    fn record(&self, peer: NodeId, answers: bool) -> bool {
        let mut unreachable_peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if answers { unreachable_peers.remove(&peer) } else { unreachable_peers.insert(peer) }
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

type RaftRpcError = RPCError<NodeId, EmptyNode, RaftError<NodeId>>;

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
        let answer: Result<T, RaftError<NodeId>> = decode(&body, "answer")
            .map_err(|status| RPCError::Network(NetworkError::new(&status)))?;
        let answer =
            answer.map_err(|error| RPCError::RemoteError(RemoteError::new(self.target, error)))?;
        Ok((answer, reading))
    }

    /// Sends a keep-alive. Only its acknowledgement matters: openraft's own append meets any error too.
    pub(super) async fn keep_alive(self, rpc: &AppendEntriesRequest<TypeConfig>) {
        self.append(rpc).await.ok();
    }

    async fn append(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse<NodeId>, RaftRpcError> {
        if let Some(why) = append_problem(rpc, self.log_watch.voted.borrow().as_ref()) {
            return Err(RPCError::Network(NetworkError::new(&std::io::Error::other(why))));
        }
        if let Some(committed) = &rpc.leader_commit {
            // No peer learns that an entry is committed before this node's own disk holds it. A
            // leader whose disk hangs sends no more entries and is replaced. The whole message
            // waits: with a lower commit index instead, a membership change could leave before the
            // change that it is based on is on this disk.
            timeout(RPC_TIMEOUT, self.log_watch.flushed.wait_for(committed.index))
                .await
                .map_err(|elapsed| RPCError::Network(NetworkError::new(&elapsed)))?
                .map_err(|error| unreachable(&error))?;
        }
        let previous = self.log_watch.previous(rpc.prev_log_id).await;
        let mut message = previous.describe_in(message(rpc, feature_level(rpc)));
        message.has_stepped_down = self.leadership.borrow().stepped_down;
        let (bytes, sent) = (message.body.len(), Instant::now());
        let mut client = if bytes < BULK_BYTES { self.client.clone() } else { self.bulk.clone() };
        self.acknowledgements.send_if_modified(|known| {
            known.on_send(rpc.vote, self.target, sent);
            false
        });
        let agreed = self.leadership.borrow().agreed_time.and_then(|time| time.at(sent));
        message.clock_ms = agreed.map_or(0, UnixMillis::as_millis);
        let appended = async {
            let answer = client.append_entries(message).await;
            if answer.as_ref().is_err_and(|status| status.code() == Code::DataLoss) {
                self.acknowledgements.send_modify(|known| known.on_conflict(rpc.vote, self.target));
            }
            answer
        };
        let answer = self.request(appended, RPC_TIMEOUT + transfer_time(bytes)).await;
        if !is_keep_alive(rpc) {
            self.log_reachability(&answer);
        }
        let (answer, clock) = answer?;
        // A conflict is an acknowledgement too: the peer follows this leader and lacks entries.
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            self.acknowledgements
                .send_modify(|known| known.on_acknowledged(rpc.vote, self.target, sent, clock));
        }
        Ok(answer)
    }

    fn log_reachability<T>(&self, answer: &Result<T, RaftRpcError>) {
        let peer = self.target.short();
        let changed = self.unreachable_peers.record(self.target, answer.is_ok());
        match answer {
            Ok(_) if changed => info!(peer, "Raft peer is reachable again"),
            Err(error) if changed => info!(peer, error = chain(error), "Raft peer is unreachable"),
            Ok(_) | Err(_) => {}
        }
    }
}

/// Returns the problem of an append that the leader of `voted` would not send.
///
/// In openraft 0.9, replication tasks of a deposed leader keep sending. They read the current log,
/// which a new leader may have rewritten or purged meanwhile, and send it with the old vote and the
/// old position. A follower that knows only that vote would append one leader's entries to
/// another's (openraft issue 1184). The vote of the new leader is on disk before anything is
/// rewritten, so entries read after that are caught here.
fn append_problem(
    append: &AppendEntriesRequest<TypeConfig>,
    voted: Option<&Vote<NodeId>>,
) -> Option<&'static str> {
    let next = append.prev_log_id.map_or(0, |prev| prev.index + 1);
    if voted != Some(&append.vote) {
        return Some("this node no longer leads in the term of this append");
    }
    let has_gap = append.entries.first().is_some_and(|entry| entry.log_id.index != next);
    has_gap.then_some("the entries of this append are no longer in the log")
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

impl RaftNetwork<TypeConfig> for PeerClient {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RaftRpcError> {
        let start = Instant::now();
        self.append(&rpc).await.inspect(|_| self.latency.record(start))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<NodeId>,
        _: RPCOption,
    ) -> Result<VoteResponse<NodeId>, RaftRpcError> {
        let mut client = self.client.clone();
        let message = message(&rpc, FeatureLevel::FIRST);
        let answer = self.request(client.request_vote(message), RPC_TIMEOUT).await;
        answer.map(|(answer, _)| answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<NodeId>,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<NodeId>, StreamingError<TypeConfig, Fatal<NodeId>>> {
        let SnapshotBody { feature_level, state: body } = *snapshot.snapshot;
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
                if answer.as_ref().is_err_and(|status| status.code() == Code::DataLoss) {
                    self.acknowledgements.send_modify(|known| known.on_conflict(vote, self.target));
                }
                let body = answer.map_err(|status| lost(&status))?.into_inner().body;
                let answer: Result<SnapshotResponse<NodeId>, Fatal<NodeId>> =
                    decode(&body, "answer").map_err(|status| lost(&status))?;
                answer.map_err(|fatal| {
                    StreamingError::RemoteError(RemoteError::new(self.target, fatal))
                })
            }
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_DELAY))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use muster_pki::identity::IdentityKey;
    use muster_storage::{SLED, StoreIdentity};
    use muster_transport::endpoint::EndpointOptions;
    use muster_types::ClusterId;
    use openraft::storage::RaftLogStorage as _;
    use openraft::{CommittedLeaderId, Entry};

    use super::super::types::RaftStorage;
    use super::*;

    #[test]
    fn an_append_from_a_log_that_another_leader_has_rewritten_or_purged_is_rejected() {
        let me = NodeId::from_bytes([1; 32]);
        let at = |term, index| LogId::new(CommittedLeaderId::new(term, me), index);
        let append = |prev, entries: &[LogId<NodeId>]| AppendEntriesRequest {
            vote: Vote::new_committed(5, me),
            prev_log_id: prev,
            entries: entries.iter().map(|id| Entry { log_id: *id, ..Entry::default() }).collect(),
            leader_commit: None,
        };
        let leads = Vote::new_committed(5, me);
        let next = append(Some(at(5, 9)), &[at(5, 10), at(5, 11)]);
        assert_eq!(append_problem(&next, Some(&leads)), None);
        assert_eq!(append_problem(&append(None, &[at(5, 0)]), Some(&leads)), None);
        assert_eq!(append_problem(&append(Some(at(5, 9)), &[]), Some(&leads)), None);
        for other in [Vote::new(5, me), Vote::new_committed(6, NodeId::from_bytes([2; 32]))] {
            assert!(append_problem(&next, Some(&other)).is_some(), "{other}");
        }
        assert!(append_problem(&next, None).is_some());
        assert!(append_problem(&append(Some(at(5, 9)), &[at(5, 11)]), Some(&leads)).is_some());
        assert!(append_problem(&append(None, &[at(5, 1)]), Some(&leads)).is_some());
    }

    /// A deposed leader sends nothing: the append fails before the peer is dialled.
    #[tokio::test(start_paused = true)]
    async fn a_stale_append_is_not_sent() {
        let identity = Arc::new(IdentityKey::generate());
        let (_trust, trust) = watch::channel(Arc::default());
        let bind = EndpointOptions { address: (Ipv4Addr::LOCALHOST, 0).into(), identity, trust };
        let (endpoint, _listener) = Endpoint::bind(bind).unwrap();
        let [me, peer] = [1, 2].map(|n| NodeId::from_bytes([n; 32]));
        let (voted, vote) = watch::channel(Some(Vote::new_committed(5, me)));
        let dir = tempfile::tempdir().unwrap();
        let identity = StoreIdentity { node: me, cluster: ClusterId::from_bytes([7; 32]) };
        let store = muster_storage::open(&dir.path().join("raft"), &identity, SLED).unwrap();
        let RaftStorage { mut log, .. } = store;
        let reader = log.get_log_reader().await;
        let log_watch = LogWatch { reader, flushed: DurableIndexWatch::unlimited(), voted: vote };
        let mut network = Network {
            endpoint,
            log_watch,
            unreachable_peers: UnreachablePeers::default(),
            acknowledgements: SharedAcknowledgements::default(),
            latency: GroupLatency::default(),
            leadership: watch::channel(Leadership::default()).1,
        };
        let mut peer_client = network.new_client(peer, &EmptyNode::default()).await;
        let append = || AppendEntriesRequest {
            vote: Vote::new_committed(5, me),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let soon = || RPCOption::new(Duration::from_millis(50));
        let sent = peer_client.append_entries(append(), soon()).await.unwrap_err();
        assert!(matches!(sent, RPCError::Unreachable(_)), "{sent}");
        voted.send_replace(Some(Vote::new(6, peer)));
        let stopped = peer_client.append_entries(append(), soon()).await.unwrap_err();
        assert!(stopped.to_string().contains("no longer leads"), "{stopped}");
    }

    /// While one node was hung, every read wrote a line to the leader's log: openraft creates a
    /// client for each read, and each client assumed that its peer had answered before.
    #[test]
    fn an_unreachable_peer_is_logged_once_over_all_clients() {
        let (one, other) = (UnreachablePeers::default(), NodeId::from_bytes([1; 32]));
        let same = one.clone();
        assert!(!one.record(other, true));
        assert!(one.record(other, false));
        assert!(!same.record(other, false));
        assert!(same.record(other, true));
        assert!(!one.record(other, true));
    }
}
