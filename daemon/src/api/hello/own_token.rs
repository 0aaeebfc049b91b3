//! A worker's own token. The worker has its verifier, but only the control plane knows whether it is still valid:
//! the worker's view may be of any age.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_messages::hello::ProveReply;
use muster_messages::node::CheckProofRequest;
use muster_services::node::node_client::NodeClient;
use muster_state::TokenStatus;
use muster_types::NodeId;
use rand::seq::SliceRandom as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::debug;

use super::{HelloService, recent_state};
use crate::process::clock;
use crate::raft::RaftGroup;

/// Time limit for an answer. The control plane waits 1.2 s for a leader, and a new machine 1.5 s for a greeting.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_300);

/// Time without an answer after which one more node is asked.
const HEDGE_DELAY: Duration = Duration::from_millis(150);

/// Time for which a result is reused, however many peers ask.
const MAX_AGE: Duration = Duration::from_secs(1);

/// Time and result of a worker's last answered question about its token.
#[derive(Debug, Default)]
pub struct TokenValidityCache(Mutex<Option<(Instant, bool)>>);

impl HelloService {
    /// Returns true if the control plane confirms this worker's token. Fails if no node can decide.
    pub(super) async fn is_own_token_valid(&self) -> Result<bool, Status> {
        let answer = async {
            let mut cached = self.token_validity.0.lock().await;
            if cached.is_none_or(|(at, _)| at.elapsed() >= MAX_AGE) {
                *cached =
                    Some((Instant::now(), self.first_validity(&self.validity_request()).await?));
            }
            cached.map(|(_, is_valid)| is_valid)
        };
        // The limit includes the lock, so strangers cannot delay the reply that prevents a second cluster.
        timeout(ANSWER_TIMEOUT, answer).await.ok().flatten().ok_or_else(|| Status::unavailable(""))
    }

    pub(super) fn validity_request(&self) -> CheckProofRequest {
        CheckProofRequest {
            token_id: self.token.id().to_string(),
            validity_only: true,
            ..CheckProofRequest::default()
        }
    }

    pub(super) async fn first_validity(&self, request: &CheckProofRequest) -> Option<bool> {
        let mut nodes: Vec<NodeId> =
            self.trust.borrow().control_plane().map(|(id, _)| *id).collect();
        nodes.shuffle(&mut rand::rng());
        let mut answers = FuturesUnordered::new();
        for (rank, node) in (0..).zip(nodes) {
            answers.push(self.ask_validity(node, request.clone(), HEDGE_DELAY * rank));
        }
        loop {
            if let Some(is_valid) = answers.next().await? {
                return Some(is_valid);
            }
        }
    }

    async fn ask_validity(
        &self,
        node: NodeId,
        request: CheckProofRequest,
        delay: Duration,
    ) -> Option<bool> {
        sleep(delay).await;
        match NodeClient::new(self.node.endpoint.channel(node)).check_proof(request).await {
            Ok(reply) => Some(!reply.into_inner().refused),
            Err(status) => {
                debug!(%node, %status, "cannot have the token confirmed");
                None
            }
        }
    }
}

/// Tells a worker whether a token is valid. Fails unless a leader has recently confirmed this node's state.
pub async fn token_validity(group: &RaftGroup, token_id: &str) -> Result<ProveReply, Status> {
    let state = recent_state(group).await?;
    let token = token_id.parse().ok().and_then(|id| state.token(&id));
    let status = token.map(|token| token.status(clock::cluster_now(&state)));
    Ok(ProveReply { refused: status != Some(TokenStatus::Valid), ..ProveReply::default() })
}
