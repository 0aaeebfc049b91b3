//! The answers by which two clusters of one file become one: this cluster's standing, the claim by a first contact, and the
//! referrals for machines whose cluster has given way.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Context as _;
use muster_messages::hello::{
    self as wire, Candidate, ClusterStanding, GreetRequest, Hint, NodeRole,
};
use muster_messages::node::CheckProofRequest;
use muster_state::Command;
use muster_state::command::{AbsorbCluster, FormerMembers};
use muster_state::feature_level::MERGING;
use muster_state::merging::{Standing, must_give_way};
use muster_transport::endpoint::RpcCaller;
use muster_transport::hello::{AuthenticatedPeer, ProveError};
use muster_types::address::{is_one_machine, parse_addresses};
use muster_types::limits::{MAX_ADDRESSES, MAX_HINTS};
use muster_types::{ClusterId, NodeId};
use tokio::time::Instant;
use tonic::Status;

use super::{HelloService, HelloStage, recent_state};
use crate::membership::claim::claim;
use crate::membership::handover::{Envoy, Handover, MAX_FORMER_MEMBERS};
use crate::membership::referral::{Referral, notice_from_wire};
use crate::raft::RaftGroup;
use crate::raft::grpc_status::unavailable;
use crate::status::Successor;

/// Beginning of the birth fields that come from the command line, and not from the file.
const OPTION_PREFIX: &str = "--";

/// Claims the cluster for a context that is about to pin it.
pub async fn claim_for_first_contact(group: &RaftGroup) -> Result<(), Status> {
    Ok(claim(group, "the first contact of musterctl").await?)
}

impl HelloService {
    /// The standing of this node's cluster, as far as this node knows it. An older control plane tells its workers none.
    pub(super) fn standing(&self) -> ClusterStanding {
        match self.stage() {
            HelloStage::ControlPlane(_, state) => state.standing().into(),
            HelloStage::Other | HelloStage::Forming | HelloStage::Removed => self
                .status()
                .cluster_view()
                .map_or(ClusterStanding::Unknown, |view| view.standing()),
        }
    }

    /// Returns true if a context may pin this cluster: it never gives way. An unclaimed one is claimed, unless the caller
    /// only looks.
    pub(super) async fn may_be_pinned(&self, only_looks: bool) -> Result<bool, Status> {
        match self.standing() {
            ClusterStanding::Claimed | ClusterStanding::Unspecified => return Ok(true),
            ClusterStanding::Unclaimed if !only_looks => {}
            ClusterStanding::Unclaimed | ClusterStanding::GaveWay | ClusterStanding::Unknown => {
                return Ok(false);
            }
        }
        if let Some(group) = self.status().group() {
            return claim_for_first_contact(&group).await.map(|()| true);
        }
        let request = CheckProofRequest { claims_cluster: true, ..self.validity_request() };
        let answer = self.first_validity(&request).await;
        answer.ok_or_else(|| Status::unavailable("no control-plane node can claim the cluster now"))
    }

    /// Returns the cluster of a control-plane node, if that is another one of this node's file.
    fn rival(&self, candidate: &Candidate) -> Option<(ClusterId, Standing)> {
        let cluster = ClusterId::try_from(candidate.cluster_id.as_slice()).ok()?;
        let standing = match ClusterStanding::try_from(candidate.standing).ok()? {
            ClusterStanding::Claimed | ClusterStanding::Unspecified => Standing::Claimed,
            ClusterStanding::Unclaimed => Standing::Unclaimed,
            ClusterStanding::GaveWay => Standing::GaveWay,
            ClusterStanding::Unknown => return None,
        };
        let is_rival = candidate.role() == NodeRole::ControlPlane
            && self.status().get(|node| node.cluster != Some(cluster))
            && of_file(&self.birth_fields) == of_file(&candidate.birth_fields);
        is_rival.then_some((cluster, standing))
    }

    /// Publishes the cluster of a node that has proved the token, if this one is to give way to it.
    pub(super) fn weigh(&self, candidate: Option<&Candidate>, address: SocketAddr, peers: &[Hint]) {
        let HelloStage::ControlPlane(_, state) = self.stage() else { return };
        let rival = candidate.and_then(|candidate| self.rival(candidate));
        let Some((birth, rival)) = state.birth().zip(rival) else { return };
        if must_give_way((birth.cluster_id, state.standing()), rival) {
            let mut addresses = vec![address];
            addresses.extend(hinted_addresses(peers).filter(|hinted| *hinted != address));
            addresses.truncate(MAX_ADDRESSES);
            let met_at = Instant::now();
            self.status.set_successor(Successor { cluster: rival.0, addresses, met_at });
        }
    }

