//! Promotes and demotes members, and names standbys.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_messages::node::CheckHealthRequest;
use muster_messages::operator as wire;
use muster_services::node::node_client::NodeClient;
use muster_state::command::{ChangeRoles, Promotion, SetStandby};
use muster_state::rollout::{HoldPhase, SlotOperation};
use muster_state::{
    AuditAction, ClusterState, Command, Member, RemovalStep, decide_role_change,
    promotion_obstacles,
};
use muster_types::text::{sanitize, short_lines};
use muster_types::time::whole_millis;
use muster_types::{NodeId, Role};
use tokio::time::timeout;
use tracing::warn;

use super::slot::SlotGuard;
use crate::config::agreed;
use crate::config::role_settings::{self, NodeFileSummary, RoleSettings, healing_obstacle};
use crate::operation_error::{ErrorKind, OperationError};
use crate::operations::context::{Caller, Operations};

/// Time limit for a worker's check of itself. It runs its programs to learn their versions, which takes long on a busy machine.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_mins(1);

/// The same for a worker that gossip has as down.
const DOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// A worker that has confirmed that it can be a control-plane node.
pub(crate) struct CheckedWorker {
    pub(crate) promotion: Promotion,
    /// `None` if its `node.yaml` is unknown.
    pub(crate) file: Option<NodeFileSummary>,
}

/// Refuses a change whose consent was given for another version of the configuration.
fn check_config_version(state: &ClusterState, expected: u64) -> Result<(), OperationError> {
    let current = state.config_version().0;
    if expected == 0 || expected == current {
        return Ok(());
    }
    Err(OperationError::refused(format!(
        "the configuration has changed from version {expected} to {current}, so the node may lose other settings; \
         repeat the command"
    )))
}

/// Lists what a member gains and loses with the other role.
fn settings_message(
    state: &ClusterState,
    member: &Member,
    file: Option<&NodeFileSummary>,
) -> Result<wire::RoleSettings, OperationError> {
    let RoleSettings { gained, changed, lost } = RoleSettings::of(state, member, file)
        .map_err(|why| OperationError::refused(format!("cannot read the configuration: {why}")))?;
    let missing = role_settings::missing_unit_files(state, member);
    if !missing.is_empty() {
        let lines = short_lines(missing);
        let reason =
            format!("in its other role, on {}:\n{lines}\nnothing was changed", member.name);
        let advice =
            "give the file to both roles, or the flag only to one, with `musterctl config edit`";
        return Err(OperationError::refused(reason).with_advice(advice));
    }
    let lines = |paths: BTreeSet<String>| paths.iter().map(|path| sanitize(path)).collect();
    Ok(wire::RoleSettings {
        gains: lines(gained),
        changes: lines(changed),
        removals: lines(lost),
        config_version: state.config_version().0,
    })
}

impl Operations {
    pub(crate) async fn change_role(
        &self,
        caller: &Caller,
        request: &wire::ChangeRoleRequest,
        role: Role,
    ) -> Result<wire::ChangeRoleReply, OperationError> {
        let state = self.before_change().await?;
        let member = state.find(&request.node)?;
        let node = member.id;
        let changed = member.role != role;
        let mut control_planes = state.control_plane_ids();
        let by = caller.actor;
        let decided_index = state.index();
        let mut change = ChangeRoles { demote: None, promote: None, by, decided_index };
        let mut settings = wire::RoleSettings::default();
        let check_version =
            |state: &ClusterState| check_config_version(state, request.if_config_version);
        if changed && role == Role::Worker {
            check_version(&state)?;
            control_planes.remove(&node);
            change.demote = Some(node);
            let evidence = self.removal_evidence(&state, &node).await?;
            decide_role_change(&state, &evidence, &change)?;
            settings =
                settings_message(&state, member, self.node_file(&state, node).await.as_ref())?;
            if !request.dry_run {
                check_version(&self.group.state())?;
                Box::pin(self.demote(caller, node, change)).await?;
            }
        } else if changed {
            control_planes.insert(node);
            state.check_role_change(&change)?;
            check_version(&state)?;
            self.check_control_plane(&state).await?;
            let worker =
                self.check_promotion(&state, member, caller.shorten(CHECK_TIMEOUT)).await?;
            change.promote = Some(worker.promotion);
            state.check_role_change(&change)?;
            settings = settings_message(&state, member, worker.file.as_ref())?;
            if !request.dry_run {
                // The worker may have taken long.
                let state = self.before_change().await?;
                self.check_control_plane(&state).await?;
                check_version(&state)?;
                self.propose(Command::ChangeRoles(change)).await?;
            }
        }
        Ok(wire::ChangeRoleReply {
            name: member.name.to_string(),
            id: node.to_string(),
            changed,
            control_planes: u32::try_from(control_planes.len()).unwrap_or(u32::MAX),
            settings: Some(settings),
        })
    }

    async fn check_control_plane(&self, state: &ClusterState) -> Result<(), OperationError> {
        let observed = self.observe(state, None, Vec::new()).await?;
        let obstacles = promotion_obstacles(state, &observed, None);
        if obstacles.is_empty() {
            return Ok(());
        }
        let reason = format!(
            "a promotion needs every control-plane node, and {}; `musterctl status` has the next step. Only a machine \
             that is gone for good needs `musterctl node demote` first",
            obstacles.join(", ")
        );
        Err(OperationError::unavailable(reason).not_begun())
    }

