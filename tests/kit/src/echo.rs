//! Node service for tests.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use muster_messages::hello::ProveReply;
use muster_messages::node::{
    BeatReply, BeatRequest, CheckHealthReply, CheckHealthRequest, CheckProofRequest,
    CheckQuorumReply, CheckQuorumRequest, ClusterView, ConfirmMembershipReply,
    ConfirmMembershipRequest, DescribeReleaseReply, DescribeReleaseRequest, DisruptReply,
    DisruptRequest, FetchAuditReply, FetchAuditRequest, FetchConfigReply, FetchConfigRequest,
    FetchReleaseChunkReply, FetchReleaseChunkRequest, ForwardReply, ForwardRequest, HistoryMark,
    JoinKubernetesReply, JoinKubernetesRequest, LeaseAddressReply, LeaseAddressRequest, PodChanges,
    PreVoteReply, ProbeMachineReply, ProbeMachineRequest, ProposeReply, ProposeRequest,
    RaftMessage, ReadIndexReply, ReadIndexRequest, RecordEventReply, RecordEventRequest,
    ReportBootReply, ReportBootRequest, ReportReply, ReportRequest, RequestSlotReply,
    RequestSlotRequest, SignedProgress, SnapshotChunk, TestifyReply, TestifyRequest,
    WatchPodsRequest, WatchRequest,
};
use muster_services::node::node_server::Node;
use muster_transport::endpoint::RpcCaller;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

/// Echoes appends, counts snapshots, streams views indefinitely. Claims to have the one chunk of any release,
/// and sends wrong bytes.
#[derive(Debug, Default)]
pub struct EchoService {
    /// Number of wrong chunks that it has sent.
    pub wrong_chunks: Arc<AtomicU32>,
}

type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Node for EchoService {
    type WatchStream = Streamed<ClusterView>;
    type WatchPodsStream = Streamed<PodChanges>;
    type ForwardStream = Streamed<ForwardReply>;

    async fn append_entries(
        &self,
        r: Request<RaftMessage>,
    ) -> Result<Response<RaftMessage>, Status> {
        RpcCaller::of(&r)?.require_control_plane()?;
        Ok(Response::new(r.into_inner()))
    }

    /// Never replies.
    async fn request_vote(&self, _: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        std::future::pending().await
    }

    async fn compare_history(
        &self,
        _: Request<HistoryMark>,
    ) -> Result<Response<HistoryMark>, Status> {
        Ok(Response::new(HistoryMark::default()))
    }

    async fn request_pre_vote(
        &self,
        _: Request<RaftMessage>,
    ) -> Result<Response<PreVoteReply>, Status> {
        Ok(Response::new(PreVoteReply::default()))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<RaftMessage>, Status> {
        let mut pieces = request.into_inner();
        let mut total = 0u64;
        while let Some(piece) = pieces.next().await {
            total += piece?.body.len() as u64;
        }
        Ok(Response::new(RaftMessage {
            body: total.to_be_bytes().to_vec(),
            ..RaftMessage::default()
        }))
    }

    async fn propose(&self, _: Request<ProposeRequest>) -> Result<Response<ProposeReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn read_index(
        &self,
        _: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn check_quorum(
        &self,
        _: Request<CheckQuorumRequest>,
    ) -> Result<Response<CheckQuorumReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn confirm_membership(
        &self,
        _: Request<ConfirmMembershipRequest>,
    ) -> Result<Response<ConfirmMembershipReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn check_health(
        &self,
        _: Request<CheckHealthRequest>,
    ) -> Result<Response<CheckHealthReply>, Status> {
        Ok(Response::new(CheckHealthReply::default()))
    }

    async fn disrupt(&self, _: Request<DisruptRequest>) -> Result<Response<DisruptReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn recall_order(
        &self,
        _: Request<DisruptRequest>,
    ) -> Result<Response<DisruptReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn report(&self, _: Request<ReportRequest>) -> Result<Response<ReportReply>, Status> {
        Ok(Response::new(ReportReply::default()))
    }

    /// Sends one view, then one more every 20 ms.
    async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let ticks = tokio::time::interval(Duration::from_millis(20));
        let ticks = tokio_stream::wrappers::IntervalStream::new(ticks);
        let mut index = 0;
        let views = ticks.map(move |_| {
            index += 1;
            Ok(ClusterView { index, ..ClusterView::default() })
        });
        Ok(Response::new(Box::pin(views)))
    }

    async fn forward(
        &self,
        _: Request<ForwardRequest>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn fetch_config(
        &self,
        _: Request<FetchConfigRequest>,
    ) -> Result<Response<FetchConfigReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn lease_address(
        &self,
        _: Request<LeaseAddressRequest>,
    ) -> Result<Response<LeaseAddressReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn probe_machine(
        &self,
        _: Request<ProbeMachineRequest>,
    ) -> Result<Response<ProbeMachineReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn fetch_audit(
        &self,
        _: Request<FetchAuditRequest>,
    ) -> Result<Response<FetchAuditReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn join_kubernetes(
        &self,
        _: Request<JoinKubernetesRequest>,
    ) -> Result<Response<JoinKubernetesReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn watch_pods(
        &self,
        _: Request<WatchPodsRequest>,
    ) -> Result<Response<Self::WatchPodsStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn report_boot(
        &self,
        _: Request<ReportBootRequest>,
    ) -> Result<Response<ReportBootReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn beat(&self, _: Request<BeatRequest>) -> Result<Response<BeatReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn testify(&self, _: Request<TestifyRequest>) -> Result<Response<TestifyReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn witness(
        &self,
        _: Request<SignedProgress>,
    ) -> Result<Response<SignedProgress>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn record_event(
        &self,
        _: Request<RecordEventRequest>,
    ) -> Result<Response<RecordEventReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn request_slot(
        &self,
        _: Request<RequestSlotRequest>,
    ) -> Result<Response<RequestSlotReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn check_proof(
        &self,
        _: Request<CheckProofRequest>,
    ) -> Result<Response<ProveReply>, Status> {
        Err(Status::permission_denied(""))
    }

    async fn describe_release(
        &self,
        _: Request<DescribeReleaseRequest>,
    ) -> Result<Response<DescribeReleaseReply>, Status> {
        Ok(Response::new(DescribeReleaseReply { head: Vec::new(), held: vec![1] }))
    }

    async fn fetch_release_chunk(
        &self,
        _: Request<FetchReleaseChunkRequest>,
    ) -> Result<Response<FetchReleaseChunkReply>, Status> {
        self.wrong_chunks.fetch_add(1, Ordering::Relaxed);
        Ok(Response::new(FetchReleaseChunkReply { number: 0, body: b"wrong".to_vec() }))
    }
}
