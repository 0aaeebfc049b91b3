//! Makes the cluster follow its MusterConfig object, with the operations that an operator would use. `step` decides which.

mod fetch;
mod origin;
mod perform;
mod reading;
mod request;
mod status;
mod step;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use muster_kubernetes::api::muster_config::Generation;
use muster_kubernetes::api::watch::{self, WatchCache, WatchHealth};
use muster_kubernetes::api::{ApiError, KubernetesApiClient};
use muster_messages::operator as wire;
use muster_state::gitops::{ObjectChange, ObjectPhase, ObjectRequest};
use muster_state::{AuditActor, ClusterState};
use muster_types::backoff::Backoff;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use self::reading::{ObjectReader, Reading};
use self::step::{Situation, Step};
use crate::config::agreed;
use crate::controller::{Controller, UNTIL_CHANGED};
use crate::operation_error::OperationError;
use crate::operations::{Caller, Operations};
use crate::process::clock;

/// Interval between two rounds while a change is under way, and at other times. The Secrets are not watched.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Delay after a failed step, such as a download.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Time limit for Kubernetes. A change goes on without it, because its settings may have stopped the API.
const API_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit of each operation, as an operator would set it.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct GitOpsController {
    operations: Arc<Operations>,
    /// The object's generation, while `watcher` runs.
    generations: WatchCache<Generation>,
    /// The generation that the last round has begun with.
    seen: tokio::sync::watch::Receiver<Option<watch::WatchedObjects<Generation>>>,
    watcher: JoinSet<()>,
    reader: ObjectReader,
    failed_step: Option<FailedStep>,
}

/// A step that has failed for a reason that may pass.
struct FailedStep {
    step: Step,
    reason: String,
    at: Instant,
}

impl Controller for GitOpsController {
    const NAME: &'static str = "gitops";
    // A trial must be confirmed in time, even while Kubernetes fails.
    const RETRY: Backoff = Backoff::new(BUSY_INTERVAL, BUSY_INTERVAL);

    async fn round(&mut self) -> Result<Duration> {
        self.seen.mark_unchanged();
        let state = self.operations.group.state();
        if !agreed::of_state(&state).map_err(anyhow::Error::msg)?.has_gitops() {
            self.watcher = JoinSet::new();
            return Ok(UNTIL_CHANGED);
        }
        // The node's readiness shows why its Kubernetes has not started.
        let Some(mut client) = self.operations.kubernetes_client() else {
            return Ok(BUSY_INTERVAL);
        };
        if self.watcher.is_empty() {
            self.start_watcher();
        }
        let is_fetching = state.object_change().is_some_and(|it| it.phase == ObjectPhase::Fetch);
        drop(state);
        let mut generations = self.generations.subscribe();
        tokio::select! {
            result = Box::pin(self.follow(&mut client)) => result,
            // A download can take long, and the new object may not need it.
            Ok(()) = generations.changed(), if is_fetching => Ok(Duration::ZERO),
        }
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        (state.config_version(), state.object_change().map(|it| it.index), state.etcd_history())
    }

    async fn changed(&mut self) {
        self.seen.changed().await.expect("the controller has the sender");
    }
}

impl GitOpsController {
    pub(crate) fn new(operations: Arc<Operations>) -> Self {
        let generations = WatchCache::default();
        Self {
            operations,
            seen: generations.subscribe(),
            generations,
            watcher: JoinSet::new(),
            reader: ObjectReader::default(),
            failed_step: None,
        }
    }

    /// The watch only wakes the controller. Each round reads the object itself, and reports why it cannot.
    fn start_watcher(&mut self) {
        let Some(client) = self.operations.kubernetes_client() else { return };
        let generations = self.generations.clone();
        self.watcher.spawn(async move {
            watch::run_with_health(client, &generations, &WatchHealth::default()).await;
        });
    }

    /// Reads the object, and goes on with the current change even if that fails.
    async fn follow(&mut self, client: &mut KubernetesApiClient) -> Result<Duration> {
        // The state is read before the object, so that a restore that begins later suspends the next request.
        let state = self.operations.current().await?;
        if state.check_no_restore().is_err() {
            return Ok(BUSY_INTERVAL);
        }
        let read = within_timeout(Box::pin(self.reader.read(client, &state))).await;
        if self.operations.current().await?.etcd_history() != state.etcd_history() {
            return Ok(BUSY_INTERVAL);
        }
        let reading = read.as_ref().ok().and_then(Option::as_ref);
        let delay = Box::pin(self.advance(client, &state, reading)).await?;
        read.context("cannot define or read the MusterConfig object")?;
        Ok(delay)
    }

