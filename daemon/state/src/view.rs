//! The state as messages: the view for members ([`cluster_view`]) and replies for operators. They hold no
//! secret: of a token only the public id, of an authority only the certificate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_messages::hello::refusal::Reason as WireReason;
use muster_messages::hello::{ClusterStanding, NodeRole, Peer, Refusal as WireRefusal};
use muster_messages::node::{ClusterView, ConfigFallback, ConfigFile, FetchConfigReply};
use muster_messages::operator as wire;
use muster_messages::operator::audit_entry::{ActorKind, OutcomeKind};
use muster_messages::operator::member::{RaftRole, State};
use muster_pki::authority::AuthorityKind;
use muster_pki::inspect;
use muster_pki::token::TokenId;
use muster_types::time::whole_millis;
use muster_types::{ConfigVersion, LogIndex, NodeId, OperatorKey, OperatorRole, UnixMillis};

use super::etcd::EtcdMemberPhase;
use super::{
    AuditAction, AuditEntry, ClusterState, CommandRefusal, Member, Operator, RefusalKind,
    TokenRecord, TokenStatus, limits,
};

/// The archives of images that every node keeps.
pub fn image_archives(state: &ClusterState) -> wire::ImageArchivesReply {
    let archives = state.image_archives().iter().map(|archive| wire::ImageArchive {
        digest: archive.digest.to_string(),
        size: archive.size,
        images: archive.images.iter().cloned().collect(),
    });
    wire::ImageArchivesReply { archives: archives.collect() }
}

/// The view of the cluster for every member, workers included.
pub fn cluster_view(state: &ClusterState) -> ClusterView {
    let birth = state.birth();
    let valid = |token: &TokenRecord| token.status(state.now()) == TokenStatus::Valid;
    ClusterView {
        index: state.index().0,
        timeline: state.timeline().0,
        cluster_id: birth.map_or_default(|b| b.cluster_id.to_vec()),
        cluster_name: birth.map_or_default(|b| b.cluster_name.clone()),
        members: peers(state.members()),
        machine_authorities: state.machine_authorities(),
        config_version: state.config_version().0,
        removed: removed(state),
        token_ids: state
            .tokens()
            .filter(|(_, token)| valid(token))
            .map(|(id, _)| id.to_string())
            .collect(),
        config_on_trial: state.config_trial().is_some(),
        feature_level: birth.map_or(0, |_| state.feature_level().into()),
        releases: state.releases().iter().map(|r| r.digest.as_bytes().to_vec()).collect(),
        image_archives: state
            .image_archives()
            .iter()
            .map(|a| a.digest.as_bytes().to_vec())
            .collect(),
        roles_index: state.roles_version().index.0,
        first_release_keys: state
            .first_release_keys()
            .into_iter()
            .flatten()
            .map(ToString::to_string)
            .collect(),
        standing: ClusterStanding::from(state.standing()).into(),
        is_delta: false,
        own_record: None,
        departed: Vec::new(),
        admins: lasting_admins(state).map(|key| key.to_string()).collect(),
    }
}

/// The admins of all nodes whose access does not expire. The maintenance mode has no clock to trust.
pub fn lasting_admins(state: &ClusterState) -> impl Iterator<Item = OperatorKey> {
    let lasting = state.operators().filter(|one| one.nodes.is_empty() && one.ttl.is_none());
    lasting.filter(|one| one.role == OperatorRole::Admin).map(|one| one.public_key)
}

/// The whole configuration in force. It may have secrets of the control plane, so no worker gets it as it is.
pub fn current_config(state: &ClusterState, now: UnixMillis) -> FetchConfigReply {
    let files = |version: ConfigVersion| {
        let revision = state.revisions().find(|revision| revision.version == version);
        let files = revision.map_or_default(|revision| revision.files.clone());
        files.into_iter().map(|(name, text)| ConfigFile { name, text }).collect()
    };
    let fallback = state.config_trial().map(|trial| ConfigFallback {
        version: trial.previous.0,
        files: files(trial.previous),
        left_ms: whole_millis(trial.ends_at.saturating_duration_since(now)),
    });
    let version = state.config_version();
    FetchConfigReply { version: version.0, files: files(version), fallback, ..Default::default() }
}

