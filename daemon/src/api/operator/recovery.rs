//! Operator calls that plan and perform a recovery. They need no leader. [`decide_recovery`] decides.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use muster_messages::node::{TakeOverReply, TakeOverRequest};
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::rollout::RolloutPhase;
use muster_state::{ClusterState, Command, Member, RecoveryPlan, SurvivingNode, decide_recovery};
use muster_types::address::address_strings;
use muster_types::wire::SILENT_NODE_METADATA;
use muster_types::{NodeId, Timeline};
use tonic::Status;

use super::OperatorContext;
use super::context::{CallContext, refusal_status};
use super::fork::describe_forks;
use crate::machine::convert;
use crate::process::clock;
use crate::raft::codec::encode;

/// Time limit for a node's inventory. It reads up to 64 MB of etcd's log.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// Inventories that one call takes at most. `musterctl` waits 30 s.
const MAX_INVENTORIES: usize = 3;

/// Time limit for a takeover.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The control plane as this node finds it, and the decision.
struct Inventory {
    state: Arc<ClusterState>,
    nodes: Vec<wire::NodeInventory>,
    survivors: BTreeMap<NodeId, SurvivingNode>,
    plan: Option<RecoveryPlan>,
}

impl OperatorContext {
    pub(super) async fn plan_recovery(
        &self,
        caller: &CallContext,
        request: wire::PlanRecoveryRequest,
    ) -> Result<wire::PlanRecoveryReply, Status> {
        if !request.keep.is_empty() {
            return self.plan_choice(caller, &request.keep).await;
        }
        let Inventory { state, nodes, plan, .. } = self.inventory(caller).await?;
        Ok(wire::PlanRecoveryReply {
            plan: plan.map(|plan| plan_message(&state, &nodes, &plan)),
            forks: describe_forks(&nodes),
            nodes,
        })
    }

    pub(super) async fn recover(
        &self,
        caller: &CallContext,
        request: wire::RecoverRequest,
    ) -> Result<wire::RecoverReply, Status> {
        if !request.keep.is_empty() {
            return self.choose(caller, &request).await;
        }
        let Inventory { state, nodes, survivors, plan } = self.inventory(caller).await?;
        let Some(plan) = plan else {
            let majority = || "Raft and etcd each have a majority".to_owned();
            let why = describe_forks(&nodes).pop().unwrap_or_else(majority);
            return Err(Status::failed_precondition(format!(
                "{why}, so nothing was changed; see `musterctl health`"
            )));
        };
        let message = plan_message(&state, &nodes, &plan);
        if message.code != request.code {
            return Err(Status::failed_precondition(
                "this is not the code of the current plan, so nothing was changed; run `musterctl recover` \
                 to see it",
            ));
        }
        match plan.raft_source.and_then(|node| survivors.get_key_value(&node)) {
            None => drop(self.operations.propose(Command::Recover(plan.command)).await?),
            Some((node, SurvivingNode { raft, .. })) => {
                let (term, leader, index) = (raft.term, raft.leader.to_vec(), raft.index.0);
                let request =
                    TakeOverRequest { command: encode(&plan.command), term, leader, index };
                let call = OperatorMethod::Recover;
                let TakeOverReply {} = self
                    .operations
                    .call_node_within(caller, *node, call, &request, TAKEOVER_TIMEOUT)
                    .await?;
            }
        }
        Ok(wire::RecoverReply { plan: Some(message) })
    }

    async fn inventory(&self, caller: &CallContext) -> Result<Inventory, Status> {
        let (state, members, nodes) = self.ask_until_settled(caller).await?;
        let survivors = members.iter().zip(&nodes);
        let survivors = survivors.filter_map(|(member, node)| Some((*member, survivor(node)?)));
        let survivors = survivors.collect();
        // A recovery would have one side continue, with the nodes of the other one.
        let answers =
            |name: &str| nodes.iter().any(|node| node.name == name && node.raft.is_some());
        let mut forks = nodes.iter().flat_map(|node| &node.history).flat_map(|it| &it.forks);
        if forks.any(|fork| answers(&fork.node)) {
            return Ok(Inventory { plan: None, state, nodes, survivors });
        }
        let voters = self.group.voter_sets();
        check_not_behind(&nodes, &state.membership_digest(&voters))?;
        let plan = decide_recovery(&state, &voters, &survivors, caller.actor, clock::now_millis());
        Ok(Inventory { plan: plan.map_err(refusal_status)?, state, nodes, survivors })
    }

