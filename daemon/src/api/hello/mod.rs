//! The service behind `muster-hello/1`. Before this node belongs to a cluster, formation answers;
//! afterwards, the registry does. Tokens are checked against the group's state, and the group
//! admits nodes.

mod admission;
mod late_founder;
mod merging;
pub mod neighbours;
mod own_token;
mod redirect;
mod rejections;
mod strangers;
mod twins;

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_messages::hello::refusal::Reason;
use muster_messages::hello::{
    AnchorReply, AnchorRequest, BirthMessage, Candidate, ClockSample, GreetReply, GreetRequest,
    JoinReply, JoinRequest, NodeRole, ProveReply, Redirect, Refusal, RenewReply, TwinQuery,
    TwinReport, candidate, join_reply, renew_reply,
};
use muster_pki::proof::ProofTranscript;
use muster_pki::token::{Token, TokenId, TokenVerifier};
use muster_transport::endpoint::{ClusterTrust, RpcCaller};
use muster_transport::hello::{
    AuthenticatedPeer, HelloHandler, PeerRejection, RejectReason, signed_time,
};
use muster_types::address::address_strings;
use muster_types::error::chain;
use muster_types::{ClusterId, OperatorKey, Role, Timeline};
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tracing::{debug, warn};

pub use admission::JoinLimiter;
use admission::admission_reply;
use late_founder::is_late_founder;
pub use merging::claim_for_first_contact;
pub use own_token::{TokenValidityCache, token_validity};
pub use redirect::redirect_for;
pub use rejections::{audit, rejection_queue};

use crate::audit::stop_notice;
use crate::machine::convert;
use crate::membership::key_erasure;
use crate::process::{clock, clock_control};
use crate::raft::RaftGroup;
use crate::status::LocalNode;
use crate::status::{self, StatusReader, StatusWriter};
use muster_state::{ClusterState, PowerAction, TokenStatus};

use crate::process::version::VERSION;

/// The hello service of one node.
#[derive(Debug)]
pub struct HelloService {
    /// Status provider of this node.
    pub node: Arc<LocalNode>,
    /// Publishes the meetings with other clusters.
    pub status: StatusWriter,
    /// The token of this node's own configuration.
    pub token: Token,
    /// Id of the token that this member has joined with, if its configuration no longer has it.
    pub deleted_token: Option<TokenId>,
    /// The admins of this node's own configuration.
    pub admins: Vec<OperatorKey>,
    /// Answers until this node is a member, and late messages about the birth afterwards.
    pub formation: Option<muster_formation::Formation>,
    /// Current credentials and directory.
    pub trust: watch::Receiver<Arc<ClusterTrust>>,
    /// This node's birth fields, sent so that a peer can see differences.
    pub birth_fields: BTreeMap<String, String>,
    /// Queue of rejected peers for the audit log.
    pub rejections: mpsc::Sender<PeerRejection>,
    /// Limits how often a member changes its entry by joining again, or by stopping.
    pub joins: JoinLimiter,
    /// On a worker: the control plane's last answer about `token`.
    pub token_validity: TokenValidityCache,
}

/// Stage of this node, as far as it decides how hello calls are answered.
enum HelloStage {
    /// Not yet a member.
    Forming,
    /// A control-plane member with a founded state.
    ControlPlane(Box<RaftGroup>, Arc<ClusterState>),
    /// A member that knows no tokens: a worker, or a founder before the founding is committed.
    Other,
    /// Removed from its cluster.
    Removed,
}

impl HelloService {
    fn stage(&self) -> HelloStage {
        let (removed, group, cluster) = self.status().get(|node| {
            (node.stage == status::NodeLifecycleStage::Removed, node.group.clone(), node.cluster)
        });
        if removed {
            return HelloStage::Removed;
        }
        if let Some(group) = group {
            let state = group.state();
            let founded = state.birth().is_some() && state.authorities().is_some();
            return if founded {
                HelloStage::ControlPlane(Box::new(group), state)
            } else {
                HelloStage::Other
            };
        }
        if cluster.is_none() { HelloStage::Forming } else { HelloStage::Other }
    }

    fn status(&self) -> &StatusReader {
        &self.node.status
    }

    /// Returns true if this member has not received the cluster's authorities yet.
    fn is_at_genesis(&self) -> bool {
        self.trust.borrow().credentials.is_none()
    }

