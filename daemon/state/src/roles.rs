//! Promotion and demotion: a member changes its role, and keeps its identity and its Node. A demotion has the checks and
//! the steps of a [removal](crate::decide_removal). After a promotion, Raft and etcd add the node as after a join.
//!
//! A demoted node erases its Raft log and its votes. So it is promoted again only after it has done that, and while all
//! voters know of its demotion: otherwise one of them could count its empty log as that of the former voter.

mod healing;
#[cfg(test)]
mod simulation;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_messages::OperatorMethod;
use muster_types::etcd::EtcdGeneration;
use muster_types::{LogIndex, NodeId, Role, Timeline};
use serde::{Deserialize, Serialize};

pub use self::healing::{healing_obstacles, silent_voters};
use crate::command::{
    AdmitMember, ChangeRoles, Promotion, RecordNodeFile, RemoveMember, SetStandby,
};
use crate::rollout::{RolloutObservation, SettleTime, SlotClaim, SlotOperation};
use crate::{
    ApplyContext, AuditAction, AuditActor, ClusterState, CommandOutcome, CommandRefusal, Member,
    QuorumEvidence, RefusalKind, RemovalStep, decide_removal,
};

/// Bytes of the summary of one `node.yaml`. That of a usual machine has less than 2 KiB.
const MAX_NODE_FILE: usize = 64 << 10;

/// The age of a node's knowledge of the roles. A replica that replays the log passes through old ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RolesVersion {
    /// A recovery may lose the last changes.
    pub timeline: Timeline,
    /// Log index of the last promotion or demotion; 0 for none.
    pub index: LogIndex,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Roles {
    changed_index: LogIndex,
    /// The workers that were control-plane nodes.
    demoted: BTreeMap<NodeId, Demotion>,
    standbys: BTreeSet<NodeId>,
    /// The summaries of the `node.yaml` of control-plane nodes and standbys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    node_files: BTreeMap<NodeId, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Demotion {
    index: LogIndex,
    /// That of its last member of etcd. The next member needs another peer URL.
    etcd_generation: EtcdGeneration,
}

impl Roles {
    pub(super) fn forget(&mut self, node: &NodeId) {
        self.demoted.remove(node);
        self.standbys.remove(node);
        self.node_files.remove(node);
    }
}

fn not_now(message: String) -> CommandRefusal {
    CommandRefusal::new(RefusalKind::NotNow, message)
}

/// Decides if roles may change now. Returns the steps of the demotion; the last one is the commit.
pub fn decide_role_change(
    state: &ClusterState,
    evidence: &QuorumEvidence,
    change: &ChangeRoles,
) -> Result<Vec<RemovalStep>, CommandRefusal> {
    state.check_role_change(change)?;
    let Some(node) = change.demote else { return Ok(vec![RemovalStep::Commit]) };
    if change.by == AuditActor::Cluster && evidence.answers(&node) {
        return Err(not_now(format!("{} answers again", state.name_or_id(&node))));
    }
    Ok(decide_removal(state, evidence, &RemoveMember::new(node, change.by))?.steps)
}

/// Returns the reasons why the control plane cannot take another node now. It may lack the node `replaced`.
///
/// A ready node has applied the whole log. And etcd adds no member while a voter is down.
pub fn promotion_obstacles(
    state: &ClusterState,
    observed: &RolloutObservation,
    replaced: Option<NodeId>,
) -> Vec<String> {
    let others = state.control_plane_ids().into_iter().filter(|node| Some(*node) != replaced);
    let problems = others.filter_map(|node| {
        let problem = match observed.nodes.get(&node) {
            Some(health) => health.problem(SettleTime(Duration::ZERO))?,
            None => "does not answer".to_owned(),
        };
        Some(format!("{} {problem}", state.name_or_id(&node)))
    });
    problems.collect()
}

impl ClusterState {
    pub fn roles_version(&self) -> RolesVersion {
        RolesVersion { timeline: self.timeline(), index: self.roles.changed_index }
    }