    /// Returns this node's state, its control plane by name, and the inventory of each node. Begins again if the members
    /// of Raft or etcd change meanwhile.
    async fn ask_until_settled(
        &self,
        caller: &CallContext,
    ) -> Result<(Arc<ClusterState>, Vec<NodeId>, Vec<wire::NodeInventory>), Status> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let state = self.group.state_with_whole_log().await?;
            let (members, nodes) = self.ask_control_plane(caller, &state).await?;
            let own = state.membership_digest(&self.group.voter_sets());
            // Without a leader, this node's log stays as it is.
            let may_follow = attempts < MAX_INVENTORIES && self.group.has_live_leader();
            if !may_follow || check_not_behind(&nodes, &own).is_ok() {
                let members = members.iter().map(|member| member.id).collect();
                return Ok((Arc::clone(&state), members, nodes));
            }
        }
    }

    /// Returns the control-plane members by name, and the inventory of each.
    pub(super) async fn ask_control_plane<'a>(
        &self,
        caller: &CallContext,
        state: &'a ClusterState,
    ) -> Result<(Vec<&'a Member>, Vec<wire::NodeInventory>), Status> {
        let mut members: Vec<_> = state.members().filter(|m| m.is_control_plane()).collect();
        members.sort_by_key(|member| &member.name);
        let answers = join_all(members.iter().map(|member| self.ask(caller, member))).await;
        let nodes = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok((members, nodes))
    }

    /// Asks a node for its inventory. A node that answers with an error is not lost, so there is no plan.
    pub(super) async fn ask(
        &self,
        caller: &CallContext,
        member: &Member,
    ) -> Result<wire::NodeInventory, Status> {
        let call = OperatorMethod::PlanRecovery;
        let found = match self
            .operations
            .call_node_within(
                caller,
                member.id,
                call,
                &wire::PlanRecoveryRequest::default(),
                INVENTORY_TIMEOUT,
            )
            .await
        {
            Ok(found) => found,
            Err(error)
                if error.metadata().contains_key(SILENT_NODE_METADATA)
                    && member.id != self.group.me() =>
            {
                wire::NodeInventory { problem: error.message().to_owned(), ..Default::default() }
            }
            Err(error) => {
                return Err(Status::failed_precondition(format!(
                    "cannot take the inventory of {}; repair that node, or stop its musterd",
                    error.message()
                )));
            }
        };
        let (name, addresses) = (member.name.to_string(), address_strings(&member.addresses));
        Ok(wire::NodeInventory { name, addresses, ..found })
    }
}

/// Refuses to plan with other members than the newest log has: the plan would pass over some.
fn check_not_behind(nodes: &[wire::NodeInventory], own: &[u8]) -> Result<(), Status> {
    let end = |node: &&wire::NodeInventory| node.raft.as_ref().map(convert::log_end);
    match nodes.iter().max_by_key(end).filter(|newest| newest.membership != own) {
        None => Ok(()),
        Some(newest) => Err(Status::failed_precondition(format!(
            "{} knows a newer control plane than this node; run `musterctl recover --endpoint {}`",
            newest.name,
            newest.addresses.first().map_or("ADDRESS", String::as_str)
        ))),
    }
}

/// Returns the node as a survivor; `None` if it did not answer.
fn survivor(node: &wire::NodeInventory) -> Option<SurvivingNode> {
    Some(SurvivingNode {
        leaderless_for: (!node.has_leader).then(|| Duration::from_millis(node.leaderless_ms)),
        raft: convert::log_end(node.raft.as_ref()?),
        etcd: node.etcd.as_ref().map(convert::log_end),
        etcd_serves: node.etcd_serves,
        went_back: node.history.as_ref().is_some_and(|it| it.went_back || it.missed_recovery),
        timeline: Timeline(node.timeline),
    })
}

fn plan_message(
    state: &ClusterState,
    nodes: &[wire::NodeInventory],
    plan: &RecoveryPlan,
) -> wire::RecoveryPlan {
    let name = |node: &NodeId| state.name_or_id(node);
    let names = |nodes: &std::collections::BTreeSet<NodeId>| {
        let mut names: Vec<_> = nodes.iter().map(name).collect();
        names.sort();
        names
    };
    let command = &plan.command;
    let etcd_source = command.etcd_source.as_ref().map_or_default(name);
    let learner = state.etcd().learner().map(name);
    wire::RecoveryPlan {
        code: plan.code(state),
        timeline: command.timeline.0,
        lost: names(&command.lost),
        survivors: names(&command.survivors),
        raft_source: plan.raft_source.as_ref().map_or_default(name),
        raises_revision: nodes.iter().any(|node| node.name == etcd_source && node.raises_revision),
        needs_restore: nodes
            .iter()
            .all(|node| node.etcd.is_none() || Some(&node.name) == learner.as_ref()),
        etcd_source,
        pauses_rollout: state.rollout().is_some_and(|one| one.phase == RolloutPhase::Running),
        ..Default::default()
    }
}
