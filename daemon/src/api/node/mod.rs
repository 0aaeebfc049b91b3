//! The node API: calls between members. The endpoint checks that the caller is a member and that
//! its role may make the call, before it reads a byte of the request. Calls of the control plane
//! are checked here once more.

mod config;
#[cfg(test)]
mod fuzz;
mod kubernetes;
mod releases;
mod view_history;
mod view_stream;

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use futures::{Stream, StreamExt as _, stream};
use muster_messages::hello::ProveReply;
use muster_messages::node::{
    BeatReply, BeatRequest, CheckHealthReply, CheckHealthRequest, CheckProofRequest,
    CheckQuorumReply, CheckQuorumRequest, ClusterView, ConfirmMembershipReply,
    ConfirmMembershipRequest, DescribeReleaseReply, DescribeReleaseRequest, DisruptReply,
    DisruptRequest, FetchAuditReply, FetchAuditRequest, FetchConfigReply, FetchConfigRequest,
    FetchReleaseChunkReply, FetchReleaseChunkRequest, ForwardReply, ForwardRequest, HistoryMark,
    JoinKubernetesReply, JoinKubernetesRequest, LeaseAddressReply, LeaseAddressRequest, NotLeader,
    PodChanges, PreVoteReply, ProbeMachineReply, ProbeMachineRequest, ProposeReply, ProposeRequest,
    RaftMessage, ReadIndexReply, ReadIndexRequest, RecordEventReply, RecordEventRequest,
    ReportBootReply, ReportBootRequest, ReportReply, ReportRequest, RequestSlotReply,
    RequestSlotRequest, SignedProgress, SnapshotChunk, TestifyReply, TestifyRequest,
    WatchPodsRequest, WatchRequest, check_quorum_reply, propose_reply, read_index_reply,
};
use muster_release::Digest;
use muster_services::node::node_server::Node;
use muster_transport::endpoint::RpcCaller;
use muster_transport::limits::{ConcurrencyLimiter, RateLimiter};
use muster_types::limits::MAX_EVENT;
use muster_types::{ConfigVersion, FeatureLevel, LogIndex, NodeId, OperatorKey, Role};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, Streaming};

use view_stream::{ViewCache, Watcher, while_in_group};

use super::hello::{claim_for_first_contact, redirect_for, token_validity};
use crate::api::local::NodeCalls;
use crate::disruption::participant::Participant;
use crate::fencing;
use crate::history::witness;
use crate::kubernetes::{failover, policy_pods};
use crate::process::clock;
use crate::raft::codec::{decode, encode};
use crate::raft::grpc_status::unavailable;
use crate::raft::{AppliedCommand, LocalRaftError, RaftGroup, encode_evidence};
use crate::rollout::slot_request;
use crate::startup::prepare::promotion;
use crate::status::LocalNode;
use muster_state::command::{MemberReport, RecordEvent};
use muster_state::{Command, EtcdReport, ObservedEvent};
use muster_storage::MAX_SNAPSHOT;

/// Maximum burst of reports of one member, and the interval after which one more is allowed. A
/// member reports when its addresses change, and repeats a rejected report every few seconds. A
/// compromised worker must not fill the Raft log with reports.
const REPORT_BURST: u32 = 10;
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of streams of one member. It needs one for views, and one for pods. Streams of its earlier
/// processes end when their sessions are found dead.
const MAX_STREAMS: usize = 8;

/// Time limit for a call to wait for this node's Raft to start.
const RAFT_START_TIMEOUT: Duration = Duration::from_millis(500);

/// Time limit for the next piece of a snapshot: a stalled sender must not block other senders.
const PIECE_TIMEOUT: Duration = Duration::from_secs(5);

/// Calls that are limited like reports. Each has its own: an updater that asks often must not keep its node from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum LimitedCall {
    Report,
    FetchConfig,
    FetchAudit,
    ConfirmMembership,
    RequestSlot,
    JoinKubernetes,
    WatchPods,
    RecordEvent,
    Witness,
    ReportBoot,
}

