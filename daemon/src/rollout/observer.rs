//! Asks the nodes for what the decisions of a rollout need: their health, the quorum, etcd's alarms.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use muster_gossip::{LivenessState, LivenessView};
use muster_messages::node::disrupt_reply::Result as Outcome;
use muster_messages::node::{CheckHealthReply, CheckHealthRequest, DisruptReply, DisruptRequest};
use muster_services::node::node_client::NodeClient;
use muster_state::limits::MAX_ROLLOUT_REASON;
use muster_state::rollout::{
    DisruptionBlocker, NodeHealth, NodeProgress, Rollout, RolloutObservation, RolloutPhase,
    obstacles_of_holder,
};
use muster_state::{ClusterState, QuorumEvidence};
use muster_types::NodeId;
use muster_types::text::{sanitize, sanitize_within, shorten};
use muster_units::units::etcd::client::{AlarmKind, MemberClient, RaisedEtcdAlarm};
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::disruption::participant::Participant;
use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::raft::{GroupError, RaftGroup};
use crate::rollout::orders::{self as rollout_orders, HolderOrder};

/// Time limit for a node to answer. One that needs longer does not count as healthy.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for etcd to list its alarms.
const ETCD_TIMEOUT: Duration = Duration::from_secs(3);

/// Age up to which an observation of the gate lets the holder of the slot go down.
const MAX_GATE_AGE: Duration = Duration::from_secs(2);

/// Workers that wait for their disruption and are asked at a time, beyond those that may get the slot.
const SPARE_WORKERS: usize = 16;

/// Observes the nodes.
#[derive(Debug)]
pub struct RolloutObserver {
    group: RaftGroup,
    /// Answers for this node.
    own: Arc<Participant>,
    etcd: EtcdClients,
    /// Time since when each node has been ready, with the instance that is. `None` unless this is the
    /// controller's observer.
    ready: Option<BTreeMap<NodeId, (u64, Instant)>>,
    /// The last observation with its time, for the second gate.
    last: Option<(Instant, RolloutObservation)>,
}

/// An answer of a node about its health.
struct Answer {
    health: CheckHealthReply,
    disrupted: Option<Result<(), String>>,
}

impl RolloutObserver {
    pub fn new(group: &RaftGroup, own: &Arc<Participant>) -> Self {
        let (group, own) = (group.clone(), Arc::clone(own));
        Self { group, own, etcd: EtcdClients::default(), ready: None, last: None }
    }

    /// Makes this the observer of the leader's controller: it delivers the orders, and notes since when nodes are
    /// ready. Observations must then follow each other closely.
    #[must_use]
    pub fn for_controller(self) -> Self {
        Self { ready: Some(BTreeMap::new()), ..self }
    }

    /// Returns another observer of the same nodes, which only looks.
    pub(super) fn onlooker(&self) -> Self {
        Self::new(&self.group, &self.own)
    }

    pub const fn group(&self) -> &RaftGroup {
        &self.group
    }

    pub fn own(&self) -> &Participant {
        &self.own
    }

    /// Forgets since when nodes are ready.
    pub fn forget(&mut self) {
        if let Some(ready) = &mut self.ready {
            ready.clear();
        }
    }

    /// Asks the control plane and these other nodes. From the controller, those that hold the disruption slot get
    /// their order, and those that wait in `rollout` prepare for theirs. Any other observer only looks.
    pub async fn observe(
        &mut self,
        state: &ClusterState,
        rollout: Option<&Rollout>,
        others: impl IntoIterator<Item = NodeId>,
    ) -> Result<RolloutObservation, GroupError> {
        let etcd = self.etcd.client(state, &self.group.me(), clock::now());
        let mut asked = state.control_plane_ids();
        asked.extend(others);
        let answers = asked.into_iter().map(async |node| {
            let answer = timeout(NODE_TIMEOUT, self.ask(state, rollout, node)).await;
            Some((node, answer.ok()?.ok()?))
        });
        let alarms = async {
            let unknown = |error: &dyn Display| format!("etcd's alarms are unknown: {error}");
            let listed = timeout(ETCD_TIMEOUT, etcd.as_ref().map_err(|e| unknown(e))?.alarms());
            let listed = listed.await.map_err(|_| "etcd does not list its alarms".to_owned())?;
            listed.map_err(|error| unknown(&error))
        };
        let (evidence, alarms, answers) =
            tokio::join!(self.group.quorum_evidence(), alarms, join_all(answers));
        self.last = None;
        let evidence: QuorumEvidence = evidence?;
        let answers: BTreeMap<_, _> = answers.into_iter().flatten().collect();
        let unprepared = answers
            .iter()
            .filter_map(|(node, answer)| Some((*node, unprepared(&answer.health)?)))
            .collect();
        let denied = answers.iter().filter(|(_, answer)| !answer.health.denial.is_empty());
        let denied =
            denied.map(|(node, answer)| (*node, sanitize(&answer.health.denial))).collect();
        let nodes = self.note(answers, Instant::now());
        let is_full = |alarm: &RaisedEtcdAlarm| alarm.kind == AlarmKind::NoSpace;
        let is_etcd_full = alarms.iter().flatten().any(is_full);
        let describe = |alarm: &RaisedEtcdAlarm| format!("etcd has the alarm {}", alarm.kind);
        let alarms = alarms.map_or_else(
            |why| vec![why],
            |all| all.iter().filter(|alarm| !is_full(alarm)).map(describe).collect(),
        );
        let observed =
            RolloutObservation { evidence, nodes, alarms, is_etcd_full, unprepared, denied };
        self.last = Some((Instant::now(), observed.clone()));
        Ok(observed)
    }