    /// Log index of a worker's demotion; 0 for one that has always been a worker.
    pub fn demoted_index(&self, node: &NodeId) -> LogIndex {
        self.roles.demoted.get(node).map_or_default(|demotion| demotion.index)
    }

    /// The workers that may replace a silent control-plane node.
    pub fn standbys(&self) -> impl Iterator<Item = &Member> {
        self.roles.standbys.iter().filter_map(|node| self.member(node))
    }

    pub fn is_standby(&self, node: &NodeId) -> bool {
        self.roles.standbys.contains(node)
    }

    /// Returns the last [`RecordNodeFile::summary`] of a control-plane node or a standby.
    pub fn node_file(&self, node: &NodeId) -> Option<&str> {
        self.roles.node_files.get(node).map(String::as_str)
    }

    /// Chooses the role of a machine that takes any. The founding token is on every machine, so it gives a worker.
    pub fn role_by_need(&self, admit: &AdmitMember) -> Role {
        if let Some(member) = self.member(&crate::node_id(&admit.public_key)) {
            return member.role;
        }
        let Some(token) = self.token(&admit.token).filter(|token| !token.founding) else {
            return Role::Worker;
        };
        let founders = self.birth().map_or(0, |birth| birth.founders.len());
        let is_needed = self.control_plane_ids().len() < founders
            && token.grant.roles.contains(&Role::ControlPlane);
        if is_needed || !token.grant.roles.contains(&Role::Worker) {
            Role::ControlPlane
        } else {
            Role::Worker
        }
    }

    /// Checks all that the state alone decides.
    pub fn check_role_change(&self, change: &ChangeRoles) -> Result<(), CommandRefusal> {
        self.authorize_actor(&change.by, OperatorMethod::ChangeRole)?;
        self.check_feature_level(crate::feature_level::ROLE_CHANGES)?;
        if self.roles.changed_index > change.decided_index {
            return Err(not_now("another role has just changed; repeat the command".to_owned()));
        }
        // Its plan and its stages depend on the roles.
        if let Some(rollout) = self.rollout() {
            let kind = if rollout.disruption.is_routine() {
                RefusalKind::NotNow
            } else {
                RefusalKind::Conflict
            };
            let message = format!(
                "no role changes during a rollout, and rollout {} is not over; see `musterctl rollout status`",
                rollout.id
            );
            return Err(CommandRefusal::new(kind, message));
        }
        if let Some(node) = change.demote {
            self.check_demotion(node, change)?;
        } else {
            self.check_no_restore()?;
            self.may_disrupt(SlotClaim::Cluster)?;
        }
        change.promote.map_or(Ok(()), |promotion| self.check_promotion(promotion))
    }

    fn member_with_role(&self, node: &NodeId, role: Role) -> Result<&Member, CommandRefusal> {
        let member = self.find(&node.to_string())?;
        if member.role == role {
            return Ok(member);
        }
        let message = format!("{} is a {} node; see `musterctl members`", member.name, member.role);
        Err(CommandRefusal::new(RefusalKind::Stale, message))
    }

    fn check_demotion(&self, node: NodeId, change: &ChangeRoles) -> Result<(), CommandRefusal> {
        self.member_with_role(&node, Role::ControlPlane)?;
        let operation = &SlotOperation::Demote;
        self.may_disrupt(SlotClaim::Call { node, operation, accepts_outage: false })?;
        if let Some(hold) = self.slot_holds().first().filter(|_| change.by == AuditActor::Cluster) {
            return Err(not_now(self.describe_hold(hold)));
        }
        self.check_departure(&RemoveMember::new(node, change.by), change.decided_index)
    }

    fn check_promotion(&self, promotion: Promotion) -> Result<(), CommandRefusal> {
        let Member { name, version, .. } = self.member_with_role(&promotion.node, Role::Worker)?;
        if promotion.feature_level < self.feature_level() {
            let message = format!("{name} has the older musterd {version}; upgrade it first");
            return Err(CommandRefusal::new(RefusalKind::Outdated, message));
        }
        if self.etcd().leftover_members().any(|(node, _)| *node == promotion.node) {
            return Err(not_now(format!("etcd has not removed the former member of {name} yet")));
        }
        Ok(())
    }