/// A stream of replies.
type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The service. A worker has no Raft group and answers only `Forward`.
#[derive(Debug, Clone)]
pub struct NodeService {
    node: Arc<LocalNode>,
    participant: Arc<Participant>,
    node_calls: Arc<NodeCalls>,
    /// Allows one incoming snapshot at a time: each may have [`MAX_SNAPSHOT`] bytes.
    snapshot_permit: Arc<Semaphore>,
    rate_limiter: Arc<Mutex<RateLimiter<(NodeId, LimitedCall)>>>,
    stream_limiter: ConcurrencyLimiter<NodeId>,
    view_cache: Arc<ViewCache>,
}

impl NodeService {
    /// Creates the service.
    pub fn new(node_calls: Arc<NodeCalls>) -> Self {
        Self {
            node: Arc::clone(&node_calls.node),
            participant: Arc::clone(&node_calls.participant),
            node_calls,
            snapshot_permit: Arc::new(Semaphore::new(1)),
            rate_limiter: Arc::new(Mutex::new(RateLimiter::new(
                REPORT_BURST,
                REPORT_INTERVAL,
                10 * muster_state::limits::MAX_MEMBERS,
            ))),
            stream_limiter: ConcurrencyLimiter::per_key(MAX_STREAMS),
            view_cache: Arc::default(),
        }
    }

    /// Returns the group. A founder may be called some milliseconds before its Raft has started.
    /// Waits for that, so that the first vote request need not be repeated.
    async fn group(&self) -> Result<RaftGroup, Status> {
        let none = || Status::unavailable("this node does not run Raft; call a control-plane node");
        if self.node.role == Role::Worker {
            return Err(none());
        }
        let mut status = self.node.status.clone();
        let started = timeout(RAFT_START_TIMEOUT, status.wait_for_group()).await;
        started.ok().flatten().ok_or_else(none)
    }

    /// Rejects an operator whose role may not make the call. A worker has no list of operators: there
    /// the control-plane node that forwards has checked it.
    fn check_role(&self, operator: &OperatorKey, method: &str) -> Result<(), Status> {
        match (self.node.status.group(), self.node.role) {
            (Some(group), _) => super::operator::check_forwarded(&group, operator, method),
            (None, Role::Worker) => Ok(()),
            (None, Role::ControlPlane) => {
                Err(Status::unavailable("this node's Raft has not started; retry later"))
            }
        }
    }

    /// Returns the role of the calling member.
    fn role_of<T>(&self, request: &Request<T>) -> Result<Role, Status> {
        let node = RpcCaller::of(request)?.node_id;
        Ok(self.node.trust.borrow().directory.get(&node).map_or(Role::Worker, |peer| peer.role))
    }

    /// Rejects a call of a member that sends too many.
    fn limit_rate(&self, node: NodeId, call: LimitedCall) -> Result<(), Status> {
        let mut limiter = self.rate_limiter.lock().unwrap_or_else(PoisonError::into_inner);
        if limiter.try_acquire((node, call), Instant::now().into_std()) {
            return Ok(());
        }
        Err(Status::resource_exhausted("too many requests from this member; retry later"))
    }

    /// Returns the group if the caller is a control-plane node.
    async fn raft<T>(&self, request: &Request<T>) -> Result<RaftGroup, Status> {
        RpcCaller::of(request)?.require_control_plane()?;
        let group = self.group().await?;
        group.check_accepts_messages().map_err(|error| unavailable(&error))?;
        Ok(group)
    }
}

#[tonic::async_trait]
impl Node for NodeService {
    async fn append_entries(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let group = self.raft(&request).await?;
        let body = group.receive_append(&request.into_inner()).await?;
        Ok(reply(body))
    }

    async fn request_vote(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        let group = self.raft(&request).await?;
        let body = group.receive_vote_request(&request.into_inner().body).await?;
        Ok(reply(body))
    }

