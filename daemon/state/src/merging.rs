//! Two clusters of one file become one: an unclaimed cluster gives way, and the other one records its machines.
//!
//! A claim is an audit entry, which every feature level can commit. An operator may call a new cluster before it has its first
//! level, and that call must count.

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use muster_messages::hello::ClusterStanding;
use muster_types::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::command::{AbsorbCluster, FormerMembers, GiveWay, GiveWayNotice, RecordAudit};
use crate::feature_level::MERGING;
use crate::members::check_addresses;
use crate::{
    ApplyContext, AuditAction, ClusterState, CommandOutcome, CommandRefusal, RefusalKind, limits,
};

/// Number of clusters whose machines are recorded. Every holder of the founding token can add them.
const MAX_FORMER_CLUSTERS: usize = 64;

/// Whether a cluster may give way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Standing {
    Unclaimed,
    Claimed,
    GaveWay,
}

impl Standing {
    /// Returns the standing after a command that asks for `wanted`. The first such command in the log decides for good.
    #[must_use]
    pub const fn after(self, wanted: Self) -> Self {
        match self {
            Self::Unclaimed => wanted,
            Self::Claimed | Self::GaveWay => self,
        }
    }
}

impl From<Standing> for ClusterStanding {
    fn from(standing: Standing) -> Self {
        match standing {
            Standing::Unclaimed => Self::Unclaimed,
            Standing::Claimed => Self::Claimed,
            Standing::GaveWay => Self::GaveWay,
        }
    }
}

/// Returns true if the cluster `own` is to give way to `other`. What it has heard of `other` may be of any age: a claim is
/// final, and ids only fall along a chain of unclaimed clusters. So every chain ends at a cluster that stays.
pub fn must_give_way<Id: Ord>(own: (Id, Standing), other: (Id, Standing)) -> bool {
    let ((own, own_standing), (other, other_standing)) = (own, other);
    own_standing == Standing::Unclaimed
        && match other_standing {
            Standing::Claimed => other != own,
            Standing::Unclaimed => other < own,
            Standing::GaveWay => false,
        }
}

/// The default is a claimed cluster, as all are that were founded below [`MERGING`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Merging {
    #[serde(skip_serializing_if = "is_default")]
    is_unclaimed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    gave_way: Option<Arc<GiveWay>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    absorbed: Vec<Arc<FormerMembers>>,
}

impl RecordAudit {
    /// Returns the entry that claims a cluster.
    pub fn claim(by: NodeId, reason: String) -> Self {
        Self {
            by,
            operator: None,
            action: AuditAction::ClaimCluster.to_string(),
            subject: "cluster".to_owned(),
            outcome: reason,
            address: None,
            is_denial: false,
        }
    }

    pub(super) fn is_claim(&self) -> bool {
        self.action == AuditAction::ClaimCluster.as_str()
    }
}

impl ClusterState {
    /// A cluster without its first feature level counts as unclaimed, but cannot give way yet.
    pub fn standing(&self) -> Standing {
        if self.merging.gave_way.is_some() {
            return Standing::GaveWay;
        }
        let is_unclaimed = match self.feature_level {
            Some(_) => self.merging.is_unclaimed,
            None => !self.may_have_early_claim(),
        };
        if is_unclaimed && self.timeline.is_first() && !self.audit.has_operators() {
            Standing::Unclaimed
        } else {
            Standing::Claimed
        }
    }

    fn may_have_early_claim(&self) -> bool {
        self.evicted_audit_index() != LogIndex::default()
            || self.rejections().any(|entry| entry.action == AuditAction::ClaimCluster.as_str())
    }

    /// Returns true once every founder has reported.
    pub fn has_first_feature_level(&self) -> bool {
        self.feature_level.is_some()
    }

    /// The command by which this cluster has given way.
    pub fn gave_way(&self) -> Option<&GiveWay> {
        self.merging.gave_way.as_deref()
    }

    /// The clusters that have given way to this one.
    pub fn absorbed(&self) -> impl Iterator<Item = &FormerMembers> {
        self.merging.absorbed.iter().map(Arc::as_ref)
    }