    pub(super) fn change_roles(
        &mut self,
        at: ApplyContext,
        change: &ChangeRoles,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.check_role_change(change)?;
        if let Some(node) = change.demote {
            self.demote(at, node);
        }
        if let Some(promotion) = change.promote {
            self.promote(at, promotion);
        }
        self.roles.changed_index = at.index;
        Ok(CommandOutcome::Done)
    }

    fn demote(&mut self, at: ApplyContext, node: NodeId) {
        let plan = self.etcd.node(&node);
        let etcd_generation = plan.map_or(EtcdGeneration::FIRST, |plan| plan.generation);
        self.roles.demoted.insert(node, Demotion { index: at.index, etcd_generation });
        self.roles.node_files.remove(&node);
        self.add_key_holder(&node);
        self.etcd.remove_node(&node, self.feature_level() < crate::feature_level::ONE_HISTORY);
        self.checkpoints.remove(&node);
        self.remove_from_rollout(at, &node, false);
        if let Some(member) = self.members.get_mut(&node) {
            (member.role, member.feature_level, member.etcd) = (Role::Worker, None, None);
        }
    }

    fn promote(&mut self, at: ApplyContext, Promotion { node, feature_level }: Promotion) {
        let former = self.roles.demoted.remove(&node).map(|demotion| demotion.etcd_generation);
        self.roles.standbys.remove(&node);
        self.remove_key_holder(&node);
        self.progress.forget(&node);
        if let Some(member) = self.members.get_mut(&node) {
            (member.role, member.feature_level) = (Role::ControlPlane, Some(feature_level));
            self.etcd.add_node_after(at, member, former);
        }
    }

    /// Refuses a standby that is no worker.
    pub fn check_standby(&self, node: &NodeId) -> Result<(), CommandRefusal> {
        self.member_with_role(node, Role::Worker).map(drop)
    }

    pub(super) fn set_standby(
        &mut self,
        set: &SetStandby,
    ) -> Result<CommandOutcome, CommandRefusal> {
        self.authorize_actor(&set.by, OperatorMethod::SetStandby)?;
        let has_changed = if set.is_standby {
            self.check_standby(&set.node)?;
            self.roles.standbys.insert(set.node)
        } else {
            self.roles.standbys.remove(&set.node)
        };
        if has_changed && !set.is_standby {
            self.roles.node_files.remove(&set.node);
        }
        Ok(if has_changed { CommandOutcome::Done } else { CommandOutcome::Unchanged })
    }

    pub(super) fn record_node_file(
        &mut self,
        RecordNodeFile { node, summary }: &RecordNodeFile,
    ) -> Result<CommandOutcome, CommandRefusal> {
        if !self.is_standby(node) {
            self.member_with_role(node, Role::ControlPlane)?;
        }
        if summary.len() > MAX_NODE_FILE {
            let message = format!("its settings have more than {MAX_NODE_FILE} bytes");
            return Err(CommandRefusal::new(RefusalKind::Invalid, message));
        }
        let before = self.roles.node_files.insert(*node, summary.clone());
        let has_changed = before.as_ref() != Some(summary);
        Ok(if has_changed { CommandOutcome::Done } else { CommandOutcome::Unchanged })
    }

    pub(super) fn describe_standby(&self, set: &SetStandby) -> String {
        let is = if set.is_standby { "a" } else { "no" };
        format!("node {} is {is} standby", self.name_or_id(&set.node))
    }

    /// Describes a change of roles for the audit log.
    pub(super) fn describe_roles(&self, change: &ChangeRoles) -> (AuditAction, String) {
        let name = |node| self.actor_name(&AuditActor::Node(node));
        match (change.demote.map(name), change.promote.map(|promotion| name(promotion.node))) {
            (Some(old), Some(new)) => (AuditAction::ReplaceNode, format!("{old} by {new}")),
            (Some(old), None) => (AuditAction::DemoteNode, old),
            (None, new) => (AuditAction::PromoteNode, new.unwrap_or_default()),
        }
    }
}