    /// Notifies a node that the cluster accepts it as it is now, or rejects its release for a reason. Returns true if
    /// the node stays as it is.
    pub async fn send_verdict(
        &self,
        state: &ClusterState,
        node: NodeId,
        rejection: Option<String>,
    ) -> bool {
        let Some(HolderOrder { request: order, .. }) = self.order_for(state, node) else {
            return false;
        };
        let order = DisruptRequest {
            accepted: rejection.is_none(),
            rejection: rejection.unwrap_or_default(),
            ..order
        };
        let reply = timeout(NODE_TIMEOUT, self.order(node, order)).await;
        matches!(reply, Ok(Ok(reply)) if reply.result() == Outcome::Done)
    }

    /// Checks that a worker answers, which is all that the gate needs of it.
    pub async fn check_worker(&self, state: &ClusterState, node: NodeId) -> Result<(), Status> {
        let silent = || Status::unavailable(format!("{} does not answer", state.name_or_id(&node)));
        self.plain_health(node).await.map(drop).ok_or_else(silent)
    }

    /// Returns true if the node answers, and waits for nothing.
    pub(super) async fn is_ready(&self, node: NodeId) -> bool {
        self.plain_health(node).await.is_some_and(|health| health.waiting_for.is_empty())
    }

    /// Returns true if another control-plane node shows its [flag](crate::disruption::call_flag).
    pub(crate) async fn sees_call_flag(&self, state: &ClusterState) -> bool {
        let mut others = state.control_plane_ids();
        others.remove(&self.group.me());
        let answers = join_all(others.into_iter().map(|node| self.plain_health(node))).await;
        answers.iter().flatten().any(|health| health.is_preparing)
    }

    /// Returns a client for the etcd of a node, if it runs one.
    pub(super) fn etcd_member(
        &mut self,
        state: &ClusterState,
        node: &NodeId,
    ) -> Option<MemberClient> {
        self.etcd.member(state, node, clock::now()).ok()
    }

    async fn plain_health(&self, node: NodeId) -> Option<CheckHealthReply> {
        let asked = self.check_health(node, CheckHealthRequest::default());
        timeout(NODE_TIMEOUT, asked).await.ok()?.ok()
    }

    async fn check_health(
        &self,
        node: NodeId,
        request: CheckHealthRequest,
    ) -> Result<CheckHealthReply, Status> {
        if node == self.group.me() {
            return Ok(self.own.stable_health(&request).await);
        }
        Ok(NodeClient::new(self.own.node.endpoint.channel(node))
            .check_health(request)
            .await?
            .into_inner())
    }

    async fn order(&self, node: NodeId, order: DisruptRequest) -> Result<DisruptReply, Status> {
        if node == self.group.me() {
            return Ok(self.own.disrupt(&order).await);
        }
        let mut client = NodeClient::new(self.own.node.endpoint.channel(node));
        Ok(client.disrupt(order).await?.into_inner())
    }

    async fn recall(&self, node: NodeId, order: DisruptRequest) -> Result<DisruptReply, Status> {
        if node == self.group.me() {
            return Ok(self.own.recall(&order).await);
        }
        let mut client = NodeClient::new(self.own.node.endpoint.channel(node));
        Ok(client.recall_order(order).await?.into_inner())
    }

    fn order_for(&self, state: &ClusterState, node: NodeId) -> Option<HolderOrder> {
        let drains = self.own.node.status.get(|own| own.kubernetes.drains.clone());
        let recent = self.last.as_ref().filter(|(at, _)| at.elapsed() < MAX_GATE_AGE);
        let obstacles = recent.map(|(_, observed)| obstacles_of_holder(state, observed, &node));
        let now = self.group.deadline_time();
        let mut order =
            rollout_orders::for_holder(state, node, &drains, obstacles.as_deref(), now)?;
        let is_ready =
            |other: &NodeId| self.ready.as_ref().is_some_and(|ready| ready.contains_key(other));
        order.request.defers_restart = state.is_control_plane(&node)
            && !state.control_plane_ids().iter().filter(|other| **other != node).all(is_ready);
        Some(order)
    }

