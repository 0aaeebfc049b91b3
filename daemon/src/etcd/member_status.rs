//! The status of one node's etcd, with errors as a call returns them.

use muster_state::ClusterState;
use muster_types::NodeId;
use muster_units::units::etcd::client::{EtcdCallError, MemberClient, MemberStatus};
use tonic::Status;

use crate::operation_error::{ErrorKind, OperationError};

/// Returns the status of a node's etcd. Fails if another node has taken its address, and answers in its place.
pub(crate) async fn own_status(
    state: &ClusterState,
    node: &NodeId,
    member: &MemberClient,
) -> Result<MemberStatus, OperationError> {
    let status = member.status().await?;
    let mut owners = state.etcd().nodes().filter(|(_, it)| it.phase.member_id() == Some(status.id));
    match owners.find(|(owner, _)| *owner != node) {
        None => Ok(status),
        Some((other, _)) => Err(OperationError::unavailable(format!(
            "the etcd of {} answers at {}, the last address of {}",
            state.name_or_id(other),
            member.endpoint().ip(),
            state.name_or_id(node)
        ))),
    }
}

impl From<EtcdCallError> for OperationError {
    fn from(error: EtcdCallError) -> Self {
        let kind = if error.is_transient() { ErrorKind::Unavailable } else { ErrorKind::Refused };
        Self::new(kind, error.to_string())
    }
}

/// Converts an error of etcd to a gRPC error.
pub(crate) fn call_status(error: &EtcdCallError) -> Status {
    OperationError::from(error.clone()).into()
}
