//! Peers that prove a token to a worker that does not know it: the worker has no verifiers. It passes the
//! proof to a control-plane node, which answers with the addresses to prove the token to. The worker can
//! neither check the proof nor change the answer.

use std::time::Duration;

use muster_messages::hello::ProveReply;
use muster_messages::node::CheckProofRequest;
use muster_pki::proof::{HandshakeRole, ProofTranscript};
use muster_pki::token::TokenId;
use muster_services::node::node_client::NodeClient;
use muster_state::ClusterState;
use muster_transport::endpoint::ClusterTrust;
use muster_types::limits::MAX_HINTS;
use muster_types::{NodeId, PublicKey, Role};
use tokio::time::timeout;
use tonic::Code;
use tracing::debug;

use super::{HelloService, HelloStage};

/// Time limit for one control-plane node to answer. An unauthenticated session lives five seconds.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of control-plane nodes to ask about one proof.
const MAX_ASKED: usize = 4;

impl HelloService {
    /// Asks the control plane about a proof. `None` if it refuses it, does not answer, or this node is
    /// no worker.
    pub(super) async fn ask_control_plane(
        &self,
        transcript: &ProofTranscript,
        proof: &[u8],
    ) -> Option<ProveReply> {
        let is_worker = self.node.role == Role::Worker;
        if !is_worker || !matches!(self.stage(), HelloStage::Other) {
            return None;
        }
        let mut nodes: Vec<NodeId> =
            self.trust.borrow().control_plane().map(|(id, _)| *id).collect();
        // Each dialer begins with another node.
        let first = usize::from(transcript.dialer.as_bytes()[0]) % nodes.len().max(1);
        nodes.rotate_left(first);
        for node in nodes.into_iter().take(MAX_ASKED) {
            let request = CheckProofRequest {
                token_id: transcript.token.to_string(),
                proof: proof.to_vec(),
                exporter: transcript.exporter.to_vec(),
                dialer: transcript.dialer.to_vec(),
                ..CheckProofRequest::default()
            };
            let mut client = NodeClient::new(self.node.endpoint.channel(node));
            match timeout(ANSWER_TIMEOUT, client.check_proof(request)).await {
                Ok(Ok(reply)) => return Some(reply.into_inner()),
                Ok(Err(status)) if status.code() == Code::NotFound => return None,
                Ok(Err(status)) => debug!(%node, %status, "cannot have a proof checked"),
                Err(_) => debug!(%node, "no answer about a proof in time"),
            }
        }
        None
    }
}

/// Answers a worker that has received a proof: sends the dialer to the control plane if it holds a token
/// of this cluster. Whether the token is still valid is decided there.
pub fn redirect_for(
    state: &ClusterState,
    trust: &ClusterTrust,
    worker: PublicKey,
    request: &CheckProofRequest,
) -> Option<ProveReply> {
    let transcript = ProofTranscript {
        exporter: request.exporter.as_slice().try_into().ok()?,
        dialer: PublicKey::try_from(request.dialer.as_slice()).ok()?,
        listener: worker,
        token: request.token_id.parse::<TokenId>().ok()?,
    };
    let verifier = &state.token(&transcript.token)?.verifier;
    if !verifier.check(HandshakeRole::Dialer, &transcript, &request.proof) {
        return None;
    }
    let addresses = trust.control_plane().flat_map(|(_, peer)| &peer.addresses);
    let redirect: Vec<_> = addresses.take(MAX_HINTS).map(ToString::to_string).collect();
    let proof = verifier.prove_redirect(&transcript, &redirect).to_vec();
    (!redirect.is_empty()).then(|| ProveReply { proof, redirect, ..ProveReply::default() })
}