    async fn request_pre_vote(
        &self,
        request: Request<RaftMessage>,
    ) -> Result<Response<PreVoteReply>, Status> {
        let group = self.raft(&request).await?;
        let sender = RpcCaller::of(&request)?.node_id;
        let granted = group.receive_pre_vote_request(&sender, request.get_ref()).await?;
        Ok(Response::new(PreVoteReply { granted }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<RaftMessage>, Status> {
        let group = self.raft(&request).await?;
        let mut pieces = request.into_inner();
        let first = next(&mut pieces)
            .await?
            .ok_or_else(|| Status::invalid_argument("empty snapshot stream"))?;
        let header = group.receive_snapshot_header(&first.header)?;
        if let Some(body) = group.reject_snapshot(&header)? {
            return Ok(reply(body));
        }
        let _permit = self
            .snapshot_permit
            .try_acquire()
            .map_err(|_| Status::unavailable("another snapshot is being received"))?;
        let mut body = BytesMut::from(first.body.as_slice());
        while let Some(piece) = next(&mut pieces).await? {
            if body.len() + piece.body.len() > MAX_SNAPSHOT {
                return Err(Status::resource_exhausted("snapshot too large"));
            }
            body.extend_from_slice(&piece.body);
        }
        Ok(reply(group.receive_snapshot(header, body.freeze()).await?))
    }

    async fn compare_history(
        &self,
        request: Request<HistoryMark>,
    ) -> Result<Response<HistoryMark>, Status> {
        let (group, peer) = (self.raft(&request).await?, RpcCaller::of(&request)?.node_id);
        group.receive_history_mark(&peer, request.get_ref()).await.map(Response::new)
    }

    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeReply>, Status> {
        let group = self.raft(&request).await?;
        let command: Command = decode(&request.into_inner().command, "command")?;
        let (outcome, index) = match group.propose_as_leader(command).await {
            Ok(AppliedCommand { outcome, index }) => {
                (propose_reply::Outcome::Applied(encode(&outcome)), index)
            }
            Err(error) => (propose_reply::Outcome::NotLeader(not_leader(error)?), 0),
        };
        Ok(Response::new(ProposeReply { outcome: Some(outcome), index }))
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexReply>, Status> {
        let outcome = match self.raft(&request).await?.read_index_as_leader().await {
            Ok(index) => read_index_reply::Outcome::Index(index),
            Err(error) => read_index_reply::Outcome::NotLeader(not_leader(error)?),
        };
        Ok(Response::new(ReadIndexReply { outcome: Some(outcome) }))
    }

    async fn check_quorum(
        &self,
        request: Request<CheckQuorumRequest>,
    ) -> Result<Response<CheckQuorumReply>, Status> {
        let outcome = match self.raft(&request).await?.collect_evidence(|_| false).await {
            Ok(evidence) => check_quorum_reply::Outcome::Evidence(encode_evidence(&evidence)),
            Err(error) => check_quorum_reply::Outcome::NotLeader(not_leader(error)?),
        };
        Ok(Response::new(CheckQuorumReply { outcome: Some(outcome) }))
    }

    async fn lease_address(
        &self,
        request: Request<LeaseAddressRequest>,
    ) -> Result<Response<LeaseAddressReply>, Status> {
        let caller = RpcCaller::of(&request)?;
        caller.require_control_plane()?;
        // Unlike Raft's messages, it does not wait for the disk.
        let granted =
            self.group().await?.receive_lease_request(caller.node_id, request.get_ref())?;
        Ok(Response::new(LeaseAddressReply { granted }))
    }

    async fn probe_machine(
        &self,
        request: Request<ProbeMachineRequest>,
    ) -> Result<Response<ProbeMachineReply>, Status> {
        RpcCaller::of(&request)?.require_control_plane()?;
        let node = parse_node(&request.get_ref().node)?;
        let is_silent = failover::probe::is_silent(&self.node, &node).await;
        Ok(Response::new(ProbeMachineReply { is_silent }))
    }

    async fn report_boot(
        &self,
        request: Request<ReportBootRequest>,
    ) -> Result<Response<ReportBootReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::ReportBoot)?;
        let group = self.group().await?;
        Box::pin(fencing::records::answer(&group, node, request.into_inner()))
            .await
            .map(Response::new)
    }

    async fn beat(&self, request: Request<BeatRequest>) -> Result<Response<BeatReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        Ok(Response::new(fencing::witness::answer_beat(&self.node, node, request.get_ref())))
    }

    async fn testify(
        &self,
        request: Request<TestifyRequest>,
    ) -> Result<Response<TestifyReply>, Status> {
        RpcCaller::of(&request)?.require_control_plane()?;
        let TestifyRequest { node, record } = request.get_ref();
        let testimony =
            fencing::witness::testify(&self.node, &parse_node(node)?, LogIndex(*record));
        Ok(Response::new(fencing::witness::testimony_message(testimony)))
    }

    async fn report(
        &self,
        request: Request<ReportRequest>,
    ) -> Result<Response<ReportReply>, Status> {
        let RpcCaller { node_id: node, remote, .. } = *RpcCaller::of(&request)?;
        self.limit_rate(node, LimitedCall::Report)?;
        let group = self.group().await?;
        let ReportRequest {
            addresses,
            version,
            etcd,
            instance,
            received,
            releases,
            config_version,
        } = request.into_inner();
        if instance != 0 {
            let (instances, now) = (&self.node.instances, Instant::now().into_std());
            let other = instances.other_address(&node, instance, remote);
            let number = instances.record(node, instance, received, remote, now);
            let other_address = other.map_or_default(|address| address.to_string());
            return Ok(Response::new(ReportReply { number, other_address }));
        }
        let etcd: Option<EtcdReport> =
            if etcd.is_empty() { None } else { Some(decode(&etcd, "etcd report")?) };
        let addresses = muster_types::address::parse_addresses(&addresses);
        let config_version = group.state().config_version_of(&node, ConfigVersion(config_version));
        // A control-plane node proposes its own reports.
        let (feature_level, checkpoint) = (None, None);
        let releases = releases.iter().filter_map(|release| Digest::from_slice(release)).collect();
        let report = MemberReport {
            node,
            addresses,
            version: version.into(),
            feature_level,
            config_version,
            etcd,
            checkpoint,
            releases,
        };
        // A lagging state may not know this member yet, or hold its old entry. Such a state must
        // not decide that a report changes nothing.
        let is_news = group.state().would_change(&report)
            || group.catch_up().await.map_err(|e| unavailable(&e))?.would_change(&report);
        if is_news {
            let outcome =
                group.propose(Command::Report(report)).await.map_err(|e| unavailable(&e))?;
            outcome
                .into_result()
                .map_err(|refusal| Status::failed_precondition(refusal.message))?;
        }
        Ok(Response::new(ReportReply::default()))
    }

    type WatchStream = ReplyStream<ClusterView>;

    async fn watch(
        &self,
        request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        let permit = self
            .stream_limiter
            .try_acquire(node)
            .ok_or_else(|| Status::resource_exhausted("too many watch streams of this member"))?;
        let group = self.group().await?;
        let watcher = Watcher::new(group.watch_state(), Arc::clone(&self.view_cache)).of(node);
        let views = stream::unfold((watcher, permit), async |(mut watcher, permit)| {
            let view = watcher.next().await?;
            Some((Ok(view), (watcher, permit)))
        });
        Ok(Response::new(Box::pin(while_in_group(group, views))))
    }

    type ForwardStream = ReplyStream<ForwardReply>;

    async fn forward(
        &self,
        request: Request<ForwardRequest>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        RpcCaller::of(&request)?.require_control_plane()?;
        let ForwardRequest { method, request, operator } = request.into_inner();
        let operator = OperatorKey::try_from(operator.as_slice())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.check_role(&operator, &method).map_err(|error| {
            // Some codes stand for a node that does not answer, and a recovery would remove it.
            let is_inventory = method == muster_messages::OperatorMethod::PlanRecovery.as_str();
            if is_inventory { Status::failed_precondition(error.message()) } else { error }
        })?;
        let answers = self.node_calls.call(&method, &request).await?;
        let replies = answers.map(|answer| answer.map(|response| ForwardReply { response }));
        Ok(Response::new(Box::pin(replies)))
    }

    async fn fetch_config(
        &self,
        request: Request<FetchConfigRequest>,
    ) -> Result<Response<FetchConfigReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::FetchConfig)?;
        config::fetch(&self.group().await?, node).await.map(Response::new)
    }

    async fn fetch_audit(
        &self,
        request: Request<FetchAuditRequest>,
    ) -> Result<Response<FetchAuditReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::FetchAudit)?;
        let state = self.group().await?.state();
        let member =
            state.member(&node).ok_or_else(|| Status::failed_precondition("unknown member"))?;
        let export = state.export_audit_about(member, LogIndex(request.get_ref().after));
        Ok(Response::new(FetchAuditReply { export: encode(&export) }))
    }

    async fn confirm_membership(
        &self,
        request: Request<ConfirmMembershipRequest>,
    ) -> Result<Response<ConfirmMembershipReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::ConfirmMembership)?;
        let state = self.group().await?.catch_up().await.map_err(|error| unavailable(&error))?;
        state.member(&node).ok_or_else(|| Status::failed_precondition("unknown member"))?;
        Ok(Response::new(ConfirmMembershipReply {}))
    }

    async fn check_health(
        &self,
        request: Request<CheckHealthRequest>,
    ) -> Result<Response<CheckHealthReply>, Status> {
        RpcCaller::of(&request)?.require_control_plane()?;
        let node_file = async || {
            let summary = promotion::summarize_file(Arc::clone(&self.node)).await;
            summary.map_or_default(|summary| summary.encode())
        };
        if request.get_ref().only_node_file {
            let node_file = node_file().await;
            return Ok(Response::new(CheckHealthReply { node_file, ..Default::default() }));
        }
        let mut health = self.participant.stable_health(request.get_ref()).await;
        if let Some(index) = request.get_ref().promotion_after {
            let checked = promotion::check(Arc::clone(&self.node), LogIndex(index));
            health.refusal = Box::pin(checked).await.err().unwrap_or_default();
            health.feature_level = muster_state::feature_level::SUPPORTED.into();
            health.node_file = node_file().await;
        }
        Ok(Response::new(health))
    }

    async fn disrupt(
        &self,
        request: Request<DisruptRequest>,
    ) -> Result<Response<DisruptReply>, Status> {
        RpcCaller::of(&request)?.require_control_plane()?;
        let request = request.into_inner();
        if let Some(group) = self.node.status.group() {
            // A leader that was replaced may not know that the slot is free.
            let state = group.catch_up().await.map_err(|error| unavailable(&error))?;
            if !state.holds_slot(&group.me(), LogIndex(request.rollout)) {
                return Err(Status::failed_precondition(
                    "this node does not hold the disruption slot",
                ));
            }
        }
        Ok(Response::new(self.participant.disrupt(&request).await))
    }

    async fn recall_order(
        &self,
        request: Request<DisruptRequest>,
    ) -> Result<Response<DisruptReply>, Status> {
        RpcCaller::of(&request)?.require_control_plane()?;
        Ok(Response::new(self.participant.recall(request.get_ref()).await))
    }

    async fn request_slot(
        &self,
        request: Request<RequestSlotRequest>,
    ) -> Result<Response<RequestSlotReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::RequestSlot)?;
        let group = self.group().await?;
        let answer = slot_request::answer(&group, &self.participant, node, request.into_inner());
        Box::pin(answer).await.map(Response::new)
    }

    async fn join_kubernetes(
        &self,
        request: Request<JoinKubernetesRequest>,
    ) -> Result<Response<JoinKubernetesReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::JoinKubernetes)?;
        kubernetes::join(&self.group().await?, node, request.get_ref()).await.map(Response::new)
    }

    type WatchPodsStream = ReplyStream<PodChanges>;

    async fn watch_pods(
        &self,
        request: Request<WatchPodsRequest>,
    ) -> Result<Response<Self::WatchPodsStream>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::WatchPods)?;
        let permit = self
            .stream_limiter
            .try_acquire(node)
            .ok_or_else(|| Status::resource_exhausted("too many watch streams of this member"))?;
        let pods = self.node.status.get(|own| own.kubernetes.pod_feed.subscribe());
        let pods = pods.ok_or_else(|| {
            Status::unavailable("the control plane cannot read them from the API")
        })?;
        Ok(Response::new(Box::pin(policy_pods::messages(pods).map(move |message| {
            let _held = &permit;
            Ok(message)
        }))))
    }

    async fn record_event(
        &self,
        request: Request<RecordEventRequest>,
    ) -> Result<Response<RecordEventReply>, Status> {
        let node = RpcCaller::of(&request)?.node_id;
        self.limit_rate(node, LimitedCall::RecordEvent)?;
        let record = parse_event(node, request.get_ref())?;
        self.group()
            .await?
            .propose(Command::RecordEvent(record))
            .await
            .map_err(|error| unavailable(&error))?;
        Ok(Response::new(RecordEventReply {}))
    }

    async fn witness(
        &self,
        request: Request<SignedProgress>,
    ) -> Result<Response<SignedProgress>, Status> {
        self.limit_rate(RpcCaller::of(&request)?.node_id, LimitedCall::Witness)?;
        let group = self.group().await?;
        witness::answer(&self.node, &group, request.get_ref()).await.map(Response::new)
    }

    async fn check_proof(
        &self,
        request: Request<CheckProofRequest>,
    ) -> Result<Response<ProveReply>, Status> {
        let worker = RpcCaller::of(&request)?.public_key;
        let (group, request) = (self.group().await?, request.into_inner());
        if request.validity_only {
            if request.claims_cluster {
                claim_for_first_contact(&group).await?;
            }
            return token_validity(&group, &request.token_id).await.map(Response::new);
        }
        let trust = Arc::clone(&self.node.trust.borrow());
        let answer = redirect_for(&group.state(), &trust, worker, &request);
        answer.map(Response::new).ok_or_else(|| Status::not_found(""))
    }

    async fn describe_release(
        &self,
        request: Request<DescribeReleaseRequest>,
    ) -> Result<Response<DescribeReleaseReply>, Status> {
        let caller = self.role_of(&request)?;
        releases::describe(&self.participant.releases, caller, &request.into_inner())
            .map(Response::new)
    }

    async fn fetch_release_chunk(
        &self,
        request: Request<FetchReleaseChunkRequest>,
    ) -> Result<Response<FetchReleaseChunkReply>, Status> {
        let caller = self.role_of(&request)?;
        releases::fetch(&self.participant.releases, caller, request.into_inner())
            .await
            .map(Response::new)
    }
}