/// These members with their addresses.
pub fn peers<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<Peer> {
    let peer = |member: &Member| Peer {
        public_key: member.public_key.to_vec(),
        name: member.name.to_string(),
        role: NodeRole::from(member.role).into(),
        addresses: member.addresses.iter().map(ToString::to_string).collect(),
    };
    members.map(peer).collect()
}

/// The most recently removed ids, the latest first.
fn removed(state: &ClusterState) -> Vec<Vec<u8>> {
    let mut removed: Vec<_> = state.removed().map(|(id, t)| (t.removed_index, id)).collect();
    removed.sort_unstable_by(|a, b| b.cmp(a));
    removed.into_iter().take(limits::MAX_VIEW_REMOVED).map(|(_, id)| id.to_vec()).collect()
}

/// A refusal as sent to a joining node.
pub fn refusal(refusal: &CommandRefusal) -> WireRefusal {
    let reason = match refusal.kind {
        RefusalKind::NotFounded
        | RefusalKind::NotNow
        | RefusalKind::Full
        | RefusalKind::NotEnabled
        | RefusalKind::Unknown => WireReason::NotNow,
        RefusalKind::AwaitsAdmin => WireReason::AwaitsAdmin,
        RefusalKind::Outdated => WireReason::Outdated,
        RefusalKind::NameTaken => WireReason::NameTaken,
        RefusalKind::Removed => WireReason::Removed,
        RefusalKind::Token | RefusalKind::NoSuchToken => WireReason::Token,
        RefusalKind::NotAMember => WireReason::NotAMember,
        RefusalKind::AlreadyFounded
        | RefusalKind::Conflict
        | RefusalKind::Invalid
        | RefusalKind::LastControlPlane
        | RefusalKind::QuorumAtRisk
        | RefusalKind::NotAllowed
        | RefusalKind::LastAdmin
        | RefusalKind::NoSuchOperator
        | RefusalKind::Stale => WireReason::Invalid,
    };
    WireRefusal { reason: reason.into(), message: refusal.message.clone() }
}

/// A node's knowledge of the others that is not in the replicated state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiveStatus {
    /// The node that replies.
    pub me: NodeId,
    pub leader: Option<NodeId>,
    /// The current voters of the Raft group, as opposed to the desired ones.
    pub voters: BTreeSet<NodeId>,
    /// Time without a leader; `None` unless no majority could confirm the reply.
    pub stale_for: Option<Duration>,
    pub liveness: BTreeMap<NodeId, PeerLiveness>,
}

/// The state of one node according to gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerLiveness {
    pub state: State,
    /// The time since the last message from it; `None` if there was none.
    pub silent_for: Option<Duration>,
}

/// The feature levels of the cluster and of its control-plane nodes.
pub fn feature_levels(state: &ClusterState) -> wire::FeatureLevels {
    let current = state.feature_level();
    let newest = state.newest_feature_level();
    let behind = state.members_below(newest);
    wire::FeatureLevels { current: current.into(), newest: newest.into(), behind }
}

/// The reply to `musterctl members`, sorted by name.
pub fn members(state: &ClusterState, live: &LiveStatus) -> wire::MembersReply {
    let mut members: Vec<_> = state.members().map(|m| member(state, live, m)).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let leader = live.leader.and_then(|id| state.member(&id));
    wire::MembersReply {
        members,
        leader: leader.map_or_default(|m| m.name.to_string()),
        stale: live.stale_for.is_some(),
        stale_for_ms: live.stale_for.map_or_default(whole_millis),
        cluster_name: state.birth().map_or_default(|b| b.cluster_name.clone()),
        cluster_id: state.birth().map_or_default(|b| b.cluster_id.to_string()),
        key_holders: state.key_holders().map(|(node, _)| node.to_string()).collect(),
    }
}