    async fn ask(
        &self,
        state: &ClusterState,
        rollout: Option<&Rollout>,
        node: NodeId,
    ) -> Result<Answer, Status> {
        let only_looks = self.ready.is_none();
        if let Some(HolderOrder { request, undrained, cancellation }) = self.order_for(state, node)
        {
            let reply = if only_looks {
                self.recall(node, request).await?
            } else {
                self.order(node, request).await?
            };
            return Ok(read_reply(reply, undrained, &cancellation));
        }
        let running = rollout.filter(|rollout| rollout.phase == RolloutPhase::Running);
        if let Some(plan) = running.and_then(|rollout| rollout_orders::for_watched(rollout, node)) {
            let reply = self
                .check_health(
                    node,
                    CheckHealthRequest { planned: Some(plan), ..Default::default() },
                )
                .await?;
            let health = CheckHealthReply { is_preparing: false, refusal: String::new(), ..reply };
            return Ok(Answer { health, disrupted: None });
        }
        let planned = running.and_then(|rollout| rollout_orders::for_waiting(state, rollout, node));
        let health = match planned {
            // A plan, with the rollout 0, is only checked.
            Some(order) if only_looks && order.rollout != 0 => {
                self.recall(node, order).await?.health.unwrap_or_default()
            }
            planned => {
                self.check_health(node, CheckHealthRequest { planned, ..Default::default() })
                    .await?
            }
        };
        Ok(Answer { health, disrupted: None })
    }

    /// Adds the time for which each node has been ready.
    fn note(
        &mut self,
        answers: BTreeMap<NodeId, Answer>,
        now: Instant,
    ) -> BTreeMap<NodeId, NodeHealth> {
        let mut known = self.ready.take();
        let mut still = BTreeMap::new();
        let mut nodes = BTreeMap::new();
        for (node, Answer { health, disrupted }) in answers {
            let waiting_for = Some(health.waiting_for).filter(|waiting| !waiting.is_empty());
            let instance = health.instance;
            let since = known.as_mut().and_then(|known| known.remove(&node));
            let since =
                since.filter(|(known, _)| *known == instance).map_or(now, |(_, since)| since);
            if waiting_for.is_none() {
                still.insert(node, (instance, since));
            }
            let ready_for = if known.is_some() { now - since } else { Duration::MAX };
            let waiting_for = waiting_for.map(|waiting| shorten(&waiting, MAX_ROLLOUT_REASON));
            nodes.insert(node, NodeHealth { instance, waiting_for, ready_for, disrupted });
        }
        self.ready = known.map(|_| still);
        nodes
    }
}

/// The nodes that the next step may depend on, apart from the control plane. A node may be listed twice.
///
/// Workers that are off keep waiting, and collect at the start of the plan. So the next ones that are alive count too.
pub fn relevant(state: &ClusterState, rollout: &Rollout, liveness: &LivenessView) -> Vec<NodeId> {
    let max = usize::try_from(rollout.options.max_unavailable).unwrap_or(usize::MAX);
    let disrupted = rollout.disrupted().map(|node| node.node);
    let waiting = rollout.nodes.iter().filter(|node| node.progress == NodeProgress::Waiting);
    let is_worker = |node: &NodeId| state.member(node).is_some_and(|node| !node.is_control_plane());
    let waiting = waiting.map(|node| node.node).filter(is_worker);
    let is_alive =
        |node: &NodeId| liveness.get(node).is_some_and(|seen| seen.state == LivenessState::Alive);
    let count = max.saturating_add(SPARE_WORKERS);
    disrupted
        .chain(rollout.watched())
        .chain(waiting.clone().take(count))
        .chain(waiting.filter(is_alive).take(count))
        .collect()
}

fn unprepared(health: &CheckHealthReply) -> Option<DisruptionBlocker> {
    let refused = (!health.refusal.is_empty())
        .then(|| DisruptionBlocker::Refused(sanitize_within(&health.refusal, MAX_ROLLOUT_REASON)));
    refused.or(health.is_preparing.then_some(DisruptionBlocker::NotYet))
}

fn read_reply(reply: DisruptReply, undrained: Option<String>, cancellation: &str) -> Answer {
    let disrupted = match reply.result() {
        Outcome::Unspecified => None,
        Outcome::Done => Some(Ok(())),
        Outcome::Failed if reply.is_cancelled => {
            Some(Err(sanitize_within(cancellation, MAX_ROLLOUT_REASON)))
        }
        Outcome::Failed => Some(Err(sanitize(&reply.failure))),
    };
    let mut health = reply.health.unwrap_or_default();
    if disrupted.is_none() && health.waiting_for.is_empty() {
        // It is ready only because its disruption has not begun.
        health.waiting_for = undrained.map_or_else(
            || "its disruption".to_owned(),
            |why| format!("its pods to leave ({why})"),
        );
    }
    Answer { health, disrupted }
}
