//! Asks the members for their status, and for that of their units of Kubernetes.

use super::node_calls::NODE_TIMEOUT;
use crate::health::blocked_ports::probing_workers;
use crate::operations::context::{Caller, Operations};
use crate::process::clock;
use futures::future::join_all;
use muster_gossip::LivenessState;
use muster_kubernetes::api::KubernetesApiClient;
use muster_kubernetes::spec::KeyFile;
use muster_messages::hello::NodeRole;
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::ClusterState;
use muster_state::Member;
use muster_types::NodeId;
use muster_types::limits::MAX_VERSION;
use muster_types::text::{sanitize, sanitize_within};
use std::collections::HashMap;
use std::time::Duration;
use tonic::Status;

/// Time limit for a node that is alive to answer with its probes, which take up to two seconds.
const PROBES_TIMEOUT: Duration = Duration::from_secs(6);

/// Units that are taken from one node's answer: more than any version has.
const MAX_UNITS: usize = 16;

/// Warnings, and floating addresses, that are taken from one control-plane node.
const MAX_UPGRADE_WARNINGS: usize = 20;

impl Operations {
    /// Returns the statuses of all members, ordered by name. One without an answer within `limit` is unreachable.
    pub(crate) async fn status_of_all(
        &self,
        caller: &Caller,
        limit: Duration,
    ) -> Vec<wire::NodeStatusReply> {
        let state = self.group.state();
        let answers =
            self.call_members(caller, &state, |node| self.status_of(caller, node, limit)).await;
        let nodes = answers.into_iter().map(|(member, answer)| {
            let name = member.name.to_string();
            match answer {
                // Checks look up a node's role by its name, so it must not claim another.
                Ok(mut status) => {
                    // Readers take any list of charts for the leader's.
                    if let Some(config) =
                        status.config.as_mut().filter(|_| !member.is_control_plane())
                    {
                        config.charts.clear();
                    }
                    wire::NodeStatusReply { name, stop_reason: String::new(), ..status }
                }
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

    /// Returns the status of one node, with its clock offset to this node.
    pub(crate) async fn status_of(
        &self,
        caller: &Caller,
        node: NodeId,
        limit: Duration,
    ) -> Result<wire::NodeStatusReply, Status> {
        let request = wire::NodeStatusRequest::default();
        let before = clock::now_millis().as_millis();
        let mut status: wire::NodeStatusReply = self
            .call_node_within(caller, node, OperatorMethod::NodeStatus, &request, limit)
            .await?;
        let after = clock::now_millis().as_millis();
        // As in NTP: assumes that the reply was made in the middle of the round trip.
        status.clock_offset_ms = status.clock_ms.saturating_sub(i64::midpoint(before, after));
        Ok(status)
    }

    /// Returns the workers that probe for one check.
    pub(crate) fn probing_workers(&self, state: &ClusterState) -> Vec<NodeId> {
        let all = state.members().filter(|m| !m.is_control_plane()).map(|m| m.id).collect();
        probing_workers(all, rand::random(), |worker| self.is_alive(worker))
    }

    fn is_alive(&self, node: &NodeId) -> bool {
        *node == self.group.me()
            || self.liveness().get(node).is_some_and(|seen| seen.state == LivenessState::Alive)
    }

    /// Returns the statuses of those `nodes` that answer, each with its probes, and the names of the others.
    pub(crate) async fn probes_of(
        &self,
        caller: &Caller,
        nodes: Vec<NodeId>,
    ) -> (Vec<wire::NodeStatusReply>, Vec<String>) {
        let request = wire::NodeStatusRequest { probe_ports: true };
        let patience = caller.shorten(PROBES_TIMEOUT).max(NODE_TIMEOUT);
        let mut asked = Vec::new();
        for node in &nodes {
            let limit = if self.is_alive(node) { patience } else { NODE_TIMEOUT };
            let call = OperatorMethod::NodeStatus;
            asked.push(self.call_node_within(caller, *node, call, &request, limit));
        }
        let mut statuses = Vec::new();
        let mut silent = Vec::new();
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

    /// Returns a client of the API; `None` while this node runs no Kubernetes.
    pub(crate) fn kubernetes_client(&self) -> Option<KubernetesApiClient> {
        let specs = self.node.status.get(|node| node.kubernetes.specs.clone())?;
        Some(KubernetesApiClient::local(&specs, KeyFile::AdminClient))
    }

    /// Returns the reports of all members, ordered by name. `limit` is the time for each.
    pub(crate) async fn kubernetes_of_all(
        &self,
        caller: &Caller,
        state: &ClusterState,
        request: &wire::KubernetesStatusRequest,
        limit: Duration,
    ) -> Vec<wire::KubernetesNode> {
        let method = OperatorMethod::KubernetesStatus;
        let call = |node| self.call_node_within(caller, node, method, request, limit);
        let answers = self.call_members(caller, state, call).await;
        answers.into_iter().map(|(member, answer)| node_message(member, answer)).collect()
    }
}

/// One node must not make the reply about all too large.
fn known_programs(mut versions: HashMap<String, String>) -> HashMap<String, String> {
    versions.retain(|name, version| {
        (name == muster_types::kubernetes::KUBELET
            || name == muster_types::kubernetes::API_SERVER
            || muster_release::VERSIONED_PROGRAMS.contains(&name.as_str()))
            && version.len() <= MAX_VERSION
    });
    versions
}

fn node_message(
    member: &Member,
    answer: Result<wire::KubernetesNode, Status>,
) -> wire::KubernetesNode {
    let unreachable = answer.as_ref().err().map(|status| sanitize(status.message()));
    let wire::KubernetesNode {
        units,
        waiting_for,
        upgrade_warnings,
        rollback_version,
        rollback_runtime,
        rollback_target,
        floating_addresses,
        kept_programs,
        program_versions,
        ..
    } = answer.unwrap_or_default();
    let max = if member.is_control_plane() { MAX_UPGRADE_WARNINGS } else { 0 };
    let units = units.into_iter().take(MAX_UNITS).map(|unit| wire::KubernetesUnit {
        name: sanitize_within(&unit.name, MAX_VERSION),
        phase: unit.phase,
        version: sanitize_within(&unit.version, MAX_VERSION),
        waiting_for: sanitize(&unit.waiting_for),
    });
    wire::KubernetesNode {
        name: member.name.to_string(),
        role: NodeRole::from(member.role).into(),
        unreachable: unreachable.unwrap_or_default(),
        waiting_for: sanitize(&waiting_for),
        units: units.collect(),
        object: None,
        kept_programs: known_programs(kept_programs),
        program_versions: known_programs(program_versions),
        rollback_runtime: sanitize_within(&rollback_runtime, MAX_VERSION),
        rollback_version: sanitize_within(&rollback_version, MAX_VERSION),
        rollback_target,
        floating_addresses: floating_addresses
            .iter()
            .take(max)
            .map(|text| sanitize(text))
            .collect(),
        upgrade_warnings: upgrade_warnings.iter().take(max).map(|text| sanitize(text)).collect(),
    }
}

pub(crate) fn config_status_of(node: wire::NodeStatusReply) -> wire::NodeConfigStatus {
    let name = node.name;
    let unreachable = node.unreachable;
    wire::NodeConfigStatus { node: name, unreachable, ..node.config.unwrap_or_default() }
}
