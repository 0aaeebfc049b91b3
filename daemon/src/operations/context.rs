//! What all operations share: the group, this node, and the author of a request.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use muster_gossip::{LivenessState, LivenessView};
use muster_messages::OperatorMethod;
use muster_services::BoxStream;
use muster_state::command::RequestId;
use muster_state::{AuditActor, ClusterState, Command, CommandOutcome, MAX_KEPT_REPLY};
use muster_types::NodeId;
use prost::Message;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;

use crate::audit::deferred::DeferredAudit;
use crate::backup::take::BackupTaker;
use crate::disruption::participant::Participant;
use crate::etcd::comparison::EtcdDataComparison;
use crate::operation_error::OperationError;
use crate::pki::etcd_clients::EtcdClients;
use crate::raft::RaftGroup;
use crate::status::LocalNode;

/// The author of an operation: an operator, or a controller.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) actor: AuditActor,
    /// Time at which the caller gives up; `None` if it has set no limit.
    pub(crate) deadline: Option<Instant>,
    /// Shared by all attempts of a change; `None` if the caller has sent no id.
    pub(crate) request: Option<RequestId>,
}

impl Caller {
    pub(crate) fn controller(actor: AuditActor, limit: Duration) -> Self {
        Self { actor, deadline: Some(Instant::now() + limit), request: None }
    }

    /// Returns the time for which the caller still waits.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Shortens the time limit of a step, so that the caller still learns which node is silent.
    /// It is not for a check that goes on without the answer.
    pub(crate) fn shorten(&self, limit: Duration) -> Duration {
        // A call to many members may start after a quarter of the time.
        let millis =
            self.time_left().and_then(|left| u64::try_from(left.as_millis() * 7 / 10).ok());
        millis.map_or(limit, Duration::from_millis).min(limit)
    }
}

/// Answers the calls about this node, as another node's API does for that one. Request and replies are encoded.
pub(crate) trait LocalCalls: std::fmt::Debug + Send + Sync {
    fn answer_locally(
        self: Arc<Self>,
        method: OperatorMethod,
        request: Vec<u8>,
    ) -> BoxFuture<'static, Result<BoxStream<Vec<u8>>, Status>>;
}

/// The operations of one control-plane node. Each subject adds its methods in its own file.
#[derive(Debug)]
pub(crate) struct Operations {
    pub(crate) group: RaftGroup,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) participant: Arc<Participant>,
    pub(crate) deferred_audit: DeferredAudit,
    pub(super) local_calls: Arc<dyn LocalCalls>,
    pub(super) etcd_clients: Mutex<EtcdClients>,
    pub(super) etcd_comparison: Arc<EtcdDataComparison>,
    liveness: watch::Receiver<LivenessView>,
}

impl Operations {
    pub(crate) fn new(
        group: RaftGroup,
        participant: Arc<Participant>,
        local_calls: Arc<dyn LocalCalls>,
        etcd_comparison: Arc<EtcdDataComparison>,
        liveness: watch::Receiver<LivenessView>,
    ) -> Self {
        Self {
            group,
            node: Arc::clone(&participant.node),
            deferred_audit: DeferredAudit::in_state_dir(&participant.node.paths.state_dir),
            participant,
            local_calls,
            etcd_clients: Mutex::default(),
            etcd_comparison,
            liveness,
        }
    }

    pub(crate) fn backup_taker(&self) -> BackupTaker {
        let uploads = self.participant.releases.store().clone();
        BackupTaker { group: self.group.clone(), node: Arc::clone(&self.node), uploads }
    }

    /// Returns the liveness of the members, as gossip has it now.
    pub(crate) fn liveness(&self) -> LivenessView {
        self.liveness.borrow().clone()
    }

    pub(crate) fn is_down(&self, node: &NodeId) -> bool {
        self.liveness().get(node).is_some_and(|seen| seen.state == LivenessState::Down)
    }

    /// Returns the name of a member, or the short id of another node.
    pub(crate) fn name(&self, node: &NodeId) -> String {
        self.group.state().name_or_id(node)
    }

    /// Returns a state that is at least as new as the request.
    pub(crate) async fn current(&self) -> Result<Arc<ClusterState>, OperationError> {
        Ok(self.group.catch_up().await?)
    }

    /// Like [`Self::current`], as the first step of a change. Its error says that the change has not begun.
    pub(crate) async fn before_change(&self) -> Result<Arc<ClusterState>, OperationError> {
        self.current().await.map_err(OperationError::not_begun)
    }

    /// Proposes a command to the group. A refusal becomes an error.
    pub(crate) async fn propose(&self, command: Command) -> Result<CommandOutcome, OperationError> {
        let outcome = self.group.propose(command).await?;
        outcome.into_result().map_err(OperationError::audited)
    }

    /// Proposes a command under the caller's request id. `reply` has the fields that are known before it is applied.
    pub(crate) async fn commit(
        &self,
        caller: &Caller,
        command: Command,
        reply: &impl Message,
    ) -> Result<CommandOutcome, OperationError> {
        let Some(id) = caller.request else { return self.propose(command).await };
        let kept_reply = (reply.encoded_len() <= MAX_KEPT_REPLY).then(|| reply.encode_to_vec());
        let outcome = self.propose(self.group.identify(id, command, kept_reply)).await?;
        if self.group.state().request_result(id).is_none() {
            self.current().await?;
        }
        Ok(outcome)
    }
}