    /// Describes this node once it is a member.
    fn member_candidate(&self) -> Candidate {
        let cluster = self.status().get(|node| node.cluster);
        let cluster_id = cluster.map_or_default(ClusterId::to_vec);
        Candidate {
            name: self.node.name.to_string(),
            role: NodeRole::from(self.node.role).into(),
            addresses: address_strings(&self.status().addresses().borrow()),
            version: VERSION.to_owned(),
            state: candidate::State::Member.into(),
            standing: self.standing().into(),
            cluster_id,
            birth_fields: self.birth_fields.clone().into_iter().collect(),
            waiting_for: self.node.waiting_for().unwrap_or_default(),
            ..Default::default()
        }
    }

    fn own_candidate(&self) -> Candidate {
        match (self.stage(), &self.formation) {
            (HelloStage::Forming, Some(formation)) => Candidate {
                waiting_for: self.node.waiting_for().unwrap_or_default(),
                ..formation.candidate().borrow().clone()
            },
            _ => self.member_candidate(),
        }
    }

    /// Answers a member that asks for a certificate, by this state.
    fn renew_member(&self, state: &ClusterState, caller: &RpcCaller) -> renew_reply::Outcome {
        if let Some(member) = state.member(&caller.node_id) {
            return admission_reply(state, member).map_or_else(
                || refuse_renewal(Reason::NotNow, "the cluster has no machine authority yet"),
                renew_reply::Outcome::Renewed,
            );
        }
        if !state.is_removed(&caller.node_id) {
            return refuse_renewal(Reason::NotAMember, "");
        }
        let RpcCaller { remote, public_key, .. } = *caller;
        let reason = RejectReason::Removed;
        self.on_rejection(PeerRejection { remote, public_key, token: None, reason });
        refuse_renewal(Reason::Removed, "this node was removed from the cluster")
    }

    /// Certifies only a late founder. The reply lacks this node's certificate chain, which marks it as unconfirmed.
    fn renew_without_leader(&self, state: &ClusterState, caller: &RpcCaller) -> RenewReply {
        if !is_late_founder(state, &caller.node_id) {
            return self.renew_reply(refuse_renewal(Reason::NotNow, ""), Timeline::default());
        }
        let outcome = Some(self.renew_member(state, caller));
        RenewReply { timeline: state.timeline().0, outcome, ..RenewReply::default() }
    }

    /// Adds the timeline, and this node's certificate chain for a caller that this cluster knows by its key.
    fn renew_reply(&self, outcome: renew_reply::Outcome, timeline: Timeline) -> RenewReply {
        let is_known = match &outcome {
            renew_reply::Outcome::Renewed(_) => true,
            renew_reply::Outcome::Refused(refusal) => refusal.reason() == Reason::Removed,
        };
        let trust = self.trust.borrow();
        let own = trust.credentials.iter().filter(|_| is_known).flat_map(|own| own.chain());
        RenewReply {
            certificate_chain: own.map(|der| der.to_vec()).collect(),
            timeline: timeline.0,
            outcome: Some(outcome),
            ..RenewReply::default()
        }
    }

    fn redirect(&self) -> Redirect {
        Redirect { peers: convert::control_plane_hints(&self.trust.borrow()) }
    }
}

/// Returns the state that decides about strangers. They learn only that they may try another
/// node: this one may not know which tokens were revoked.
async fn recent_state(group: &RaftGroup) -> Result<Arc<ClusterState>, Status> {
    group.recent_state().await.map_err(|error| {
        debug!(error = chain(&error), "cannot check a token");
        Status::unavailable("")
    })
}

/// Like [`recent_state`]. A late founder needs no leader to prove the founding token, which no revocation takes from it.
async fn state_for_proof(
    group: &RaftGroup,
    caller: &RpcCaller,
    token: &TokenId,
) -> Result<Arc<ClusterState>, Status> {
    recent_state(group).await.or_else(|error| {
        let state = group.state();
        let is_founding = state.birth().is_some_and(|birth| birth.token == *token);
        if is_founding && is_late_founder(&state, &caller.node_id) { Ok(state) } else { Err(error) }
    })
}

fn refuse_renewal(reason: Reason, message: &str) -> renew_reply::Outcome {
    renew_reply::Outcome::Refused(Refusal { reason: reason.into(), message: message.to_owned() })
}

#[tonic::async_trait]
impl HelloHandler for HelloService {
    async fn verifier(
        &self,
        caller: &RpcCaller,
        token: &TokenId,
    ) -> Result<Option<TokenVerifier>, Status> {
        let own = || (token == self.token.id()).then(|| self.token.verifier());
        Ok(match self.stage() {
            HelloStage::Removed => None,
            HelloStage::Forming => own(),
            HelloStage::ControlPlane(group, _) => {
                let state = state_for_proof(&group, caller, token).await?;
                let now = clock::cluster_now(&state);
                let known = state.provable_token(token, &caller.node_id, now);
                known.map(|token| token.verifier.clone())
            }
            HelloStage::Other => match (self.node.role, self.status().cluster_view()) {
                // Only at genesis is the founding token the only one. A node that has a certificate
                // is starting or lagging behind, so it does not know which tokens were revoked.
                (Role::ControlPlane, _) => own().filter(|_| self.is_at_genesis()),
                (Role::Worker, None) => None,
                (Role::Worker, Some(cluster_view)) => {
                    let is_listed = cluster_view.token_ids.iter().any(|id| id == token.as_str());
                    match own() {
                        Some(own) if is_listed && self.is_own_token_valid().await? => Some(own),
                        _ => None,
                    }
                }
            },
        })
    }

