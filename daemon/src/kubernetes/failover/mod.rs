//! Takes a dead node out of its Services and moves its stateless pods, long before Kubernetes notices it.
//!
//! Gossip only raises the question, because it also misses a `musterd` that restarts or hangs. The answer comes from the
//! machine's kernel, which a majority of the voters must have asked in vain. In any doubt, the node is left to Kubernetes.

pub(super) mod baseline;
pub(super) mod fences;
pub(super) mod mass_failure;
pub(crate) mod probe;
mod testimonies;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use muster_gossip::{LivenessState, LivenessView};
use muster_kubernetes::api::dead_taints::DeadTaints;
use muster_kubernetes::api::nodes::{self, KubernetesNode};
use muster_kubernetes::api::watch::{WatchCache, WatchedObjects};
use muster_kubernetes::api::{ApiError, KubernetesApiClient, dead_endpoints, dead_pods};
use muster_kubernetes::spec::{KeyFile, SpecReceiver};
use muster_messages::node::CheckHealthRequest;
use muster_services::node::node_client::NodeClient;
use muster_state::command::RecordEvent;
use muster_state::feature_level::{FAST_FAILOVER, FENCING};
use muster_state::{ClusterState, Command, ObservedEvent};
use muster_types::error::chain;
use muster_types::{NodeId, NodeName};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use self::baseline::{Baseline, machine_address};
use self::probe::{CALL_TIMEOUT, is_gone};
use crate::config::agreed;
use crate::controller::{Controller, UNTIL_CHANGED, next_result};
use crate::process::clock;
use crate::raft::RaftGroup;
use crate::status::LocalNode;

/// Interval at which a missing node is looked at, and the shortest one at which all members are.
const INTERVAL: Duration = Duration::from_millis(100);

/// Pause after a probe that has not ended the matter. A machine that answers may still go off.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// What the controller shares with the tasks that follow one missing member each.
#[derive(Clone)]
pub(super) struct Failover {
    pub(super) own: Arc<LocalNode>,
    pub(super) group: RaftGroup,
    pub(super) liveness: watch::Receiver<LivenessView>,
    pub(super) nodes: WatchCache<KubernetesNode>,
    pub(super) specs: SpecReceiver,
    pub(super) baseline: Baseline,
}

pub(super) struct FailoverController {
    failover: Failover,
    /// Changes of the Nodes since the last round.
    nodes: watch::Receiver<Option<WatchedObjects<KubernetesNode>>>,
    followed: BTreeSet<NodeId>,
    followers: JoinSet<NodeId>,
    /// The last error of each follower, until that one succeeds or ends.
    errors: watch::Sender<BTreeMap<NodeId, String>>,
}

impl FailoverController {
    pub(super) fn new(failover: Failover) -> Self {
        Self {
            nodes: failover.nodes.subscribe(),
            failover,
            followed: BTreeSet::new(),
            followers: JoinSet::new(),
            errors: watch::Sender::default(),
        }
    }
}

impl Controller for FailoverController {
    const NAME: &'static str = "failover";

    /// Starts a follower for each missing member.
    async fn round(&mut self) -> anyhow::Result<Duration> {
        self.failover.liveness.mark_unchanged();
        self.nodes.mark_unchanged();
        if !self.failover.is_enabled() {
            return Ok(UNTIL_CHANGED);
        }
        let mut missing = self.failover.missing();
        missing.retain(|(_, name)| self.failover.is_ready(name));
        for (node, name) in missing {
            if self.followed.insert(node) {
                let follower = self.failover.clone().follow(node, name, self.errors.clone());
                self.followers.spawn(follower);
            }
        }
        if let Some(error) = self.errors.borrow().values().next() {
            bail!(error.clone());
        }
        Ok(if self.followed.is_empty() { UNTIL_CHANGED } else { PROBE_PAUSE })
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        (state.config_version(), state.feature_level())
    }

    async fn changed(&mut self) {
        // Each round looks at all members.
        sleep(INTERVAL).await;
        tokio::select! {
            Ok(()) = self.failover.liveness.changed() => {}
            Ok(()) = self.nodes.changed() => {}
            node = next_result(&mut self.followers) => {
                self.followed.remove(&node);
                self.errors.send_modify(|errors| drop(errors.remove(&node)));
            }
        }
    }
}

impl Failover {
    /// Follows a missing member until it returns, or Kubernetes has noticed its loss. Returns its id.
    async fn follow(
        self,
        node: NodeId,
        name: NodeName,
        errors: watch::Sender<BTreeMap<NodeId, String>>,
    ) -> NodeId {
        let mut client = KubernetesApiClient::local(&self.specs, KeyFile::AdminClient);
        // A new leader begins to follow a member long after its loss.
        let last_heard = self.liveness.borrow().get(&node).and_then(|seen| seen.last_heard);
        let since = last_heard.map_or_else(Instant::now, Instant::from);
        let mut was_gone = false;
        let mut is_done = false;
        while self.is_missing(&node) && self.is_ready(&name) {
            if is_done || !self.may_withdraw(&node) {
                sleep(INTERVAL).await;
                continue;
            }
            // A suspicion starts the probes, so they overlap with the time in which it may be refuted.
            let verdict = Box::pin(is_gone(&self.own, &self.group, node)).await;
            if verdict == Some(true) && self.is_dead(&node) {
                // An earlier leader may have taken its pods out already.
                was_gone = true;
                let withdrawn = Box::pin(self.withdraw(&mut client, node, &name)).await;
                let moved = Box::pin(self.move_pods(&mut client, node, &name)).await;
                match withdrawn.and_then(|pods| Ok(pods.left + moved?)) {
                    // The scheduler may have placed a successor there before it saw the taint.
                    Ok(open) => {
                        is_done = open == 0;
                        errors.send_modify(|errors| drop(errors.remove(&node)));
                    }
                    Err(error) => {
                        let error =
                            format!("cannot take the pods of {name} out: {}", chain(&error));
                        errors.send_modify(|errors| drop(errors.insert(node, error)));
                    }
                }
            }
            let mut liveness = self.liveness.clone();
            let returned = liveness.wait_for(|view| !is_missing(view, &node));
            timeout(PROBE_PAUSE, returned).await.ok();
        }
        // Otherwise its kubelet puts the pods back: a new one at once, any other within 10 s of its next list.
        if was_gone && self.is_ready(&name) && self.has_run_since(node, since).await {
            let restored = dead_endpoints::restore_pods(&mut client, &name, clock::now_millis());
            match Box::pin(restored).await {
                Ok(0) => {}
                Ok(pods) => {
                    info!(node = %name, pods, "a machine answers again; its pods are back");
                    self.record(node, ObservedEvent::PodsRestored { pods: pods.to_string() }).await;
                }
                Err(error) => warn!(node = %name, error = chain(&error), "cannot put pods back"),
            }
        }
        node
    }

