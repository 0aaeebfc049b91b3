//! An operator's choice between two histories. The nodes of the other one give up their data; the cluster does the rest.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use futures::future::join_all;
use muster_messages::operator as wire;
use muster_state::ClusterState;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::health::history;
use crate::history::survey;

/// Describes each fork that these nodes know, with the commands that end it.
pub(super) fn describe_forks(nodes: &[wire::NodeInventory]) -> Vec<String> {
    let statuses = nodes.iter().filter_map(|it| Some((it.name.as_str(), it.history.as_ref()?)));
    history::forks(&statuses.collect::<Vec<_>>()).into_iter().map(|it| it.text).collect()
}

/// Returns the nodes that conflict with `kept`, each with the changes that only it has.
fn losers(
    nodes: &[wire::NodeInventory],
    kept: &str,
) -> BTreeMap<String, Option<wire::UnsharedChanges>> {
    let mut losers = BTreeMap::new();
    for node in nodes {
        for fork in node.history.iter().flat_map(|history| &history.forks) {
            if node.name == kept {
                losers.insert(fork.node.clone(), fork.other);
            } else if fork.node == kept {
                losers.insert(node.name.clone(), fork.own);
            }
        }
    }
    losers
}

fn refusal(why: &str) -> Status {
    Status::failed_precondition(format!("{why}, so nothing was changed; see `musterctl health`"))
}

impl OperatorContext {
    pub(super) async fn plan_choice(
        &self,
        caller: &CallContext,
        keep: &str,
    ) -> Result<wire::PlanRecoveryReply, Status> {
        let state = self.group.state();
        // The restored side may not know a node that has joined later.
        let known = state.find(keep).ok();
        let kept = known.map_or(keep, |member| member.name.as_str());
        let nodes = self.ask_both_sides(caller, &state, known.map(|member| member.id)).await;
        // After a rotation on one side, the other one answers only a comparison.
        let compared = self.operations.node.history.lock().compared.clone();
        let is_silent = |name: &str| {
            nodes.iter().any(|node| node.name == name && node.raft.is_none())
                && !state.find(name).is_ok_and(|member| compared.contains(&member.id))
        };
        if is_silent(kept) {
            return Err(refusal(&format!("{kept} does not answer")));
        }
        let mut losers = losers(&nodes, kept);
        losers.retain(|name, _| !is_silent(name));
        if losers.is_empty() {
            state.find(keep).map_err(|error| Status::not_found(error.to_string()))?;
            return Err(refusal(&format!("no node that answers has another history than {kept}")));
        }
        let loss = losers.values().flatten().max_by_key(|it| (it.changed_ms, it.etcd_writes));
        let (loss, giving_up) = (loss.copied(), losers.into_keys().collect::<Vec<_>>());
        let sum = digest(&SHA256, format!("{kept} {}", giving_up.join(" ")).as_bytes());
        let code = HEXLOWER.encode(&sum.as_ref()[..4]);
        let plan = wire::RecoveryPlan { code, giving_up, loss, ..Default::default() };
        Ok(wire::PlanRecoveryReply { forks: describe_forks(&nodes), nodes, plan: Some(plan) })
    }

    /// Leaves out a node that answers with an error: in its history this node may be a worker.
    async fn ask_both_sides(
        &self,
        caller: &CallContext,
        state: &ClusterState,
        kept: Option<muster_types::NodeId>,
    ) -> Vec<wire::NodeInventory> {
        let apart = self.group.standing().borrow().apart.clone();
        let members = state
            .members()
            .filter(|it| it.is_control_plane() || Some(it.id) == kept || apart.contains(&it.id));
        let members: Vec<_> = members.collect();
        let answers = join_all(members.iter().map(|member| self.ask(caller, member))).await;
        answers.into_iter().flatten().collect()
    }

    pub(super) async fn choose(
        &self,
        caller: &CallContext,
        request: &wire::RecoverRequest,
    ) -> Result<wire::RecoverReply, Status> {
        let plan = self.plan_choice(caller, &request.keep).await?.plan;
        let plan = plan.filter(|plan| plan.code == request.code);
        let plan = plan.ok_or_else(|| refusal("the two sides have other nodes by now"))?;
        let state = self.group.state();
        let mut nodes = Vec::new();
        for name in &plan.giving_up {
            let unknown =
                |_| refusal(&format!("this node does not know {name}; ask it with --endpoint"));
            nodes.push(state.find(name).map_err(unknown)?.id);
        }
        let operator =
            *caller.actor.operator().ok_or_else(|| refusal("only an operator chooses"))?;
        // This node restarts when it gets the order.
        nodes.sort_by_key(|node| *node == self.group.me());
        for node in nodes {
            let order = Box::pin(survey::order_giving_up(
                &self.operations.node,
                &self.group,
                node,
                operator,
            ));
            order.await.map_err(|error| {
                let (why, name) = (error.message(), state.name_or_id(&node));
                Status::failed_precondition(format!(
                    "{name} keeps its data: {why}; repeat the command, with the address of {name} as --endpoint"
                ))
            })?;
        }
        Ok(wire::RecoverReply { plan: Some(plan) })
    }
}