    /// Writes the object's status, and makes the next step.
    async fn advance(
        &mut self,
        client: &mut KubernetesApiClient,
        state: &ClusterState,
        reading: Option<&Reading>,
    ) -> Result<Duration> {
        if reading.is_some_and(|reading| reading.is_foreign) {
            let suspended = ObjectChange::suspended(state).record(state, AuditActor::Object);
            self.operations.propose(suspended).await?;
            return Ok(BUSY_INTERVAL);
        }
        let request = reading.and_then(|reading| reading.request.as_ref().ok());
        let nodes = self.node_statuses(state, request).await;
        let now = self.operations.group.deadline_time();
        let step = Situation { state, nodes: &nodes, now }.next_step(request);
        self.failed_step.take_if(|failed| Some(&failed.step) != step.as_ref());
        let mut written = Ok(());
        // After a record, the next round writes the newer status at once.
        if let Some(reading) = reading.filter(|_| !matches!(step, Some(Step::Record(_)))) {
            let waiting_for = match &step {
                Some(Step::Wait(reason)) => Some(reason.as_str()),
                _ => self.failed_step.as_ref().map(|failed| failed.reason.as_str()),
            };
            let status = status::of(state, &reading.request, waiting_for);
            let write = status.write(client, &reading.object, clock::now_millis());
            written = within_timeout(Box::pin(write)).await;
        }
        let delay = if step.is_some() { BUSY_INTERVAL } else { IDLE_INTERVAL };
        if let Some(step) = step {
            Box::pin(self.attempt(client, state, step, &nodes)).await?;
        }
        written.context("cannot write the MusterConfig object's status")?;
        Ok(delay)
    }

    /// Asks the nodes only if a step may depend on them.
    async fn node_statuses(
        &self,
        state: &ClusterState,
        request: Option<&ObjectRequest>,
    ) -> Vec<wire::NodeStatusReply> {
        let is_open =
            |change: &ObjectChange| !change.is_over() || step::may_catch_up(state, change);
        if !state.object_change().is_some_and(is_open)
            && !request.is_some_and(|request| step::is_new(state, request))
        {
            return Vec::new();
        }
        let caller = Caller::controller(AuditActor::Object, OPERATION_TIMEOUT);
        self.operations.status_of_all(&caller, caller.node_timeout()).await
    }

    /// Performs a step, unless it has just failed. A refusal is recorded as the change's failure.
    async fn attempt(
        &mut self,
        client: &mut KubernetesApiClient,
        state: &ClusterState,
        step: Step,
        nodes: &[wire::NodeStatusReply],
    ) -> Result<()> {
        if let Some(failed) = self.failed_step.as_ref().filter(|it| it.at.elapsed() < RETRY_DELAY) {
            bail!(failed.reason.clone());
        }
        self.failed_step = None;
        let caller = Caller::controller(AuditActor::Object, OPERATION_TIMEOUT);
        let performed = perform::step(&self.operations, &caller, client, state, &step, nodes);
        let Err(error) = Box::pin(performed).await else { return Ok(()) };
        if !step.is_operation() {
            return Err(error.into());
        }
        let OperationError { kind, reason, .. } = error;
        let reason = reason.replace('\n', "; ");
        // An operator's version may have caused the refusal.
        let is_same_config =
            self.operations.current().await?.config_version() == state.config_version();
        if let Some(change) =
            state.object_change().filter(|_| is_same_config && step.is_refused_by(kind))
        {
            let failed = step::after_refusal(state, change, &reason);
            self.operations.propose(failed.record(state, AuditActor::Object)).await?;
            return Ok(());
        }
        self.failed_step = Some(FailedStep { step, reason: reason.clone(), at: Instant::now() });
        Err(anyhow!(reason))
    }
}

async fn within_timeout<T>(call: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let late = |_| ApiError::NoAnswer(format!("Kubernetes has not answered in {API_TIMEOUT:?}"));
    timeout(API_TIMEOUT, call).await.map_err(late)?
}