    /// Returns the notice for a node whose cluster has given way: this one, or one that it has absorbed.
    pub fn notice_for(&self, node: &NodeId) -> Option<&GiveWayNotice> {
        if self.member(node).is_some() {
            return self.gave_way().map(|gave_way| &gave_way.notice);
        }
        self.absorbed().find(|former| former.nodes.contains(node)).map(|former| &former.notice)
    }

    /// Returns those of the members that are not recorded yet, as far as there is room.
    pub fn unrecorded(&self, members: &FormerMembers) -> Vec<NodeId> {
        let known = self.absorbed().find(|former| former.notice == members.notice);
        if known.is_none() && self.merging.absorbed.len() >= MAX_FORMER_CLUSTERS {
            return Vec::new();
        }
        let recorded: usize = self.absorbed().map(|former| former.nodes.len()).sum();
        let is_new = |node: &&NodeId| known.is_none_or(|known| !known.nodes.contains(*node));
        let room = limits::MAX_MEMBERS.saturating_sub(recorded);
        members.nodes.iter().filter(is_new).take(room).copied().collect()
    }

    /// Keeps the standing that the cluster had before it got its first feature level.
    pub(super) fn set_first_standing(&mut self, before: Standing) {
        self.merging.is_unclaimed =
            self.feature_level() >= MERGING && before == Standing::Unclaimed;
    }

    /// Refuses what a cluster no longer does once it has given way.
    pub(super) fn check_not_given_way(&self) -> Result<(), CommandRefusal> {
        let Some(GiveWay { to, .. }) = self.gave_way() else { return Ok(()) };
        let message =
            format!("this cluster has given way to cluster {}; retry in a minute", to.short());
        Err(CommandRefusal::new(RefusalKind::NotNow, message))
    }

    pub(super) fn claim(
        &mut self,
        at: ApplyContext,
        record: &RecordAudit,
    ) -> Result<CommandOutcome, CommandRefusal> {
        // A replica of an older version adds every entry.
        if self.feature_level() < MERGING {
            return self.record_audit(at, record);
        }
        let before = self.standing();
        if before.after(Standing::Claimed) == before {
            return self.check_not_given_way().map(|()| CommandOutcome::Done);
        }
        self.record_audit(at, record)?;
        self.merging.is_unclaimed = false;
        Ok(CommandOutcome::Done)
    }

    pub(super) fn give_way(&mut self, give: &GiveWay) -> Result<CommandOutcome, CommandRefusal> {
        self.require_control_plane(&crate::node_id(&give.notice.signer))?;
        check_notice(&give.notice)?;
        check_addresses(&give.addresses)?;
        let before = self.standing();
        if before.after(Standing::GaveWay) != Standing::GaveWay {
            let message = "this cluster is claimed, so it never gives way";
            return Err(CommandRefusal::new(RefusalKind::Conflict, message));
        }
        if before == Standing::GaveWay {
            return Ok(CommandOutcome::Unchanged);
        }
        self.merging.gave_way = Some(Arc::new(give.clone()));
        Ok(CommandOutcome::Done)
    }

    pub(super) fn absorb_cluster(
        &mut self,
        absorb: &AbsorbCluster,
    ) -> Result<CommandOutcome, CommandRefusal> {
        let notice = &absorb.members.notice;
        self.require_control_plane(&absorb.by)?;
        check_notice(notice)?;
        // It may have handed over its own list already.
        self.check_not_given_way()?;
        let nodes = self.unrecorded(&absorb.members);
        if nodes.is_empty() {
            return Ok(CommandOutcome::Unchanged);
        }
        let absorbed = &mut self.merging.absorbed;
        if let Some(known) = absorbed.iter_mut().find(|former| former.notice == *notice) {
            Arc::make_mut(known).nodes.extend(nodes);
        } else {
            let nodes = nodes.into_iter().collect();
            absorbed.push(Arc::new(FormerMembers { notice: notice.clone(), nodes }));
        }
        Ok(CommandOutcome::Done)
    }
}

fn check_notice(notice: &GiveWayNotice) -> Result<(), CommandRefusal> {
    if notice.is_well_formed() {
        return Ok(());
    }
    Err(CommandRefusal::new(RefusalKind::Invalid, "the notice has no signature of Ed25519"))
}