fn member(state: &ClusterState, live: &LiveStatus, member: &Member) -> wire::Member {
    let liveness = if member.id == live.me {
        PeerLiveness { state: State::Alive, silent_for: Some(Duration::ZERO) }
    } else {
        let unknown = PeerLiveness { state: State::Unknown, silent_for: None };
        live.liveness.get(&member.id).copied().unwrap_or(unknown)
    };
    let raft_voter = live.voters.contains(&member.id);
    let raft_role = if !member.is_control_plane() {
        RaftRole::Unspecified
    } else if live.leader == Some(member.id) {
        RaftRole::Leader
    } else if raft_voter {
        RaftRole::Follower
    } else {
        RaftRole::Learner
    };
    let plan = state.etcd().node(&member.id);
    let etcd = plan
        .map_or(wire::member::EtcdMemberPhase::Unspecified, |plan| etcd_member_phase(plan.phase));
    wire::Member {
        name: member.name.to_string(),
        id: member.id.to_string(),
        role: NodeRole::from(member.role).into(),
        address: member.addresses.first().map_or_default(ToString::to_string),
        state: liveness.state.into(),
        raft_role: raft_role.into(),
        raft_voter,
        etcd: etcd.into(),
        version: member.version.to_string(),
        release: String::new(),
        is_standby: state.is_standby(&member.id),
        config_version: member.config_version.0,
        last_seen_ms: liveness.silent_for.map(whole_millis),
    }
}

const fn etcd_member_phase(phase: EtcdMemberPhase) -> wire::member::EtcdMemberPhase {
    use wire::member::EtcdMemberPhase as Wire;
    match phase {
        EtcdMemberPhase::Founding | EtcdMemberPhase::Waiting => Wire::Waiting,
        EtcdMemberPhase::Learner { .. } => Wire::Learner,
        EtcdMemberPhase::Voter { .. } => Wire::Voter,
        EtcdMemberPhase::Lost { .. } => Wire::Lost,
    }
}

const fn token_state(status: TokenStatus) -> wire::token::State {
    match status {
        TokenStatus::Valid => wire::token::State::Valid,
        TokenStatus::Expired => wire::token::State::Expired,
        TokenStatus::UsedUp => wire::token::State::UsedUp,
        TokenStatus::Revoked => wire::token::State::Revoked,
    }
}

/// The value of an authority in a message.
pub const fn authority_kind(kind: AuthorityKind) -> wire::AuthorityKind {
    match kind {
        AuthorityKind::Machine => wire::AuthorityKind::Machine,
        AuthorityKind::Etcd => wire::AuthorityKind::Etcd,
        AuthorityKind::Kubernetes => wire::AuthorityKind::Kubernetes,
        AuthorityKind::FrontProxy => wire::AuthorityKind::FrontProxy,
    }
}

/// The reply to `musterctl token list`, the oldest token first.
pub fn tokens(state: &ClusterState, now: UnixMillis) -> wire::ListTokensReply {
    let mut tokens: Vec<_> = state.tokens().collect();
    tokens.sort_by_key(|(id, token)| (token.created_index, *id));
    let tokens = tokens.into_iter().map(|(id, t)| token(id, t, now)).collect();
    wire::ListTokensReply { tokens }
}

/// One token with its status at a time.
pub fn token(id: &TokenId, token: &TokenRecord, now: UnixMillis) -> wire::Token {
    let grant = &token.grant;
    wire::Token {
        id: id.to_string(),
        roles: grant.roles.iter().map(|role| NodeRole::from(*role).into()).collect(),
        expires_ms: token.expires_at.map_or(0, UnixMillis::as_millis),
        uses_allowed: grant.uses_allowed.unwrap_or(0),
        uses: token.uses,
        node_name: grant.node_name.as_ref().map_or_default(ToString::to_string),
        description: grant.description.clone(),
        founding: token.founding,
        state: token_state(token.status(now)).into(),
        created_ms: token.created_at.as_millis(),
        created_by: token.created_by.clone(),
    }
}

/// The reply to `musterctl operator list`, by name.
pub fn operators(state: &ClusterState, now: UnixMillis) -> wire::ListOperatorsReply {
    let mut operators: Vec<_> = state.operators().map(|one| operator(one, now)).collect();
    operators.sort_by(|a, b| a.name.cmp(&b.name));
    wire::ListOperatorsReply { operators }
}