    /// Records the members of a cluster that has given way. A cluster of an older level cannot, and accepts them all the same.
    pub(super) async fn absorb(
        &self,
        peer: &AuthenticatedPeer,
        message: &wire::FormerMembers,
    ) -> Result<(), Status> {
        let not_now = || Status::unavailable("this node cannot record them now");
        let HelloStage::ControlPlane(group, _) = self.stage() else { return Err(not_now()) };
        // The members get that token's verifier, so no lesser token may name them.
        if self.founding_token().is_none_or(|(token, _)| token != peer.token) {
            return Err(Status::permission_denied("this needs the founding token"));
        }
        let members = former_members(message)
            .ok_or_else(|| Status::invalid_argument("invalid message: the former members"))?;
        let state = recent_state(&group).await?;
        if !state.has_first_feature_level() || state.standing() == Standing::GaveWay {
            return Err(not_now());
        }
        // Checked first, so that a holder of the token cannot fill the Raft log.
        if state.feature_level() < MERGING || state.unrecorded(&members).is_empty() {
            return Ok(());
        }
        let command = Command::AbsorbCluster(Box::new(AbsorbCluster { members, by: group.me() }));
        let outcome =
            Box::pin(group.propose(command)).await.map_err(|error| unavailable(&error))?;
        outcome.into_result().map(drop).map_err(|refusal| Status::unavailable(refusal.message))
    }

    /// Returns the referral for a node whose cluster has given way. Its key is enough, as it is for a renewal.
    pub(super) async fn referral_for(&self, caller: &RpcCaller) -> Option<wire::Referral> {
        let HelloStage::ControlPlane(group, state) = self.stage() else { return None };
        let notice = state.notice_for(&caller.node_id)?;
        let addresses = if let Some(gave_way) = state.gave_way() {
            gave_way.addresses.clone()
        } else {
            // A node without a leader may not know that the token is revoked.
            recent_state(&group).await.ok()?;
            let control_plane = state.members().filter(|member| member.is_control_plane());
            control_plane.flat_map(|member| &member.addresses).take(MAX_HINTS).copied().collect()
        };
        let (token, verifier) = self.founding_token()?;
        Some(Referral { cluster: notice.cluster, token, verifier, addresses }.to_wire(notice))
    }
}

impl Envoy for HelloService {
    async fn hand_over_to(
        &self,
        address: SocketAddr,
        parts: &[wire::FormerMembers],
    ) -> anyhow::Result<Handover> {
        let (token, verifier) = self.founding_token().context("no founding token")?;
        let session = self.node.endpoint.dial_hello(address).await?;
        match session.prove_with(&token, &verifier).await {
            Err(ProveError::Redirected { to, .. }) => return Ok(Handover::Elsewhere(to)),
            proved => proved?,
        }
        let greeting = |former_members| GreetRequest {
            candidate: Some(self.member_candidate()),
            peers: Vec::new(),
            former_members,
        };
        let reply = session.client().greet(greeting(None)).await?.into_inner();
        let rival = reply.candidate.and_then(|candidate| self.rival(&candidate));
        if rival.is_none_or(|(_, standing)| standing == Standing::GaveWay) {
            return Ok(Handover::Elsewhere(hinted_addresses(&reply.peers).collect()));
        }
        for part in parts {
            session.client().greet(greeting(Some(part.clone()))).await?;
        }
        Ok(Handover::Done)
    }
}

fn hinted_addresses(peers: &[Hint]) -> impl Iterator<Item = SocketAddr> {
    let addresses = peers.iter().take(MAX_HINTS).flat_map(|hint| parse_addresses(&hint.addresses));
    addresses.filter(|address| is_one_machine(address.ip()) && address.port() != 0)
}

/// Leaves out the snapshot that a cluster was founded from.
fn of_file<'a>(
    fields: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> BTreeMap<&'a String, &'a String> {
    fields.into_iter().filter(|(path, _)| !path.starts_with(OPTION_PREFIX)).collect()
}

fn former_members(message: &wire::FormerMembers) -> Option<FormerMembers> {
    if message.nodes.len() > MAX_FORMER_MEMBERS {
        return None;
    }
    let nodes = message.nodes.iter().map(|node| NodeId::try_from(node.as_slice()).ok());
    let nodes = nodes.collect::<Option<_>>()?;
    let notice = notice_from_wire(message.notice.as_ref()?)?;
    notice.is_well_formed().then_some(FormerMembers { notice, nodes })
}
