//! Makes rollouts wait for the applications: for the pods that were ready on a node, and before the last ready pod of a
//! Service goes. The state records the pods; see `muster_state::rollout`.

mod look;
mod step;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use muster_kubernetes::api::{ApiError, KubernetesApiClient};
use muster_kubernetes::spec::KeyFile;
use muster_state::command::{PodsStep, RolloutStep, StepRollout};
use muster_state::rollout::{
    NotedPod, NotedPods, Rollout, RolloutDecision, RolloutObservation, RolloutPhase, next_step,
    view,
};
use muster_state::{ClusterState, Command, CommandOutcome};
use muster_types::error::chain;
use muster_types::text::{sanitize, short_list};
use muster_types::{LogIndex, NodeId, UnixMillis};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use self::look::Look;
use self::step::Returning;
use crate::raft::RaftGroup;
use crate::status::StatusReader;

/// Interval between two looks at pods that are not ready.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time limit of a look for the leader.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Time limit for an operator who waits, and for a repair.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a silent API holds the next node back. The rollout may be its repair.
const API_PATIENCE: Duration = Duration::from_secs(30);

/// Looks at pods through this node's API endpoint.
#[derive(Debug)]
struct PodReader {
    status: StatusReader,
    client: Option<KubernetesApiClient>,
}

/// The state of a node that is about to get the slot.
struct Departure {
    /// The Services that it must not leave now.
    endangered: Vec<String>,
    /// Empty unless it may go, and the rollout waits for pods.
    pods: Vec<NotedPod>,
}

impl PodReader {
    fn new(status: &StatusReader) -> Self {
        Self { status: status.clone(), client: None }
    }

    fn client(&mut self) -> Result<&mut KubernetesApiClient, ApiError> {
        let specs = self.status.get(|node| node.kubernetes.specs.clone());
        let specs = specs
            .ok_or_else(|| ApiError::NoAnswer("Kubernetes does not run on this node".to_owned()))?;
        Ok(self
            .client
            .get_or_insert_with(|| KubernetesApiClient::local(&specs, KeyFile::AdminClient)))
    }

    /// Describes each pod of a returning node that is not back, or why that is unknown.
    async fn missing(
        &mut self,
        state: &ClusterState,
        (name, noted): (&str, &NotedPods),
        now: UnixMillis,
    ) -> Vec<String> {
        let disturbances = step::disturbances(state, now);
        let look = async { Look::new(self.client()?, &disturbances).missing(name, noted).await };
        within(TIMEOUT, Box::pin(look)).await.unwrap_or_else(|why| vec![why])
    }

    async fn departure(
        &mut self,
        state: &ClusterState,
        (rollout, node): (&Rollout, &NodeId),
        now: UnixMillis,
    ) -> Result<Departure, ApiError> {
        let (name, disturbances) = (state.name_or_id(node), step::disturbances(state, now));
        let returning = Returning::new(state, rollout, &disturbances, now);
        let mut look = Look::new(self.client()?, &disturbances);
        let ready = look.ready_pods(&name).await?;
        let endangered = look.endangered((&name, &ready), &returning).await?;
        let is_noted = endangered.is_empty() && state.awaits_pods(rollout);
        let pods = if is_noted { look.note(&ready).await? } else { Vec::new() };
        Ok(Departure { endangered, pods })
    }
}

