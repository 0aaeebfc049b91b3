//! Gathers the inputs of [`crate::rollout::kubernetes_upgrade`] from all nodes.

use std::collections::BTreeSet;

use futures::future::join_all;
use muster_gossip::LivenessState;
use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_state::command::StartRollout;
use muster_state::rollout::Disruption;
use muster_types::kubernetes::CONTAINERD;

use crate::operation_error::OperationError;
use crate::operations::context::{Caller, Operations};
use crate::operations::node_calls::NODE_TIMEOUT;
use crate::rollout::kubernetes_upgrade::{
    check_all_asked, complete_plan, drain_for_runtime, kubernetes_of_plan, outdated_components,
};
use crate::rollout::orders::also_leaves;

impl Operations {
    /// Refuses a plan that would break the skew policy of Kubernetes. Returns warnings: removed APIs that are in use,
    /// and nodes that could not be checked. Adds the stages and the drains that the plan needs.
    pub(crate) async fn check_kubernetes_upgrade(
        &self,
        caller: &Caller,
        state: &ClusterState,
        plan: &mut StartRollout,
        upgrade: &wire::disruption::Upgrade,
    ) -> Result<Vec<String>, OperationError> {
        let target = kubernetes_of_plan(state, plan);
        let stored = match &plan.disruption {
            Disruption::Upgrade { release } => self.participant.releases.staged(release).await,
            _ => None,
        };
        let versions = stored.as_ref().map(|stored| stored.manifest().program_versions());
        let runtime = versions.and_then(|all| all.get(CONTAINERD)?.as_ref().map(Into::into));
        let mut request = wire::KubernetesStatusRequest::default();
        match (target, &plan.disruption) {
            (Some(target), _) => request.next_minor = target.minor,
            (None, Disruption::Rollback { release }) if state.kubernetes().is_some() => {
                request.rollback_of = release.as_bytes().to_vec();
                request.also_leaves = also_leaves(state, release);
            }
            (None, _) if runtime.is_some() && state.kubernetes().is_some() => {
                let nodes = self.kubernetes_of_all(caller, state, &request, NODE_TIMEOUT).await;
                let drained =
                    drain_for_runtime((state, plan), (&nodes, runtime), upgrade.skips_drain);
                return Ok(Vec::from_iter(drained));
            }
            (None, _) => return Ok(Vec::new()),
        }
        let mut nodes = self.kubernetes_of_all(caller, state, &request, NODE_TIMEOUT).await;
        check_all_asked(&nodes, &self.names_of_down(state))?;
        if target.is_none() {
            Box::pin(self.add_own_conditions(caller, state, &mut nodes)).await;
        }
        let mut warnings = complete_plan(state, plan, upgrade, &nodes)?;
        warnings.extend(drain_for_runtime((state, plan), (&nodes, runtime), upgrade.skips_drain));
        if let Some(target) = target {
            let brings = |name: &str| {
                stored
                    .as_ref()
                    .is_some_and(|stored| stored.manifest().program_versions().contains_key(name))
            };
            let etcd = state.members().filter_map(|member| member.etcd.as_ref()?.version.parse());
            warnings.extend(outdated_components((&nodes, etcd), target, brings));
        }
        Ok(warnings)
    }

    /// Returns the names of the members that gossip has declared down.
    fn names_of_down(&self, state: &ClusterState) -> BTreeSet<String> {
        let liveness = self.liveness();
        let down = liveness.iter().filter(|(_, seen)| seen.state == LivenessState::Down);
        down.map(|(node, _)| state.name_or_id(node)).collect()
    }

    /// Adds the condition that each control-plane node waits for. It may lie outside of Kubernetes.
    async fn add_own_conditions(
        &self,
        caller: &Caller,
        state: &ClusterState,
        nodes: &mut [wire::KubernetesNode],
    ) {
        let mut names = Vec::new();
        let mut asked = Vec::new();
        for id in state.control_plane_ids() {
            names.push(state.name_or_id(&id));
            asked.push(self.status_of(caller, id, NODE_TIMEOUT));
        }
        let answers = join_all(asked).await;
        for (name, answer) in names.into_iter().zip(answers) {
            let found = nodes.iter_mut().find(|node| node.name == name);
            if let (Some(node), Ok(status)) = (found, answer)
                && !status.ready
            {
                node.waiting_for = status.waiting_for;
            }
        }
    }
}
