//! Admission of a node that proved a token: the checks before anything is written, the command, and
//! the reply with the node's certificate.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use muster_messages::hello::refusal::Reason;
use muster_messages::hello::{Admitted, Credentials, JoinRequest, NodeRole, Refusal, join_reply};
use muster_transport::hello::AuthenticatedPeer;
use muster_transport::limits::RateLimiter;
use muster_types::address::parse_addresses;
use muster_types::{NodeId, NodeName};
use tokio::time::Instant;

use super::rejections::should_record;
use crate::pki::certificate;
use crate::process::clock;
use crate::raft::{GroupError, RaftGroup};
use muster_state::command::{AdmitMember, RecordAudit};
use muster_state::{
    AdmissionEffect, AuditAction, ClusterState, Command, Member, RefusalKind, limits, view,
};

/// Maximum burst of changes that one member makes by joining again, and the interval after which one
/// more is allowed. A compromised member must not fill the Raft log.
const CHANGE_BURST: u32 = 10;
const CHANGE_INTERVAL: Duration = Duration::from_secs(5);

/// Limits how often a member changes its registry entry by joining again.
#[derive(Debug)]
pub struct JoinLimiter(Mutex<RateLimiter<NodeId>>);

impl Default for JoinLimiter {
    fn default() -> Self {
        let limiter = RateLimiter::new(CHANGE_BURST, CHANGE_INTERVAL, limits::MAX_MEMBERS);
        Self(Mutex::new(limiter))
    }
}

impl JoinLimiter {
    pub(super) fn try_acquire(&self, node: NodeId) -> bool {
        let now = Instant::now().into_std();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).try_acquire(node, now)
    }
}

fn refused(reason: Reason, message: impl Into<String>) -> Refusal {
    Refusal { reason: reason.into(), message: message.into() }
}

fn not_now(error: &GroupError) -> Refusal {
    refused(Reason::NotNow, error.to_string())
}

/// Admits a peer that proved its token, or says why not.
pub(super) async fn admit(
    joins: &JoinLimiter,
    group: &RaftGroup,
    peer: &AuthenticatedPeer,
    request: JoinRequest,
) -> join_reply::Outcome {
    match try_admit(joins, group, peer, request).await {
        Ok(admitted) => join_reply::Outcome::Admitted(admitted),
        Err(refusal) => join_reply::Outcome::Refused(refusal),
    }
}

async fn try_admit(
    joins: &JoinLimiter,
    group: &RaftGroup,
    peer: &AuthenticatedPeer,
    request: JoinRequest,
) -> Result<Admitted, Refusal> {
    let takes_any_role = request.takes_any_role;
    let mut admit = command(group, peer, request)?;
    let joining = peer.caller.node_id;
    // Checked first: neither refused joins nor those of members may fill the Raft log, however
    // often they are retried.
    let now = clock::now_millis();
    let state = group.catch_up().await.map_err(|error| not_now(&error))?;
    if takes_any_role {
        admit.role = state.role_by_need(&admit);
    }
    if state.member(&joining).is_some() && group.voters().contains(&joining) {
        return Err(refused(Reason::Invalid, lost_membership(&admit.name)));
    }
    let effect = state.check_admit(&admit, now);
    if effect == Ok(AdmissionEffect::Joins) {
        check_before_first_level(group, &state, &admit).await?;
    }
    let waits = effect.as_ref().is_err_and(|refusal| refusal.kind == RefusalKind::AwaitsAdmin);
    if waits && state.is_new_applicant(&admit, now) {
        group.propose(Command::ListApplicant(admit.clone())).await.map_err(|e| not_now(&e))?;
    }
    let must_write = match effect {
        Ok(AdmissionEffect::Unchanged) => false,
        Ok(AdmissionEffect::Updates) if !joins.try_acquire(joining) => {
            let message = "this member has joined too often with other addresses; retry later";
            return Err(refused(Reason::NotNow, message));
        }
        Ok(AdmissionEffect::Joins | AdmissionEffect::Updates) => true,
        Err(refusal) if should_record(&state, &admit, &refusal, now) => true,
        Err(refusal) => return Err(view::refusal(&refusal)),
    };
    let state = if must_write {
        let outcome = group.propose(Command::Admit(admit)).await.map_err(|e| not_now(&e))?;
        outcome.into_result().map_err(|refusal| view::refusal(&refusal))?;
        group.catch_up().await.map_err(|error| not_now(&error))?
    } else {
        state
    };
    state
        .member(&joining)
        .and_then(|member| admission_reply(&state, member))
        .ok_or_else(|| refused(Reason::NotNow, "the certificate is not issued yet"))
}

