//! Operator calls about nodes: version, status, certificates.

use std::time::Duration;

use futures::future::join_all;
use muster_gossip::LivenessState;
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::ClusterState;
use muster_types::NodeId;
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use super::forward::NODE_TIMEOUT;
use crate::health::blocked_ports::probing_workers;
use crate::health::conditions;
use crate::health::inputs::InputCost;
use crate::process::clock;
use muster_state::rollout::RolloutPhase;
use muster_state::view::feature_levels;

use crate::process::version::VERSION;

/// Time limit for a node that is alive to answer with its probes, which take up to two seconds.
const PROBES_TIMEOUT: Duration = Duration::from_secs(6);

impl OperatorContext {
    pub(super) async fn version(
        &self,
        _: &CallContext,
        _: wire::VersionRequest,
    ) -> Result<wire::VersionReply, Status> {
        let release = self.own_release().await.unwrap_or_default();
        let node = self.name(&self.group.me());
        let feature_levels = Some(feature_levels(&self.group.state()));
        Ok(wire::VersionReply {
            version: VERSION.to_owned(),
            build: crate::process::version::build().to_owned(),
            node,
            release,
            feature_levels,
            machine_authorities: self.group.state().machine_authorities(),
        })
    }

    pub(super) async fn status(
        &self,
        caller: &CallContext,
        _: wire::StatusRequest,
    ) -> Result<wire::StatusReply, Status> {
        let state = self.group.state();
        let refused = muster_state::view::recent_refusals(&state, clock::cluster_now(&state));
        let inputs = Box::pin(self.status_inputs(caller, &state, caller.node_timeout())).await;
        let conditions = conditions::evaluate(&inputs, InputCost::Status);
        let mut nodes = inputs.nodes;
        let mut members = Vec::new();
        for status in &mut nodes {
            let id = state.find(&status.name).ok().map(|member| member.id);
            members.extend(id.map(|id| (id, status)));
        }
        self.add_last_lines(&caller.key, members).await;
        let paused = state.rollout().filter(|one| matches!(one.phase, RolloutPhase::Paused(_)));
        let paused_rollout = paused.map_or(0, |one| one.id.0);
        let applicants = muster_state::view::applicants(&state, clock::cluster_now(&state));
        Ok(wire::StatusReply { nodes, refused, paused_rollout, conditions, applicants })
    }

    /// Returns the statuses of all members, ordered by name. One without an answer within `limit` is unreachable.
    pub(super) async fn status_of_all(
        &self,
        caller: &CallContext,
        limit: Duration,
    ) -> Vec<wire::NodeStatusReply> {
        let state = self.group.state();
        let answers =
            self.call_members(caller, &state, |node| self.status_of(caller, node, limit)).await;
        let nodes = answers.into_iter().map(|(member, answer)| {
            let name = member.name.to_string();
            match answer {
                // Checks look up a node's role by its name, so it must not claim another.
                Ok(status) => wire::NodeStatusReply { name, stop_reason: String::new(), ..status },
                Err(status) => wire::NodeStatusReply {
                    name,
                    stop_reason: state.stop_reason(&member.id).unwrap_or_default().to_owned(),
                    unreachable: status.message().to_owned(),
                    ..Default::default()
                },
            }
        });
        nodes.collect()
    }

    pub(super) async fn node_status(
        &self,
        caller: &CallContext,
        _: wire::NodeStatusRequest,
    ) -> Result<wire::NodeStatusReply, Status> {
        let node = self.target(caller)?;
        let mut status = self.status_of(caller, node, caller.node_timeout()).await?;
        self.add_last_lines(&caller.key, vec![(node, &mut status)]).await;
        Ok(status)
    }

    /// Returns the status of one node, with its clock offset to this node.
    pub(super) async fn status_of(
        &self,
        caller: &CallContext,
        node: NodeId,
        limit: Duration,
    ) -> Result<wire::NodeStatusReply, Status> {
        let request = wire::NodeStatusRequest::default();
        let before = clock::now_millis().as_millis();
        let mut status: wire::NodeStatusReply = self
            .call_node_within(limit, &caller.key, node, (OperatorMethod::NodeStatus, &request))
            .await?;
        let after = clock::now_millis().as_millis();
        // As in NTP: assumes that the reply was made in the middle of the round trip.
        status.clock_offset_ms = status.clock_ms.saturating_sub(i64::midpoint(before, after));
        Ok(status)
    }

    /// Returns the workers that probe for one check.
    pub(super) fn probing_workers(&self, state: &ClusterState) -> Vec<NodeId> {
        let all = state.members().filter(|m| !m.is_control_plane()).map(|m| m.id).collect();
        probing_workers(all, rand::random(), |worker| self.is_alive(worker))
    }

    fn is_alive(&self, node: &NodeId) -> bool {
        *node == self.group.me()
            || self.liveness().get(node).is_some_and(|seen| seen.state == LivenessState::Alive)
    }

    /// Returns the statuses of those `nodes` that answer, each with its probes, and the names of the others.
    pub(super) async fn probes_of(
        &self,
        caller: &CallContext,
        nodes: Vec<NodeId>,
    ) -> (Vec<wire::NodeStatusReply>, Vec<String>) {
        let request = wire::NodeStatusRequest { probe_ports: true };
        let patience = caller.shorten(PROBES_TIMEOUT).max(NODE_TIMEOUT);
        let mut asked = Vec::new();
        for node in &nodes {
            let limit = if self.is_alive(node) { patience } else { NODE_TIMEOUT };
            let call = (OperatorMethod::NodeStatus, &request);
            asked.push(self.call_node_within(limit, &caller.key, *node, call));
        }
        let (mut statuses, mut silent) = (Vec::new(), Vec::new());
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            // A node must not claim the name of another one.
            let name = self.name(node);
            match reply {
                Ok(status) => statuses.push(wire::NodeStatusReply { name, ..status }),
                Err(_) => silent.push(name),
            }
        }
        (statuses, silent)
    }

    /// Returns the authorities, and the certificates of every node that answers.
    pub(super) async fn show_pki(
        &self,
        caller: &CallContext,
        _: wire::ShowPkiRequest,
    ) -> Result<wire::ShowPkiReply, Status> {
        let state = self.current().await?;
        let nodes = self.status_of_all(caller, caller.node_timeout()).await;
        let nodes = nodes.into_iter().map(|node| wire::NodeLeaves {
            node: node.name,
            leaves: node.leaves,
            unreachable: node.unreachable,
        });
        Ok(wire::ShowPkiReply { nodes: nodes.collect(), ..muster_state::view::authorities(&state) })
    }
}
