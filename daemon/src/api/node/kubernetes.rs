//! The call by which a worker gets its certificates for Kubernetes.

use muster_messages::node::{JoinKubernetesReply, JoinKubernetesRequest};
use muster_pki::leaf::public_key_of_request;
use muster_types::NodeId;
use tonic::Status;

use crate::config::agreed;
use crate::pki::kubernetes_keys::KubernetesCertificateIssuer;
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::raft::grpc_status::unavailable;

pub(super) async fn join(
    group: &RaftGroup,
    node: NodeId,
    request: &JoinKubernetesRequest,
) -> Result<JoinKubernetesReply, Status> {
    let key = public_key_of_request(&request.certificate_request)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    // An older state may have a node that was removed, or its former addresses.
    let state = group.catch_up().await.map_err(|error| unavailable(&error))?;
    let joined = agreed::of_state(&state).and_then(|config| {
        KubernetesCertificateIssuer::new(&state, &node, &config.cert_sans(), clock::now())?
            .join(&key)
    });
    joined.map_err(Status::failed_precondition)
}
