//! Gathers the inputs of the conditions about add-ons, among them another pod network.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use muster_gossip::LivenessState;
use muster_kubernetes::api::dead_pods::FencePlan;
use muster_kubernetes::api::{KubernetesApiClient, addons};
use muster_messages::operator as wire;
use muster_state::feature_level::FENCING;
use muster_state::{ClusterState, Member};
use muster_types::error::chain;
use muster_types::{NodeId, NodeName};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::config::agreed;
use crate::health::addons::are_configured;
use crate::health::finding::Finding;
use crate::health::inputs::{AddonReports, Probed};
use crate::kubernetes::failover::probe::is_silent;
use crate::kubernetes::manifest_files;
use crate::operations::context::{Caller, Operations};

/// Time limit for the API, if the caller waits that long. A busy API server must not make `health` fail.
const API_TIMEOUT: Duration = Duration::from_secs(20);

/// Missing members whose pods one call lists.
const MAX_MISSING: usize = 16;

impl Operations {
    pub(crate) async fn addon_reports(
        &self,
        caller: &Caller,
        state: &ClusterState,
    ) -> AddonReports {
        let apis = async {
            addons::unavailable_apis(&mut self.local_api()?).await.map_err(|error| failed(&error))
        };
        let stuck_nodes = async {
            let now = self.group.deadline_time();
            addons::stuck_nodes(&mut self.local_api()?, now).await.map_err(|error| failed(&error))
        };
        let limit = caller.shorten(API_TIMEOUT);
        let is_late = AtomicBool::new(false);
        let (workloads, apis, stuck_nodes, waiting_pods) = tokio::join!(
            within(limit, &is_late, Box::pin(self.unready_workloads(state))),
            within(limit, &is_late, Box::pin(apis)),
            within(limit, &is_late, Box::pin(stuck_nodes)),
            within(limit, &is_late, Box::pin(self.waiting_pods(state)))
        );
        AddonReports { workloads, apis, stuck_nodes, waiting_pods, is_late: is_late.into_inner() }
    }

    async fn waiting_pods(
        &self,
        state: &ClusterState,
    ) -> Result<Vec<(NodeName, Vec<String>)>, String> {
        if state.feature_level() < FENCING {
            return Ok(Vec::new());
        }
        let liveness = self.liveness();
        let is_missing =
            |id: &NodeId| liveness.get(id).is_some_and(|seen| seen.state != LivenessState::Alive);
        let missing =
            state.members().filter(|it| is_missing(&it.id) && !state.is_disrupted(&it.id));
        let mut asked = Vec::new();
        for member in missing.take(MAX_MISSING) {
            asked.push(self.waiting_pods_of(member));
        }
        let mut waiting = try_join_all(asked).await?;
        waiting.retain(|(_, pods)| !pods.is_empty());
        Ok(waiting)
    }

    /// Returns none if only the member's `musterd` is away.
    async fn waiting_pods_of(&self, member: &Member) -> Result<(NodeName, Vec<String>), String> {
        let plan = FencePlan::read(&mut self.local_api()?, &member.name).await;
        let pods = plan.map_err(|error| failed(&error))?.released;
        let do_wait = !pods.is_empty() && is_silent(&self.node, &member.id).await;
        Ok((member.name.clone(), if do_wait { pods } else { Vec::new() }))
    }

    async fn unready_workloads(&self, state: &ClusterState) -> Result<Vec<String>, String> {
        if !are_configured(state) {
            return Ok(Vec::new());
        }
        let mut client = self.local_api()?;
        let config = agreed::of_state(state)?;
        let charts = config.charts();
        let manifests = config.manifests();
        let uploads = self.participant.releases.store().clone();
        let objects = spawn_blocking(move || manifest_files::names(&manifests, &uploads)).await;
        let objects = objects.map_err(|error| format!("cannot read the manifests: {error}"))?;
        let lines = addons::unready_workloads(&mut client, &charts, &objects).await;
        lines.map_err(|error| failed(&error))
    }

    fn local_api(&self) -> Result<KubernetesApiClient, String> {
        self.kubernetes_client().ok_or_else(|| format!("{} runs no API server", self.node.name))
    }

    /// Probes a pod network that is not Muster's. The error is the reason why this node cannot.
    pub(crate) async fn probe_other_network(
        &self,
        nodes: &[wire::NodeStatusReply],
    ) -> Result<Vec<Finding>, String> {
        let me = &self.node.name;
        let paths = self.node.status.get(|node| node.kubernetes.paths.clone());
        let paths = paths.ok_or_else(|| format!("{me} has no routes for pods yet"))?;
        let ready = nodes.iter().filter(|node| node.ready);
        let targets = ready
            .filter_map(|node| Some((node.name.clone(), node.pod_network_address.parse().ok()?)));
        let broken = Box::pin(paths.probe_other_network(targets.collect())).await;
        let broken = broken.map_err(|error| format!("{me} has sent no probes: {error}"))?;
        let finding = |(node, why): (String, String)| {
            Finding::on(&node, format!("from {me} to {node}: {why}"))
        };
        Ok(broken.into_iter().map(finding).collect())
    }
}

fn failed(error: &dyn std::error::Error) -> String {
    format!("cannot ask the API of Kubernetes: {}", chain(error))
}

/// Sets `is_late` if the API does not answer within `limit`.
async fn within<T>(
    limit: Duration,
    is_late: &AtomicBool,
    asked: impl Future<Output = Result<T, String>>,
) -> Probed<T> {
    let answer = timeout(limit, asked).await.unwrap_or_else(|_| {
        is_late.store(true, Ordering::Relaxed);
        Err(format!("the API of Kubernetes did not answer within {limit:.1?}"))
    });
    answer.into()
}
