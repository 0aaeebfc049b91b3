//! Gathers the inputs of [`crate::health::conditions`], one function for each [`InputCost`].

mod addons;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use muster_messages::operator as wire;
use muster_state::rollout::{Rollout, RolloutObservation, RolloutPhase};
use muster_state::{ClusterState, QuorumEvidence, failure_tolerance};
use muster_types::NodeId;
use muster_types::wire::NOT_ASKED;
use tokio::time::timeout;

use super::node_calls::NODE_TIMEOUT;
use crate::etcd::comparison::EtcdHashing;
use crate::health::inputs::{HealthInputs, HealthProbes, InputCost};
use crate::health::{conditions, local_inputs};
use crate::operation_error::OperationError;
use crate::operations::context::{Caller, Operations};
use crate::pki::etcd_clients as clients;
use crate::rollout::observer::{RolloutObserver, relevant};
use crate::rollout::{convergence, gates, pods};

/// Time limit for the group to confirm that it has a majority.
const READ_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Time limit for etcd to answer a check: less than an operator waits for the whole reply.
const ETCD_TIMEOUT: Duration = Duration::from_secs(4);

/// Nodes that one call asks why they lack the cluster's release, and the time limit for each.
const MAX_ASKED_BEHIND: usize = 4;
const BEHIND_TIMEOUT: Duration = Duration::from_secs(1);

impl Operations {
    pub(crate) async fn evaluate_health(
        &self,
        caller: &Caller,
        hashing: EtcdHashing,
    ) -> wire::HealthReply {
        let current = self.group.catch_up_within(READ_TIMEOUT).await;
        let state = current.as_ref().map_or_else(|_| self.group.state(), std::sync::Arc::clone);
        let after_statuses = async {
            let inputs = self.status_inputs(caller, &state, NODE_TIMEOUT).await;
            let members = inputs.etcd.as_deref().unwrap_or_default();
            let data = self.compare_etcd_data(caller, &state, members, hashing);
            let (data, other_network) = tokio::join!(data, self.probe_other_network(&inputs.nodes));
            (inputs, Ok(data).into(), other_network.into())
        };
        let ((mut inputs, data, other_network), probes, evidence) = tokio::join!(
            Box::pin(after_statuses),
            Box::pin(self.probes(caller, &state)),
            self.group.quorum_evidence_within(READ_TIMEOUT)
        );
        inputs.leaderless = current.err().map(|error| error.to_string());
        inputs.probes = HealthProbes { data, other_network, ..probes };
        let members = inputs.etcd.as_deref().unwrap_or_default();
        let answers = |name: String| {
            members.iter().any(|member| member.node == name && member.unreachable.is_empty())
        };
        let etcd_silent =
            state.control_plane_ids().into_iter().filter(|id| !answers(self.name(id))).collect();
        let evidence = evidence.map(|evidence| QuorumEvidence { etcd_silent, ..evidence });
        let tolerance = evidence.map(|evidence| failure_tolerance(&state, &evidence, None));
        let mut checks = conditions::evaluate(&inputs, InputCost::Probes);
        if let Err(error) = &tolerance {
            checks.push(conditions::unknown_tolerance(error.to_string()));
        }
        let incomplete = inputs.probes.addons.is_late
            || inputs.nodes.iter().any(|node| node.unreachable == NOT_ASKED);
        wire::HealthReply { checks, failure_tolerance: tolerance.ok(), incomplete }
    }

    /// Returns the conditions of a rollout or of a plan, and completes the `reasons` for which it waits.
    pub(crate) async fn rollout_conditions(
        &self,
        state: &ClusterState,
        rollout: &Rollout,
        observed: Option<&RolloutObservation>,
        reasons: &mut Vec<String>,
    ) -> Vec<wire::Check> {
        let mut inputs = HealthInputs { rollout: Some(rollout), ..self.local_inputs(state) };
        if let Some(observed) = observed {
            inputs.silent.extend(state.control_plane_ids());
            inputs.silent.extend(relevant(state, rollout, &self.liveness()));
            inputs.silent.retain(|node| !observed.nodes.contains_key(node));
            // An etcd that has listed its alarms has a quorum.
            if observed.is_etcd_full || !observed.alarms.is_empty() {
                inputs.etcd = Some(self.etcd_statuses(state, READ_TIMEOUT).await);
            }
        }
        if rollout.phase == RolloutPhase::Running && rollout.disrupted().next().is_none() {
            let closed = Box::pin(gates::closed(state, rollout, &self.node.status)).await;
            reasons.extend(closed.clone());
            inputs.probes.closed_gates = closed;
        }
        let now = self.group.deadline_time();
        let waits = pods::reasons(&self.node.status, state, (rollout, observed), now);
        reasons.extend(Box::pin(waits).await);
        conditions::explain_rollout(&inputs, reasons)
    }

