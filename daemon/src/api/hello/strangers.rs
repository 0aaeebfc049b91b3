//! This member's side of a greeting with a node that is no member of its cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use muster_formation::{CandidateCommitment, FormationCandidate};
use muster_messages::hello::{self, ClusterStanding, GreetReply, GreetRequest};
use muster_pki::identity::node_id;
use muster_pki::token::{TokenId, TokenVerifier};
use muster_transport::endpoint::Endpoint;
use muster_transport::hello::ProveError;
use muster_types::error::chain;
use muster_types::{NodeId, PublicKey};
use tracing::{debug, warn};

use super::{HelloService, HelloStage};
use crate::machine::convert;
use crate::process::clock;
use muster_state::TokenStatus;

impl HelloService {
    /// Addresses of the members that this node knows.
    pub fn member_addresses(&self) -> BTreeSet<SocketAddr> {
        let trust = self.trust.borrow();
        trust.directory.values().flat_map(|peer| &peer.addresses).copied().collect()
    }

    /// Greets the node at an address, which must hold the founding token. Returns true if it is a
    /// member of this cluster.
    pub async fn greet_stranger(&self, endpoint: &Endpoint, address: SocketAddr) -> bool {
        let Some((token, verifier)) = self.founding_token() else { return false };
        let session = match endpoint.dial_hello(address).await {
            Ok(session) => session,
            Err(error) => {
                debug!(%address, error = chain(&error), "cannot dial a neighbour");
                return false;
            }
        };
        if self.trust.borrow().directory.contains_key(&session.node_id()) {
            return true;
        }
        if let Err(error) = session.prove_with(&token, &verifier).await {
            // It has proved that it knows the token, which this cluster still accepts.
            let is_other = matches!(error, ProveError::Refused { .. })
                && self.is_surely_stranger(session.node_id()).await;
            if is_other && self.status.meet_cluster(None, address) {
                warn!(%address, "another cluster was founded with this token, and has revoked it");
            }
            debug!(%address, error = chain(&error), "a neighbour does not accept the founding token");
            return false;
        }
        let peers = convert::control_plane_hints(&self.trust.borrow());
        let request =
            GreetRequest { candidate: Some(self.member_candidate()), peers, former_members: None };
        if let Ok(reply) = session.client().greet(request).await {
            let GreetReply { candidate, peers } = reply.into_inner();
            self.weigh(candidate.as_ref(), address, &peers);
            self.check_cluster(session.peer(), address, candidate);
        }
        false
    }

    /// Reports a node that has proved this cluster's token and belongs to another cluster.
    pub(super) fn check_cluster(
        &self,
        key: PublicKey,
        address: SocketAddr,
        candidate: Option<hello::Candidate>,
    ) {
        let own = self.status().get(|node| node.cluster);
        let standing = candidate.as_ref().map(hello::Candidate::standing);
        let Ok(FormationCandidate { name, state: CandidateCommitment::Member(cluster), .. }) =
            FormationCandidate::from_wire(key, candidate)
        else {
            return;
        };
        // A node that was off does not know yet that its cluster has given way.
        let is_late = standing == Some(ClusterStanding::Unclaimed)
            && self.status().group().is_some_and(|group| {
                group.state().notice_for(&node_id(&key)).is_some_and(|it| it.cluster == cluster)
            });
        if is_late || standing == Some(ClusterStanding::GaveWay) {
            self.status.forget_cluster(cluster);
        } else if own.is_some_and(|own| own != cluster)
            && self.status.meet_cluster(Some((cluster, name.clone())), address)
        {
            warn!(%cluster, node = %name, %address, "another cluster was founded with this token");
        }
    }

    /// Returns true if a recent state accepts the founding token and has never had this node.
    async fn is_surely_stranger(&self, node: NodeId) -> bool {
        let HelloStage::ControlPlane(group, _) = self.stage() else { return false };
        let Ok(state) = group.recent_state().await else { return false };
        state.member(&node).is_none() && !state.is_removed(&node) && self.founding_token().is_some()
    }

    /// The founding token, while this cluster accepts it.
    pub(super) fn founding_token(&self) -> Option<(TokenId, TokenVerifier)> {
        let HelloStage::ControlPlane(_, state) = self.stage() else { return None };
        let now = clock::cluster_now(&state);
        let is_usable = |token: &muster_state::TokenRecord| {
            token.founding && token.status(now) == TokenStatus::Valid
        };
        let (id, token) = state.tokens().find(|(_, token)| is_usable(token))?;
        Some((id.clone(), token.verifier.clone()))
    }
}
