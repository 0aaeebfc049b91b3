//! Operator calls about nodes: version, status, certificates.

use muster_messages::operator as wire;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::health::conditions;
use crate::health::inputs::InputCost;
use crate::process::clock;
use muster_state::rollout::RolloutPhase;
use muster_state::view::feature_levels;

use crate::process::version::VERSION;

impl OperatorContext {
    pub(super) async fn version(
        &self,
        _: &CallContext,
        _: wire::VersionRequest,
    ) -> Result<wire::VersionReply, Status> {
        let release = self.own_release().await.unwrap_or_default();
        let node = self.operations.name(&self.group.me());
        let state = self.group.state();
        let feature_levels = Some(feature_levels(&state));
        Ok(wire::VersionReply {
            version: VERSION.to_owned(),
            build: crate::process::version::build().to_owned(),
            node,
            release,
            feature_levels,
            machine_authorities: state.machine_authorities(),
            cluster_id: state.birth().map_or_default(|birth| birth.cluster_id.to_string()),
            cluster_name: state.birth().map_or_default(|birth| birth.cluster_name.clone()),
        })
    }

    pub(super) async fn status(
        &self,
        caller: &CallContext,
        _: wire::StatusRequest,
    ) -> Result<wire::StatusReply, Status> {
        let state = self.group.state();
        let refused = muster_state::view::recent_refusals(&state, clock::cluster_now(&state));
        let inputs =
            Box::pin(self.operations.status_inputs(caller, &state, caller.node_timeout())).await;
        let conditions = conditions::evaluate(&inputs, InputCost::Status);
        let mut nodes = inputs.nodes;
        let mut members = Vec::new();
        for status in &mut nodes {
            let id = state.find(&status.name).ok().map(|member| member.id);
            members.extend(id.map(|id| (id, status)));
        }
        self.add_last_lines(caller, members).await;
        let paused = state.rollout().filter(|one| matches!(one.phase, RolloutPhase::Paused(_)));
        let paused_rollout = paused.map_or(0, |one| one.id.0);
        let applicants = muster_state::view::applicants(&state, clock::cluster_now(&state));
        Ok(wire::StatusReply { nodes, refused, paused_rollout, conditions, applicants })
    }

    pub(super) async fn node_status(
        &self,
        caller: &CallContext,
        _: wire::NodeStatusRequest,
    ) -> Result<wire::NodeStatusReply, Status> {
        let node = self.target(caller)?;
        let mut status = self.operations.status_of(caller, node, caller.node_timeout()).await?;
        self.add_last_lines(caller, vec![(node, &mut status)]).await;
        Ok(status)
    }

    /// Returns the authorities, and the certificates of every node that answers.
    pub(super) async fn show_pki(
        &self,
        caller: &CallContext,
        _: wire::ShowPkiRequest,
    ) -> Result<wire::ShowPkiReply, Status> {
        let state = self.operations.current().await?;
        let nodes = self.operations.status_of_all(caller, caller.node_timeout()).await;
        let nodes = nodes.into_iter().map(|node| wire::NodeLeaves {
            node: node.name,
            leaves: node.leaves,
            unreachable: node.unreachable,
        });
        Ok(wire::ShowPkiReply { nodes: nodes.collect(), ..muster_state::view::authorities(&state) })
    }
}