/// Refuses what the state would still admit. The audit entry lets `status` show the machine.
async fn check_before_first_level(
    group: &RaftGroup,
    state: &ClusterState,
    admit: &AdmitMember,
) -> Result<(), Refusal> {
    let Err(refusal) = state.check_before_first_level(admit) else { return Ok(()) };
    if should_record(state, admit, &refusal, clock::now_millis()) {
        let record = RecordAudit {
            by: group.me(),
            operator: None,
            action: AuditAction::Admit.to_string(),
            subject: format!("node {}", admit.name),
            outcome: refusal.message.clone(),
            address: None,
            is_denial: false,
        };
        group.propose(Command::RecordAudit(record)).await.map_err(|error| not_now(&error))?;
    }
    Err(view::refusal(&refusal))
}

/// Builds the command that admits this peer.
fn command(
    group: &RaftGroup,
    peer: &AuthenticatedPeer,
    request: JoinRequest,
) -> Result<AdmitMember, Refusal> {
    let me = request.candidate.unwrap_or_default();
    let (Ok(name), Some(role)) = (me.name.parse::<NodeName>(), NodeRole::role_of(me.role)) else {
        return Err(refused(Reason::Invalid, "invalid node name or role"));
    };
    let mut addresses = parse_addresses(&me.addresses);
    if addresses.is_empty() {
        addresses.push(peer.caller.remote);
    }
    Ok(AdmitMember {
        public_key: peer.caller.public_key,
        name,
        role,
        addresses,
        version: me.version.into(),
        feature_level: request.feature_level.into(),
        token: peer.token.clone(),
        verified_by: group.me(),
    })
}

/// Message for a voter that asks to join again. A node votes only after its membership is on its
/// disk, and with that it rejoins by itself. A voter that asks to join has lost its disk state,
/// including its votes and acknowledged entries. Readmitted as the same voter, it could cause the
/// loss of an acknowledged write.
fn lost_membership(name: &NodeName) -> String {
    format!(
        "this node is the voter {name}, but its disk has no membership (an old disk image?); run \
         `musterctl node remove {name}`, wipe its state directory and let it join as a new node \
         (Muster OS: `musterctl os wipe`, then `apply-config`)"
    )
}

/// Builds the reply that a member needs to use `muster-node/1`, with the members to dial first. `None`
/// before the authorities are installed.
pub(super) fn admission_reply(state: &ClusterState, member: &Member) -> Option<Admitted> {
    // The others come with the cluster view. A thousand joins would send a million of them.
    let first = state.members().filter(|other| other.is_control_plane() || other.id == member.id);
    let peers = view::peers(first);
    let certificate = certificate::issue(state, member, clock::now())?;
    let birth = state.birth()?;
    let der = |list: Vec<muster_pki::CertificateDer<'static>>| -> Vec<Vec<u8>> {
        list.into_iter().map(|der| der.to_vec()).collect()
    };
    Some(Admitted {
        cluster_id: birth.cluster_id.to_vec(),
        cluster_name: birth.cluster_name.clone(),
        credentials: Some(Credentials {
            certificate_chain: der(certificate.chain),
            machine_authorities: der(certificate.authorities),
        }),
        peers,
        timeline: state.timeline().0,
        roles_index: state.roles_version().index.0,
    })
}