    /// Returns the inputs of [`InputCost::Local`].
    pub(crate) fn local_inputs<'a>(&self, state: &'a ClusterState) -> HealthInputs<'a> {
        local_inputs::gather(state, &self.group, &self.liveness(), &self.node.status)
    }

    /// Returns the inputs of [`InputCost::Status`]. Each node has `limit` for its answer.
    pub(crate) async fn status_inputs<'a>(
        &self,
        caller: &Caller,
        state: &'a ClusterState,
        limit: Duration,
    ) -> HealthInputs<'a> {
        let (nodes, etcd, convergence_obstacles) = tokio::join!(
            self.status_of_all(caller, limit),
            self.etcd_statuses(state, limit),
            Box::pin(self.convergence_obstacles(state, limit.min(BEHIND_TIMEOUT)))
        );
        let mut inputs = self.local_inputs(state);
        for member in state.members() {
            let at = nodes.binary_search_by_key(&member.name.as_str(), |node| node.name.as_str());
            match at.map(|at| nodes[at].unreachable.as_str()) {
                Ok("") => inputs.silent.remove(&member.id),
                Ok(NOT_ASKED) | Err(_) => continue,
                Ok(_) => inputs.silent.insert(member.id),
            };
        }
        HealthInputs { nodes, etcd: Some(etcd), convergence_obstacles, ..inputs }
    }

    /// Makes the checks that the leader makes before it upgrades a node to the cluster's release. Returns the failures.
    async fn convergence_obstacles(
        &self,
        state: &ClusterState,
        limit: Duration,
    ) -> BTreeMap<NodeId, String> {
        let convergences = state.convergences(self.group.deadline_time());
        let behind = convergences.iter().flat_map(|one| &one.behind);
        let free = behind.filter(|behind| behind.obstacle.is_none()).map(|behind| behind.node);
        let mut free: Vec<_> =
            free.collect::<std::collections::BTreeSet<_>>().into_iter().collect();
        self.sort_by_liveness(&mut free, |node| Some(*node));
        let mut asked = Vec::new();
        for node in free.into_iter().take(MAX_ASKED_BEHIND) {
            let mut observer = RolloutObserver::new(&self.group, &self.participant);
            let convergences = &convergences;
            asked.push(async move {
                let planned =
                    convergence::plan(&mut observer, state, convergences, node, limit).await;
                Some((node, planned.err()?))
            });
        }
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the inputs of [`InputCost::Probes`] that need no status of another node.
    async fn probes(&self, caller: &Caller, state: &ClusterState) -> HealthProbes {
        let closed_gates = async {
            match state.rollout().filter(|rollout| rollout.phase == RolloutPhase::Running) {
                Some(rollout) => gates::closed(state, rollout, &self.node.status).await,
                None => Vec::new(),
            }
        };
        let (ports, workers, listed, member_lists, alarms, addons, closed_gates) = tokio::join!(
            self.probes_of(caller, state.control_plane_ids().into_iter().collect()),
            self.probes_of(caller, self.probing_workers(state)),
            within(ETCD_TIMEOUT, self.etcd_members()),
            Box::pin(self.etcd_member_lists(state, ETCD_TIMEOUT)),
            within(ETCD_TIMEOUT, self.alarms()),
            Box::pin(self.addon_reports(caller, state)),
            Box::pin(closed_gates),
        );
        let (ports, mut silent) = ports;
        let (workers, silent_workers) = workers;
        silent.extend(silent_workers);
        silent.sort();
        HealthProbes {
            ports,
            workers,
            silent,
            listed: listed.into(),
            member_lists,
            alarms: alarms.map(|reply| reply.alarms).into(),
            addons,
            closed_gates,
            ..HealthProbes::default()
        }
    }

    /// Asks each member of etcd. One that hangs does not hide the answers of the others.
    async fn etcd_statuses(
        &self,
        state: &ClusterState,
        limit: Duration,
    ) -> Vec<wire::EtcdMemberStatus> {
        let mut asked = Vec::new();
        for (node, _) in clients::members(state) {
            asked.push(self.etcd_status_within(state, node, limit));
        }
        join_all(asked).await
    }

    async fn etcd_status_within(
        &self,
        state: &ClusterState,
        id: NodeId,
        limit: Duration,
    ) -> wire::EtcdMemberStatus {
        let node = state.name_or_id(&id);
        match within(limit, self.one_status(state, &id)).await {
            Ok(status) => wire::EtcdMemberStatus { node, ..status },
            Err(unreachable) => wire::EtcdMemberStatus { node, unreachable, ..Default::default() },
        }
    }
}

/// Returns the reply of etcd, or the reason why there is none.
async fn within<T>(
    limit: Duration,
    asked: impl Future<Output = Result<T, OperationError>>,
) -> Result<T, String> {
    match timeout(limit, asked).await {
        Ok(reply) => reply.map_err(|error| error.reason),
        Err(_) => Err(format!("no answer within {limit:?}")),
    }
}
