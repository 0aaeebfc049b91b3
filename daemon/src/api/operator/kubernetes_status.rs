//! The status of Kubernetes: the units as each node reports them, and the Nodes as the API has them.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_kubernetes::api::nodes::{self, CordonOwner, NodeSummary};
use muster_kubernetes::units::skew_warnings;
use muster_messages::hello::NodeRole;
use muster_messages::operator as wire;
use muster_types::kubernetes::API_SERVER;
use tokio::time::timeout;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::pki::kubernetes_keys::NOT_ENABLED;
use crate::rollout::kubernetes_upgrade::running_units;

/// Time limit for the list of Nodes. With that of the nodes' own answers it is less than an operator waits.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Nodes without a member that are named at a time. A restored snapshot may have thousands.
const MAX_ABANDONED_NODES: usize = 20;

impl OperatorContext {
    pub(super) async fn kubernetes_status(
        &self,
        caller: &CallContext,
        request: wire::KubernetesStatusRequest,
    ) -> Result<wire::KubernetesStatusReply, Status> {
        let state = self.group.state();
        state.kubernetes().ok_or_else(|| Status::failed_precondition(NOT_ENABLED))?;
        let mut nodes = self
            .operations
            .kubernetes_of_all(caller, &state, &request, caller.node_timeout())
            .await;
        // Without a server, the API endpoint would hold the request until the time limit.
        let listed = if nodes.iter().any(may_serve_api) {
            Box::pin(self.node_summaries()).await
        } else {
            Err("no API server is ready".to_owned())
        };
        let api_problem = listed.as_ref().err().cloned().unwrap_or_default();
        let mut summaries = listed.unwrap_or_default();
        for node in &mut nodes {
            node.object = summaries.remove(&node.name).map(object_message);
        }
        let mut warnings = skew_warnings(&running_units(&nodes));
        warnings.extend(abandoned_nodes(&summaries));
        Ok(wire::KubernetesStatusReply { nodes, api_problem, warnings })
    }

    async fn node_summaries(&self) -> Result<BTreeMap<String, NodeSummary>, String> {
        let mut client = self
            .operations
            .kubernetes_client()
            .ok_or("the node that answers runs no Kubernetes")?;
        let listed = timeout(LIST_TIMEOUT, nodes::summaries(&mut client)).await;
        let listed = listed.map_err(|_| format!("no answer within {LIST_TIMEOUT:?}"))?;
        listed.map_err(|error| error.to_string())
    }
}

/// Returns a warning for each Node without a member that is not ready. Muster does not delete it: after a restore its
/// machine may still join, and a ready one may belong to another program.
fn abandoned_nodes(others: &BTreeMap<String, NodeSummary>) -> impl Iterator<Item = String> {
    let unready = others.iter().filter(|(_, node)| node.problem.is_some());
    unready.take(MAX_ABANDONED_NODES).map(|(name, _)| {
        format!(
            "the Node {name} is not ready, and no member has its name. \
             If its machine will not join, run `kubectl delete node {name}`"
        )
    })
}

/// Returns true for a control-plane node whose API server is ready, or may be.
fn may_serve_api(node: &wire::KubernetesNode) -> bool {
    let is_ready =
        |unit: &wire::KubernetesUnit| unit.name == API_SERVER && unit.waiting_for.is_empty();
    node.role() == NodeRole::ControlPlane
        && (!node.unreachable.is_empty() || node.units.iter().any(is_ready))
}

fn object_message(summary: NodeSummary) -> wire::NodeObject {
    let NodeSummary { problem, cordon, kubelet_version, runtime_version } = summary;
    wire::NodeObject {
        problem,
        cordon: cordon.map(cordon_message),
        kubelet_version,
        runtime_version,
    }
}

pub(super) fn cordon_message(cordon: CordonOwner) -> wire::Cordon {
    match cordon {
        CordonOwner::Rollout => wire::Cordon { by_rollout: true, operator: String::new() },
        CordonOwner::Operator(operator) => wire::Cordon { by_rollout: false, operator },
        CordonOwner::Other => wire::Cordon::default(),
    }
}