    async fn refused_verifier(&self, token: &TokenId) -> Option<TokenVerifier> {
        match self.stage() {
            HelloStage::ControlPlane(_, state) => Some(state.token(token)?.verifier.clone()),
            HelloStage::Other => (token == self.token.id()).then(|| self.token.verifier()),
            HelloStage::Forming | HelloStage::Removed => None,
        }
    }

    fn has_deleted(&self, token: &TokenId) -> bool {
        self.deleted_token.as_ref() == Some(token) && matches!(self.stage(), HelloStage::Other)
    }

    fn knows_tokens(&self) -> bool {
        !matches!(self.stage(), HelloStage::Other) || self.status().cluster_view().is_some()
    }

    async fn forward_proof(
        &self,
        transcript: &ProofTranscript,
        proof: &[u8],
    ) -> Option<ProveReply> {
        self.ask_control_plane(transcript, proof).await
    }

    async fn is_still_valid(&self, peer: &AuthenticatedPeer) -> Result<bool, Status> {
        let AuthenticatedPeer { caller, token } = peer;
        Ok(match self.stage() {
            HelloStage::ControlPlane(group, _) => {
                let state = state_for_proof(&group, caller, token).await?;
                let now = clock::cluster_now(&state);
                state.provable_token(token, &caller.node_id, now).is_some()
                    || state.token(token).is_some_and(|t| t.status(now) == TokenStatus::UsedUp)
            }
            // A worker that has just joined does not know yet which tokens are valid.
            HelloStage::Other if self.status().cluster_view().is_none() => token == self.token.id(),
            HelloStage::Other | HelloStage::Forming | HelloStage::Removed => {
                self.verifier(caller, token).await?.is_some()
            }
        })
    }

    async fn greet(
        &self,
        peer: AuthenticatedPeer,
        request: GreetRequest,
    ) -> Result<GreetReply, Status> {
        if let (HelloStage::Forming, Some(formation)) = (self.stage(), &self.formation) {
            return formation
                .greet(peer.caller.public_key, peer.caller.remote, request)
                .await
                .map_err(|error| Status::failed_precondition(error.to_string()));
        }
        if let Some(members) = &request.former_members {
            Box::pin(self.absorb(&peer, members)).await?;
        }
        self.weigh(request.candidate.as_ref(), peer.caller.remote, &request.peers);
        self.check_cluster(peer.caller.public_key, peer.caller.remote, request.candidate);
        let peers = convert::control_plane_hints(&self.trust.borrow());
        Ok(GreetReply { candidate: Some(self.own_candidate()), peers })
    }

    async fn birth(
        &self,
        peer: AuthenticatedPeer,
        message: BirthMessage,
    ) -> Result<Vec<BirthMessage>, Status> {
        let Some(formation) = &self.formation else { return Ok(Vec::new()) };
        formation
            .birth(peer.caller.public_key, message)
            .await
            .map_err(|error| Status::failed_precondition(error.to_string()))
    }

    async fn join(
        &self,
        peer: AuthenticatedPeer,
        request: JoinRequest,
    ) -> Result<JoinReply, Status> {
        let outcome = match self.stage() {
            HelloStage::ControlPlane(group, _) => {
                admission::admit(&self.joins, &group, &peer, request).await
            }
            HelloStage::Other | HelloStage::Forming | HelloStage::Removed => {
                join_reply::Outcome::Redirect(self.redirect())
            }
        };
        Ok(JoinReply { outcome: Some(outcome) })
    }