/// One operator with its status at a time.
pub fn operator(operator: &Operator, now: UnixMillis) -> wire::OperatorAccount {
    wire::OperatorAccount {
        name: operator.name.clone(),
        public_key: operator.public_key.to_string(),
        role: wire::access::Role::from(operator.role).into(),
        nodes: operator.nodes.iter().map(ToString::to_string).collect(),
        expires_ms: operator.expires_at().map_or(0, UnixMillis::as_millis),
        expired: operator.is_expired(now),
    }
}

/// The newest `limit` entries of the audit log, oldest first; a `limit` of 0 means all.
pub fn audit(state: &ClusterState, limit: u32, now: UnixMillis) -> wire::ListAuditReply {
    let kept = state.audit().len();
    let limit = if limit == 0 { kept } else { usize::try_from(limit).unwrap_or(kept) };
    let entries = state.audit().skip(kept.saturating_sub(limit)).map(audit_entry).collect();
    wire::ListAuditReply { entries, index: state.index().0, now_ms: now.as_millis() }
}

/// Up to `max` entries of the audit log after a log index, oldest first; `None` if there are none.
pub fn audit_after(
    state: &ClusterState,
    index: LogIndex,
    max: usize,
) -> Option<wire::WatchAuditReply> {
    page(&state.audit_after(index), max, state.evicted_audit_index() > index)
}

/// Like [`audit_after`], for events.
pub fn events_after(
    state: &ClusterState,
    index: LogIndex,
    max: usize,
) -> Option<wire::WatchAuditReply> {
    page(&state.events_after(index), max, state.evicted_event_index() > index)
}

fn page(new: &[&AuditEntry], max: usize, is_incomplete: bool) -> Option<wire::WatchAuditReply> {
    let entries: Vec<_> = new.iter().take(max).map(|entry| audit_entry(entry)).collect();
    let last = entries.last()?.index;
    Some(wire::WatchAuditReply { entries, index: last, is_incomplete })
}

/// The last refusal of each name or address that was refused recently, newest first. A name that has joined since
/// is left out, and so is a node that was reset.
pub fn recent_refusals(state: &ClusterState, now: UnixMillis) -> Vec<wire::AuditEntry> {
    let is_admission = |entry: &&AuditEntry| entry.action == AuditAction::Admit.as_str();
    let admissions: Vec<_> =
        state.audit().filter(is_admission).filter(|entry| entry.is_ok()).collect();
    let age = |entry: &AuditEntry| now.saturating_duration_since(entry.time);
    // `applicants` lists these.
    let mut subjects: BTreeSet<_> =
        state.applicants(now).map(|(_, applicant)| format!("node {}", applicant.name)).collect();
    state
        .rejections()
        .rev()
        .take_while(|entry| age(entry) < limits::RECENT_STRANGER)
        .filter(|entry| !is_admission(entry) || age(entry) < limits::RECENT_REFUSAL)
        .filter(|entry| is_admission(entry) || entry.action == AuditAction::RefuseStranger.as_str())
        .filter(|entry| {
            !admissions
                .iter()
                .any(|later| later.index > entry.index && later.subject == entry.subject)
        })
        .filter(|entry| !is_about_reset(state, entry))
        .filter(|entry| subjects.insert(entry.subject.clone()))
        .take(limits::MAX_RECENT_REFUSALS)
        .map(audit_entry)
        .collect()
}

