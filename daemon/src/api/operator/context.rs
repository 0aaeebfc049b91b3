//! Shared context of the operator calls: the group, the other nodes, this node.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use muster_types::wire::NOT_BEGUN_METADATA;
use muster_types::{NodeId, OperatorKey};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::disruption::participant::Participant;
use crate::health::running_releases::RunningReleases;
use crate::metrics::api_calls::ApiCallMetrics;
use crate::operation_error::OperationError;
use crate::operations::{Caller, Operations};
use crate::process::clock::cluster_now;
use crate::raft::RaftGroup;
use crate::status::LocalNode;
use muster_state::{AuditActor, CommandRefusal, OPERATOR_CHANGES, OperatorOrigin};

/// Shared context of the operator calls.
#[derive(Debug)]
pub(crate) struct OperatorContext {
    pub(super) operations: Arc<Operations>,
    pub(super) group: RaftGroup,
    pub(super) node: Arc<LocalNode>,
    pub(super) participant: Arc<Participant>,
    /// The calls that this API has answered.
    pub(super) api_calls: ApiCallMetrics,
    pub(super) running_releases: RunningReleases,
    /// One permit, for the backup that an operator has asked for.
    pub(super) backups: Arc<Semaphore>,
}

/// An operator as the caller of operations, and the node that its call names.
#[derive(Debug)]
pub(super) struct CallContext {
    pub(super) caller: Caller,
    pub(super) key: OperatorKey,
    /// A name or a node id; `None` for this node.
    pub(super) node: Option<String>,
}

impl Deref for CallContext {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl OperatorContext {
    pub(crate) fn new(operations: Arc<Operations>, api_calls: ApiCallMetrics) -> Self {
        Self {
            group: operations.group.clone(),
            node: Arc::clone(&operations.node),
            participant: Arc::clone(&operations.participant),
            operations,
            api_calls,
            running_releases: RunningReleases::default(),
            backups: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the author of an operator's commands, with its address if every member can read it.
    pub(super) fn actor(&self, origin: OperatorOrigin) -> AuditActor {
        if self.group.state().feature_level() < OPERATOR_CHANGES {
            return AuditActor::Operator(origin.key);
        }
        AuditActor::RemoteOperator(origin)
    }

    /// Finds the member that a call names; this node if it names none.
    pub(super) fn target(&self, caller: &CallContext) -> Result<NodeId, Status> {
        match caller.node.as_deref() {
            None => Ok(self.group.me()),
            Some(name) => Ok(self.group.state().find(name).map_err(refusal_status)?.id),
        }
    }

    /// Shortens the lifetime of a certificate to what is left of the caller's access. It cannot be revoked.
    pub(super) fn within_access(&self, caller: &CallContext, lifetime: Duration) -> Duration {
        let state = self.group.state();
        let end = state.operator(&caller.key).and_then(muster_state::Operator::expires_at);
        end.map_or(lifetime, |end| lifetime.min(end.saturating_duration_since(cluster_now(&state))))
    }
}

/// Marks the error of a call that must not run twice: it has certainly not begun.
pub(super) fn not_begun(mut status: Status) -> Status {
    status.metadata_mut().insert(NOT_BEGUN_METADATA, MetadataValue::from_static("true"));
    status
}

/// Converts a refused command to a gRPC error.
pub(super) fn refusal_status(refusal: CommandRefusal) -> Status {
    OperationError::from(refusal).into()
}