    /// Checks that a worker has the cluster's release, and lets it check its programs, ports and disk.
    pub(crate) async fn check_promotion(
        &self,
        state: &ClusterState,
        worker: &Member,
        limit: Duration,
    ) -> Result<CheckedWorker, OperationError> {
        let Member { id: node, name, version, .. } = worker;
        let unfit = |why: &str| format!("{name} cannot be a control-plane node: {why}");
        let convergences = state.convergences(self.group.deadline_time());
        if convergences.iter().flat_map(|one| &one.behind).any(|behind| behind.node == *node)
            || !state.members().any(|other| other.is_control_plane() && other.version == *version)
        {
            let why = "it runs another release than the control plane; see `musterctl members`";
            return Err(OperationError::refused(unfit(why)));
        }
        let promotion_after = Some(state.demoted_index(node).0);
        let mut client = NodeClient::new(self.node.endpoint.channel(*node));
        let request = CheckHealthRequest { promotion_after, ..CheckHealthRequest::default() };
        let limit = if self.is_down(node) { limit.min(DOWN_TIMEOUT) } else { limit };
        let reply = match timeout(limit, client.check_health(request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Err(_) if !self.is_down(node) => {
                let reason = format!(
                    "{name} is up, but has not finished its check in {} s; see `musterctl processes -n {name}`",
                    limit.as_secs()
                );
                return Err(OperationError::unavailable(reason).not_begun());
            }
            _ => return Err(OperationError::unavailable(unfit("it does not answer")).not_begun()),
        };
        if !reply.refusal.is_empty() {
            return Err(OperationError::refused(unfit(&sanitize(&reply.refusal))));
        }
        let promotion = Promotion { node: *node, feature_level: reply.feature_level.into() };
        let file = NodeFileSummary::decode(&reply.node_file);
        Ok(CheckedWorker {
            promotion,
            file: file.or_else(|| NodeFileSummary::recorded(state, node)),
        })
    }

    async fn demote(
        &self,
        caller: &Caller,
        node: NodeId,
        change: ChangeRoles,
    ) -> Result<(), OperationError> {
        let mut slot = Box::pin(self.take_slot(caller, node, SlotOperation::Demote, false)).await?;
        let result = self.demote_in_slot(caller, node, change, &mut slot).await;
        // Otherwise the commit may still follow.
        if !result.as_ref().is_err_and(|error| error.kind == ErrorKind::Unavailable) {
            slot.leave(HoldPhase::Away).await;
        }
        result
    }

    async fn demote_in_slot(
        &self,
        caller: &Caller,
        node: NodeId,
        change: ChangeRoles,
        slot: &mut SlotGuard,
    ) -> Result<(), OperationError> {
        let state = self.before_change().await?;
        let change = ChangeRoles { decided_index: state.index(), ..change };
        let evidence = self.removal_evidence(&state, &node).await?;
        let steps = decide_role_change(&state, &evidence, &change)?;
        let command = Command::ChangeRoles(change);
        // Raft's leader performs the other steps when it gets the command.
        let Some(&RemovalStep::RemoveEtcdMember { member_id }) = steps.first() else {
            slot.begin().await?;
            return self.propose(command).await.map(drop);
        };
        let subject = format!("node {}", self.name(&node));
        let action = self.record_audit(caller, AuditAction::DemoteNode, &subject).await?;
        let demotion = async {
            slot.begin().await?;
            self.remove_etcd_member(&state, node, member_id, false).await?;
            self.propose(command).await.map(drop)
        };
        action.finish_if_failed(Box::pin(demotion).await).await
    }

    pub(crate) async fn set_standby(
        &self,
        caller: &Caller,
        request: wire::SetStandbyRequest,
    ) -> Result<wire::SetStandbyReply, OperationError> {
        let (node, outcome) = self.check_standby(caller, &request).await?;
        let set = SetStandby { node, is_standby: request.is_standby, by: caller.actor };
        self.propose(Command::SetStandby(set)).await?;
        let state = self.current().await?;
        if request.is_standby {
            // Healing may begin now, before the leader has asked the nodes.
            if let Err(error) = self.record_node_files(&state).await {
                warn!(
                    reason = error.reason,
                    "node.yaml is not recorded; the leader tries it again"
                );
            }
        }
        Ok(wire::SetStandbyReply {
            standbys: standby_names(&state).into_iter().collect(),
            ..outcome
        })
    }

    /// Returns the member that the request names, and the reply to it. Changes nothing.
    pub(crate) async fn check_standby(
        &self,
        caller: &Caller,
        request: &wire::SetStandbyRequest,
    ) -> Result<(NodeId, wire::SetStandbyReply), OperationError> {
        let state = self.before_change().await?;
        let member = state.find(&request.node)?;
        let grace = agreed::of_state(&state).ok().and_then(|config| config.healing_grace_period());
        let grace_period_ms = grace.map_or(0, whole_millis);
        let mut outcome = wire::SetStandbyReply { grace_period_ms, ..Default::default() };
        let mut standbys = standby_names(&state);
        if request.is_standby {
            state.check_standby(&member.id)?;
            // The admin learns of a missing program now, and not when the standby is needed.
            let worker =
                self.check_promotion(&state, member, caller.shorten(CHECK_TIMEOUT)).await?;
            check_config_version(&self.group.state(), request.if_config_version)?;
            outcome.settings = Some(settings_message(&state, member, worker.file.as_ref())?);
            let obstacle = healing_obstacle(&state, member, worker.file.as_ref());
            outcome.obstacle = sanitize(&obstacle.unwrap_or_default());
            standbys.insert(member.name.to_string());
        } else {
            standbys.remove(member.name.as_str());
        }
        outcome.standbys = standbys.into_iter().collect();
        Ok((member.id, outcome))
    }
}

fn standby_names(state: &ClusterState) -> BTreeSet<String> {
    state.standbys().map(|one| one.name.to_string()).collect()
}