    async fn renew(&self, caller: RpcCaller) -> Result<RenewReply, Status> {
        if let referral @ Some(_) = self.referral_for(&caller).await {
            let reply = self.renew_reply(refuse_renewal(Reason::NotNow, ""), Timeline::default());
            return Ok(RenewReply { referral, ..reply });
        }
        let state = match self.stage() {
            // A removal is final, so it needs no leader.
            HelloStage::ControlPlane(_, state) if state.is_removed(&caller.node_id) => Some(state),
            // A node that has lost its group may not know yet that the caller was removed.
            HelloStage::ControlPlane(group, _) => match group.recent_state().await {
                Ok(state) => Some(state),
                Err(_) => return Ok(self.renew_without_leader(&group.state(), &caller)),
            },
            // Reveals nothing of the cluster to an unauthenticated peer, not even hints.
            HelloStage::Other | HelloStage::Forming | HelloStage::Removed => None,
        };
        Ok(match state {
            Some(state) => {
                let reset = match state.tombstone(&caller.node_id).and_then(|gone| gone.reset) {
                    None => renew_reply::Reset::Unspecified,
                    Some(PowerAction::Reboot) => renew_reply::Reset::Reboot,
                    Some(PowerAction::PowerOff) => renew_reply::Reset::PowerOff,
                };
                let reply = self.renew_reply(self.renew_member(&state, &caller), state.timeline());
                let erases_keys = state.must_erase_keys(&caller.node_id);
                RenewReply { reset: reset.into(), erases_keys, ..reply }
            }
            None => self.renew_reply(refuse_renewal(Reason::NotNow, ""), Timeline::default()),
        })
    }

    fn clock(&self, caller: &RpcCaller) -> Option<ClockSample> {
        let is_member = self.trust.borrow().directory.contains_key(&caller.node_id);
        let answers = is_member && !matches!(self.stage(), HelloStage::Removed);
        answers.then(clock_control::sample)?.ok()
    }

    async fn twins(&self, caller: &RpcCaller, query: TwinQuery) -> Option<TwinReport> {
        twins::answer(&self.node, caller, query).await
    }

    async fn compare_history(&self, caller: &RpcCaller, report: &[u8]) -> Result<Vec<u8>, Status> {
        Box::pin(crate::history::report::answer(&self.node, caller, report)).await
    }

    async fn record_stop(&self, caller: &RpcCaller, reason: &str) -> Result<(), Status> {
        caller.role.ok_or_else(|| Status::permission_denied(""))?;
        let HelloStage::ControlPlane(group, _) = self.stage() else {
            return Err(Status::unavailable(""));
        };
        let may_write = || self.joins.try_acquire(caller.node_id);
        stop_notice::record(&group, caller.node_id, reason, may_write).await
    }

    async fn record_erasure(&self, caller: &RpcCaller) -> Result<(), Status> {
        let HelloStage::ControlPlane(group, state) = self.stage() else {
            return Err(Status::unavailable(""));
        };
        key_erasure::record(&group, &state, caller.node_id).await
    }

    async fn anchor(
        &self,
        peer: AuthenticatedPeer,
        request: AnchorRequest,
    ) -> Result<AnchorReply, Status> {
        let node = Some(self.own_candidate());
        let (cluster_id, cluster_name) = match self.stage() {
            HelloStage::ControlPlane(_, state) => match state.birth() {
                Some(birth) => (birth.cluster_id.to_vec(), birth.cluster_name.clone()),
                None => return Ok(AnchorReply { node, ..Default::default() }),
            },
            HelloStage::Other => match self.status().cluster_view() {
                Some(cluster_view) => {
                    (cluster_view.cluster_id.clone(), cluster_view.cluster_name.clone())
                }
                None => return Ok(AnchorReply { node, ..Default::default() }),
            },
            HelloStage::Forming => {
                let verify =
                    |time| signed_time::verify(time, &peer.caller.public_key, &self.admins);
                if let Some(Err(error)) =
                    request.time.and_then(verify).map(clock_control::set_before_join)
                {
                    warn!(error = chain(&error), "cannot take the time of an admin");
                }
                let offer = match &self.formation {
                    Some(formation) => formation.offer(request.permit).await,
                    None => Ok(AnchorReply::default()),
                };
                let offer =
                    offer.map_err(|error| Status::failed_precondition(error.to_string()))?;
                return Ok(AnchorReply { node, ..offer });
            }
            HelloStage::Removed => return Ok(AnchorReply { node, ..Default::default() }),
        };
        if !Box::pin(self.may_be_pinned(request.only_looks)).await? {
            return Ok(AnchorReply { node, cluster_id, ..Default::default() });
        }
        let trust = Arc::clone(&self.trust.borrow());
        let authorities = trust.credentials.iter().flat_map(|own| own.bundle().to_der()).collect();
        Ok(AnchorReply {
            node,
            cluster_id,
            cluster_name,
            machine_authorities: authorities,
            peers: convert::peers(trust.control_plane().map(|(_, peer)| peer)),
            offer: None,
        })
    }

    fn on_rejection(&self, rejection: PeerRejection) {
        // Dropped if the queue is full: no call waits for the audit log.
        self.rejections.try_send(rejection).ok();
    }
}