async fn within<T>(
    limit: Duration,
    look: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, String> {
    let late = || ApiError::NoAnswer(format!("no answer within {limit:?}"));
    let result = timeout(limit, look).await.unwrap_or_else(|_| Err(late()));
    result.map_err(|error| format!("the API of Kubernetes does not show the pods: {error}"))
}

/// The leader's last look before it grants the slot.
#[derive(Debug)]
pub(super) struct PodGuard {
    group: RaftGroup,
    reader: PodReader,
    /// The node that was last held back, and the time of that look.
    held: Option<(NodeId, Instant)>,
    /// The rollout in which the API fails, and the time of its first failure.
    failing: Option<(LogIndex, Instant)>,
}

impl PodGuard {
    pub(super) fn new(group: &RaftGroup, status: &StatusReader) -> Self {
        Self { group: group.clone(), reader: PodReader::new(status), held: None, failing: None }
    }

    /// Returns true if the applications can spare the node. Its ready pods are in the state then.
    pub(super) async fn lets_go(
        &mut self,
        state: &ClusterState,
        rollout: &Rollout,
        node: NodeId,
    ) -> bool {
        if !state.disturbs_pods(rollout) {
            return true;
        }
        if self.held.is_some_and(|(held, at)| held == node && at.elapsed() < INTERVAL) {
            return false;
        }
        let look = self.reader.departure(state, (rollout, &node), self.group.deadline_time());
        let limit = if state.is_repair(rollout) { SHORT_TIMEOUT } else { TIMEOUT };
        let may_go = match within(limit, Box::pin(look)).await {
            Ok(Departure { endangered, pods }) => {
                self.failing = None;
                endangered.is_empty() && self.note(rollout, node, pods).await
            }
            Err(why) => self.goes_blind(state, rollout, &node, &why),
        };
        self.held = (!may_go).then(|| (node, Instant::now()));
        may_go
    }

    async fn note(&self, rollout: &Rollout, node: NodeId, pods: Vec<NotedPod>) -> bool {
        pods.is_empty() && !rollout.pods.by_node.contains_key(&node)
            || propose(&self.group, rollout, PodsStep::Note { node, pods }).await
    }

    /// Without the API no drain succeeds, and no Service loses an endpoint.
    fn goes_blind(
        &mut self,
        state: &ClusterState,
        rollout: &Rollout,
        node: &NodeId,
        why: &str,
    ) -> bool {
        self.failing.take_if(|(earlier, _)| *earlier != rollout.id);
        let (_, since) = self.failing.get_or_insert_with(|| (rollout.id, Instant::now()));
        let (node, goes) =
            (state.name_or_id(node), state.is_repair(rollout) || since.elapsed() > API_PATIENCE);
        if goes {
            warn!(node, why, "going on without a look at the pods");
        } else {
            debug!(node, why, "cannot look at the pods; retrying");
        }
        goes
    }
}

/// Returns true if the state has the effect of the step.
async fn propose(group: &RaftGroup, rollout: &Rollout, step: PodsStep) -> bool {
    let step = StepRollout { rollout: rollout.id, step: RolloutStep::Pods(step) };
    match group.propose(Command::StepRollout(step)).await {
        Ok(CommandOutcome::Done | CommandOutcome::Unchanged) => return true,
        Ok(outcome) => debug!(?outcome, "a step of the wait for pods is refused"),
        Err(error) => debug!(error = chain(&error), "cannot commit a step of the wait for pods"),
    }
    false
}

/// Returns the returning nodes of the current rollout.
pub(super) fn returning(state: &ClusterState) -> Vec<NodeId> {
    let rollout = state.rollout().filter(|rollout| rollout.has_returning());
    rollout.into_iter().flat_map(|it| it.returning()).map(|(node, _)| node.node).collect()
}

/// Ends the wait of each returning node, or pauses the rollout, while this node leads. It has a loop of its own, so that
/// a slow API delays no order. Runs until it is dropped, or the group has ended.
pub(super) async fn run(group: RaftGroup, status: StatusReader) {
    let (mut changes, mut reader) = (group.watch_state(), PodReader::new(&status));
    let (shutdown, started) = (status.cluster_shutdown(), Instant::now());
    while changes.wait_for(|state| !returning(state).is_empty()).await.is_ok() {
        let state = group.state();
        if let Some(rollout) =
            state.rollout().filter(|_| group.is_leader() && !shutdown.has_begun())
        {
            // The time for which the whole cluster was off does not count.
            let has_time = shutdown.is_switching_on()
                && started.elapsed() < rollout.options.deadline.as_duration();
            advance(&group, &mut reader, (&state, rollout), has_time).await;
        }
        let seen = returning(&state);
        let has_new =
            |state: &Arc<ClusterState>| returning(state).iter().any(|it| !seen.contains(it));
        timeout(INTERVAL, changes.wait_for(has_new)).await.ok(); // a node that returns needs a look at once
    }
}

/// `has_time`: no pod is late yet, whatever the clock says.
async fn advance(
    group: &RaftGroup,
    reader: &mut PodReader,
    (state, rollout): (&ClusterState, &Rollout),
    has_time: bool,
) {
    let nodes: Vec<_> = rollout.returning().collect();
    for (node, noted) in nodes {
        let (name, now) = (view::name(state, &node.node), group.deadline_time());
        let missing = reader.missing(state, (&name, noted), now).await;
        if has_time && !missing.is_empty() {
            continue;
        }
        let Some(step) = rollout.next_pods_step((node, &name), &missing, now) else { continue };
        let (id, pods) = (rollout.id.0, short_list(&missing));
        match step {
            PodsStep::Halt { .. } => info!(rollout = id, node = name, pods, "pausing the rollout"),
            _ if missing.is_empty() => info!(rollout = id, node = name, "the pods are ready again"),
            _ => warn!(rollout = id, node = name, pods, "nobody attends the rollout; going on"),
        }
        propose(group, rollout, step).await;
    }
}

/// Returns the reasons for which a rollout, or its plan, waits for the applications.
pub(crate) async fn reasons(
    status: &StatusReader,
    state: &ClusterState,
    (rollout, observed): (&Rollout, Option<&RolloutObservation>),
    now: UnixMillis,
) -> Vec<String> {
    let (mut reader, mut found) = (PodReader::new(status), Vec::new());
    let observed =
        observed.filter(|_| rollout.phase == RolloutPhase::Running && state.disturbs_pods(rollout));
    let next = match observed.map(|observed| next_step(state, rollout, observed, now)) {
        Some(RolloutDecision::Propose(RolloutStep::Grant { node, .. })) => Some(node),
        _ => None,
    };
    let nodes: Vec<_> = rollout.returning().collect();
    let looks = async {
        for (node, noted) in nodes {
            let name = view::name(state, &node.node);
            let missing = reader.missing(state, (&name, noted), now).await;
            found.extend(
                (!missing.is_empty())
                    .then(|| format!("{name} is back, but {}", short_list(&missing))),
            );
        }
        if let Some(node) = next {
            found.extend(reader.departure(state, (rollout, &node), now).await?.endangered);
        }
        Ok(())
    };
    let failure = within(SHORT_TIMEOUT, Box::pin(looks)).await.err();
    found.extend(failure);
    found.iter().map(|reason| sanitize(reason)).collect()
}