    async fn withdraw(
        &self,
        client: &mut KubernetesApiClient,
        node: NodeId,
        name: &NodeName,
    ) -> Result<dead_endpoints::WithdrawnPods, ApiError> {
        let is_dead = || self.is_dead(&node);
        let missing = self.missing().into_iter().map(|(_, name)| name).collect();
        let now = clock::now_millis();
        let pods = dead_endpoints::withdraw_pods(client, (name, &missing), is_dead, now).await?;
        if pods.withdrawn > 0 {
            info!(node = %name, ?pods, "a machine is gone; its pods leave their Services");
            let pods = pods.withdrawn.to_string();
            self.record(node, ObservedEvent::PodsWithdrawn { pods }).await;
        }
        Ok(pods)
    }

    /// Keeps new pods away from the machine, and deletes those that may run twice. Returns their number.
    async fn move_pods(
        &self,
        client: &mut KubernetesApiClient,
        node: NodeId,
        name: &NodeName,
    ) -> Result<usize, ApiError> {
        let state = self.group.state();
        // An older leader would never remove the taint. A rollout expects its node back.
        if state.feature_level() < FENCING || state.is_disrupted(&node) {
            return Ok(0);
        }
        let mut object = client.get(&format!("{}/{name}", nodes::PATH)).await?;
        DeadTaints { is_gone: true, ..DeadTaints::of(&object) }.set(client, &mut object).await?;
        let pods = dead_pods::move_stateless(client, name, || self.is_dead(&node)).await?;
        if pods > 0 {
            info!(node = %name, pods, "a machine is gone; its stateless pods move");
            self.record(node, ObservedEvent::PodsMoved { pods: pods.to_string() }).await;
        }
        Ok(pods)
    }

    /// Returns true if a member's `musterd` has not restarted, and so neither has its machine.
    async fn has_run_since(&self, node: NodeId, since: Instant) -> bool {
        let mut client = NodeClient::new(self.own.endpoint.channel(node));
        let health = timeout(CALL_TIMEOUT, client.check_health(CheckHealthRequest::default()));
        let Ok(Ok(health)) = Box::pin(health).await else { return false };
        Duration::from_millis(health.get_ref().uptime_ms) > since.elapsed()
    }

    async fn record(&self, node: NodeId, event: ObservedEvent) {
        let record = Command::RecordEvent(RecordEvent { node, event, nonce: rand::random() });
        if let Err(error) = Box::pin(self.group.propose(record)).await {
            warn!(error = chain(&error), "cannot record an event");
        }
    }

    fn is_enabled(&self) -> bool {
        let state = self.group.state();
        state.feature_level() >= FAST_FAILOVER
            && agreed::of_state(&state).is_ok_and(|config| config.has_fast_failover())
    }

    fn may_withdraw(&self, node: &NodeId) -> bool {
        let address = machine_address(&self.own.trust.borrow(), node);
        !self.is_mass_failure()
            && address.is_some_and(|address| self.baseline.has_answered(node, address))
            && self.is_enabled()
    }

    fn is_dead(&self, node: &NodeId) -> bool {
        self.liveness_of(node) == Some(LivenessState::Down) && self.may_withdraw(node)
    }

    fn is_mass_failure(&self) -> bool {
        self.own.status.get(|node| !node.kubernetes.mass_failure.is_empty())
    }

    fn liveness_of(&self, node: &NodeId) -> Option<LivenessState> {
        self.liveness.borrow().get(node).map(|seen| seen.state)
    }

    fn missing(&self) -> Vec<(NodeId, NodeName)> {
        let view = Arc::clone(&self.liveness.borrow());
        let trust = Arc::clone(&self.own.trust.borrow());
        let missing = view.keys().filter(|node| is_missing(&view, node));
        missing.filter_map(|node| Some((*node, trust.directory.get(node)?.name.clone()))).collect()
    }

    fn is_missing(&self, node: &NodeId) -> bool {
        is_missing(&self.liveness.borrow(), node)
    }

    fn is_ready(&self, name: &NodeName) -> bool {
        self.node(name).is_some_and(|node| node.is_ready())
    }

    fn node(&self, name: &NodeName) -> Option<KubernetesNode> {
        self.nodes.borrow().as_ref()?.get(&(String::new(), name.to_string())).cloned()
    }
}

fn is_missing(view: &LivenessView, node: &NodeId) -> bool {
    view.get(node).is_some_and(|seen| seen.state != LivenessState::Alive)
}