/// The machines that wait for an admin, by name.
pub fn applicants(state: &ClusterState, now: UnixMillis) -> Vec<wire::Applicant> {
    let waiting = state.applicants(now).filter(|(_, applicant)| !applicant.is_approved);
    let mut all: Vec<_> = waiting
        .map(|(id, applicant)| wire::Applicant {
            name: applicant.name.to_string(),
            id: id.to_string(),
            address: applicant.address.to_string(),
        })
        .collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// Returns true for the refusal of a node that was reset. It gets its order with that refusal.
fn is_about_reset(state: &ClusterState, entry: &AuditEntry) -> bool {
    let Some((_, name)) = entry.subject.split_once(" as node ") else { return false };
    let is_successor =
        |member: &Member| member.name.as_str() == name && member.admitted_index < entry.index;
    let removed = state.removed().map(|(_, gone)| gone).filter(|gone| gone.name.as_str() == name);
    removed.max_by_key(|gone| gone.removed_index).is_some_and(|gone| gone.reset.is_some())
        && !state.members().any(is_successor)
}

/// An entry of the audit log as a message.
pub fn audit_entry(entry: &AuditEntry) -> wire::AuditEntry {
    let AuditEntry { index, time, actor, action, subject, outcome, origin } = entry.clone();
    // `apply` writes the subject, so its words cannot change without a feature level.
    let singular = subject.strip_suffix(" on 1 nodes").map(|what| format!("{what} on 1 node"));
    let subject = singular.unwrap_or(subject);
    let (key, address) = origin.map(|o| (o.key.to_string(), o.address.to_string())).unzip();
    let actor_kind = match actor.as_str() {
        "cluster" if origin.is_none() => ActorKind::Cluster,
        name if name.starts_with("node ") => ActorKind::Node,
        _ => ActorKind::Operator,
    };
    let outcome_kind = match outcome.as_str() {
        AuditEntry::OK => OutcomeKind::Ok,
        AuditEntry::BEGUN => OutcomeKind::Begun,
        text if text.starts_with(AuditEntry::INTERRUPTED_PREFIX) => OutcomeKind::Interrupted,
        text if text.starts_with(AuditEntry::FAILED_PREFIX) => OutcomeKind::Failed,
        _ => OutcomeKind::Refused,
    };
    wire::AuditEntry {
        actor_kind: actor_kind.into(),
        outcome_kind: outcome_kind.into(),
        index: index.0,
        time_ms: time.as_millis(),
        actor,
        action,
        subject,
        outcome,
        operator_key: key.unwrap_or_default(),
        address: address.unwrap_or_default(),
    }
}

/// The authorities as `musterctl pki show` lists them, and the fingerprint of the service-account
/// key; empty until they are installed. The caller queries the nodes for their leaf certificates.
pub fn authorities(state: &ClusterState) -> wire::ShowPkiReply {
    let Some(held) = state.authorities() else { return wire::ShowPkiReply::default() };
    let authorities = held.all().into_iter().filter_map(|authority| {
        // The certificate was parsed when the authority was created or read.
        let described = inspect::describe(authority.certificate()).ok()?;
        Some(wire::Authority {
            kind: authority_kind(authority.kind()).into(),
            subject: described.subject,
            not_before_ms: UnixMillis::from(described.not_before).as_millis(),
            not_after_ms: UnixMillis::from(described.not_after).as_millis(),
            fingerprint: described.fingerprint,
            certificate_pem: authority.certificate_pem(),
        })
    });
    wire::ShowPkiReply {
        authorities: authorities.collect(),
        nodes: Vec::new(),
        service_account_key: held.service_account.fingerprint(),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::etcd::EtcdMemberId;

    use super::*;

    #[test]
    fn every_status_of_a_token_has_a_state_with_its_word() {
        use TokenStatus::{Expired, Revoked, UsedUp, Valid};
        let words = [Valid, Expired, UsedUp, Revoked].map(|status| token_state(status).word());
        assert_eq!(words, ["valid", "expired", "used-up", "revoked"]);
    }

    #[test]
    fn every_authority_has_a_value_with_its_word() {
        use AuthorityKind::{Etcd, FrontProxy, Kubernetes, Machine};
        for kind in [Machine, Etcd, Kubernetes, FrontProxy] {
            assert_eq!(authority_kind(kind).word(), kind.as_str());
        }
    }

    #[test]
    fn every_phase_of_an_etcd_member_has_a_value_with_its_word() {
        let member_id = EtcdMemberId(1);
        for phase in [
            EtcdMemberPhase::Founding,
            EtcdMemberPhase::Waiting,
            EtcdMemberPhase::Learner { member_id },
            EtcdMemberPhase::Voter { member_id },
            EtcdMemberPhase::Lost { member_id: None },
        ] {
            assert_eq!(etcd_member_phase(phase).word(), phase.as_str());
        }
    }
}
