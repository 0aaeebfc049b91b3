//! Conversion of the first release's commands to those of feature level 1 with the same effect. Pure.
//!
//! A result depends only on the entries before it. So replicas convert an entry that they share to the same command.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use muster_pki::token::TokenId;
use muster_state::codec::DecodeError;
use muster_state::command::{
    AdmitMember, CreateToken, FoundCluster, InstallAuthorities, RecordAudit, RemoveMember,
    RevokeToken,
};
use muster_state::etcd::EtcdMemberPhase;
use muster_state::{
    AuditActor, AuditEntry, ClusterState, Command, CommandOutcome, EtcdChange, EtcdReport,
    MemberReport, TimestampedCommand,
};
use muster_types::etcd::{EtcdGeneration, EtcdMemberId, url};
use muster_types::{
    ConfigVersion, ETCD_PEER_PORT, FeatureLevel, LogIndex, NodeId, NodeName, PublicKey, Role,
    UnixMillis, VersionText,
};
use serde::{Deserialize, Serialize};

use crate::audit::{ETCD_MOVED, operator_action};
use crate::error::{Result, unreadable};
use crate::state::{OldState, recode};

#[derive(Serialize, Deserialize)]
pub(crate) struct Stamped<C> {
    now_ms: UnixMillis,
    command: C,
}

pub(crate) type OldStamped = Stamped<OldCommand>;

/// The commands that the first release proposed.
#[derive(Deserialize)]
pub(crate) enum OldCommand {
    Found(Box<FoundCluster>),
    InstallAuthorities(Box<InstallAuthorities>),
    Admit(OldAdmit),
    Remove(RemoveMember),
    Report(MemberReport),
    CreateToken(CreateToken),
    RevokeToken(RevokeToken),
    Etcd(OldEtcdChange),
    RecordAudit(RecordAudit),
    Barrier,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OldAdmit {
    public_key: PublicKey,
    name: NodeName,
    role: Role,
    addresses: Vec<SocketAddr>,
    version: VersionText,
    #[serde(skip_deserializing, default = "first_level")]
    feature_level: FeatureLevel,
    token: TokenId,
    verified_by: NodeId,
}

const fn first_level() -> FeatureLevel {
    FeatureLevel::FIRST
}

#[derive(Serialize, Deserialize)]
pub(crate) enum OldEtcdChange {
    Started { node: NodeId, generation: EtcdGeneration, member_id: EtcdMemberId },
    Added { node: NodeId, generation: EtcdGeneration, member_id: EtcdMemberId, peer_url: String },
    Promoted { node: NodeId, generation: EtcdGeneration, member_id: EtcdMemberId },
    Removed { node: NodeId, generation: EtcdGeneration },
    Moved { node: NodeId, generation: EtcdGeneration, peer_url: String },
}

#[derive(Serialize)]
struct Report<'a> {
    node: NodeId,
    addresses: &'a [SocketAddr],
    version: &'a VersionText,
    feature_level: Option<FeatureLevel>,
    config_version: ConfigVersion,
    etcd: Option<&'a EtcdReport>,
}

#[derive(Serialize)]
struct Observation<'a> {
    by: NodeId,
    action: &'a str,
    subject: &'a str,
    outcome: &'a str,
}

/// Converts a log from its start or from a snapshot, and applies it.
#[derive(Default)]
pub(crate) struct Replay {
    pub(crate) state: ClusterState,
    /// The peer URLs in the first release's plan. Only a change of one had an audit entry.
    peer_urls: BTreeMap<NodeId, String>,
}

impl Replay {
    pub(crate) fn after(snapshot: OldState) -> Result<Self> {
        let peer_urls = snapshot.peer_urls();
        let state = snapshot.convert().map_err(|why| unreadable("the Raft snapshot", why))?;
        Ok(Self { state, peer_urls })
    }