fn parse_node(id: &[u8]) -> Result<NodeId, Status> {
    NodeId::try_from(id).map_err(|_| Status::invalid_argument("no id of a node"))
}

/// Reads an observation of a member about itself.
fn parse_event(node: NodeId, request: &RecordEventRequest) -> Result<RecordEvent, Status> {
    let event: ObservedEvent = decode(&request.event, "event")?;
    if !event.is_self_reported() || request.event.len() > MAX_EVENT {
        return Err(Status::invalid_argument("the event is too long, or one of the leader"));
    }
    Ok(RecordEvent { node, event, nonce: request.nonce })
}

/// Wraps an answer of Raft, which every version can read.
fn reply(body: Vec<u8>) -> Response<RaftMessage> {
    let clock_ms = clock::now_millis().as_millis();
    let feature_level = FeatureLevel::FIRST.into();
    Response::new(RaftMessage { body, feature_level, clock_ms, ..RaftMessage::default() })
}

/// Reads the next piece of a snapshot.
async fn next(pieces: &mut Streaming<SnapshotChunk>) -> Result<Option<SnapshotChunk>, Status> {
    timeout(PIECE_TIMEOUT, pieces.message()).await.map_err(|_| {
        Status::deadline_exceeded("timed out waiting for the next piece of the snapshot")
    })?
}

/// Converts the error of a node that does not lead. The caller then tries another node.
fn not_leader(error: LocalRaftError) -> Result<NotLeader, Status> {
    match error {
        LocalRaftError::NotLeader => Ok(NotLeader {}),
        LocalRaftError::Rejected(why) => Err(Status::invalid_argument(why)),
        LocalRaftError::Stopped(why) => {
            Err(Status::unavailable(format!("Raft has stopped: {why}")))
        }
    }
}