    /// Converts and applies the next command.
    pub(crate) fn next(&mut self, index: u64, old: OldStamped) -> Result<TimestampedCommand> {
        let part = format!("Raft log entry {index}");
        let urls = new_peer_urls(&old.command);
        // The time of the first release never went back.
        let now_ms = old.now_ms.max(self.state.now());
        let command = self.convert(old.command, now_ms);
        let stamped: TimestampedCommand = command
            .and_then(|command| recode(&Stamped { now_ms, command }))
            .map_err(|why| unreadable(&part, why))?;
        match self.state.apply(LogIndex(index), &stamped) {
            CommandOutcome::Done => self.peer_urls.extend(urls),
            // The limits of a founding were higher. Without it, every later command would be refused.
            CommandOutcome::Refused(refusal)
                if matches!(stamped.command, Command::FoundCluster(_)) =>
            {
                return Err(unreadable(part, refusal));
            }
            _ => {}
        }
        Ok(stamped)
    }

    fn convert(&self, old: OldCommand, now: UnixMillis) -> Result<Command, DecodeError> {
        Ok(match old {
            OldCommand::Found(found) => Command::FoundCluster(found),
            OldCommand::InstallAuthorities(install) => Command::InstallAuthorities(install),
            OldCommand::Admit(admit) => self.admission(recode(&admit)?, now)?,
            OldCommand::Remove(remove) => Command::Remove(remove),
            OldCommand::Report(report) => Command::Report(report),
            OldCommand::CreateToken(create) => Command::CreateToken(create),
            OldCommand::RevokeToken(revoke) => Command::RevokeToken(revoke),
            OldCommand::Etcd(OldEtcdChange::Moved { node, generation, peer_url }) => {
                self.moved(node, generation, &peer_url)?
            }
            OldCommand::Etcd(change) => Command::Etcd(recode::<EtcdChange>(&change)?),
            OldCommand::RecordAudit(record) => Command::RecordAudit(self.record(record)),
            OldCommand::Barrier => Command::Barrier,
        })
    }

    /// Turns the repeated admission of a member into a report. It would set a feature level, and a snapshot has
    /// no trace of that.
    fn admission(&self, admit: AdmitMember, now: UnixMillis) -> Result<Command, DecodeError> {
        let member = self.state.member_by_name(&admit.name);
        let Some(member) = member.filter(|_| self.state.check_admit(&admit, now).is_ok()) else {
            return Ok(Command::Admit(admit));
        };
        let report = Report {
            node: member.id,
            addresses: &admit.addresses,
            version: &admit.version,
            feature_level: member.feature_level,
            config_version: member.config_version,
            etcd: member.etcd.as_ref(),
        };
        recode(&report).map(Command::Report)
    }

    /// Keeps only the audit entry of a changed peer URL: the present ones contain no address.
    fn moved(
        &self,
        node: NodeId,
        generation: EtcdGeneration,
        to: &str,
    ) -> Result<Command, DecodeError> {
        let plan = self.state.etcd().node(&node).filter(|plan| plan.generation == generation);
        let is_stale = plan.is_none_or(|plan| plan.phase == EtcdMemberPhase::Waiting);
        if is_stale || self.peer_urls.get(&node).is_some_and(|known| known == to) {
            return Ok(Command::Barrier);
        }
        let subject = &self.state.actor_name(&AuditActor::Node(node));
        recode(&Observation { by: node, action: ETCD_MOVED, subject, outcome: AuditEntry::OK })
            .map(Command::RecordAudit)
    }

    /// Makes the operator the actor of an entry that a node recorded for it.
    fn record(&self, mut record: RecordAudit) -> RecordAudit {
        if let Some((action, name)) = operator_action(&record.action)
            && let Some(operator) = self.state.operators().find(|one| one.name == name)
        {
            (record.operator, record.action) = (Some(operator.public_key), action.to_string());
            // The first release also took it from a node that had just been removed.
            record.by = self.state.etcd().nodes().next().map_or(record.by, |(node, _)| *node);
        }
        record
    }
}

/// Returns the peer URLs that a successful command set.
fn new_peer_urls(command: &OldCommand) -> Vec<(NodeId, String)> {
    match command {
        OldCommand::Found(found) => {
            let urls = found.founders.iter().filter_map(|founder| {
                let address = SocketAddr::new(founder.addresses.first()?.ip(), ETCD_PEER_PORT);
                Some((muster_pki::identity::node_id(&founder.public_key), url(address)))
            });
            urls.collect()
        }
        OldCommand::Etcd(
            OldEtcdChange::Added { node, peer_url, .. }
            | OldEtcdChange::Moved { node, peer_url, .. },
        ) => vec![(*node, peer_url.clone())],
        _ => Vec::new(),
    }
}
