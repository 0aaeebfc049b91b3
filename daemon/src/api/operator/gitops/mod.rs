//! The leader's controller of the MusterConfig object. It makes the calls that an operator would make; `step` decides which.

mod fetch;
mod origin;
mod request;
mod status;
mod step;

use std::sync::Arc;
use std::time::Duration;

use muster_config::{secret_references, with_object_file};
use muster_kubernetes::api::muster_config::{self as object, Generation};
use muster_kubernetes::api::watch::{self, WatchCache, WatchHealth};
use muster_kubernetes::api::{ApiError, KubernetesApiClient};
use muster_kubernetes::spec::KeyFile;
use muster_messages::operator as wire;
use muster_state::command::{ConfirmConfig, ControlRollout};
use muster_state::gitops::{ObjectChange, ObjectPhase, ObjectRequest};
use muster_state::{AuditActor, ClusterState, Command};
use muster_types::time::whole_millis;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tracing::warn;

use self::step::{Situation, Step};
use super::context::{CallContext, OperatorContext, refusal_status};
use crate::config::agreed;
use crate::process::clock;

/// Interval between two rounds while a change is under way, and at other times. The Secrets are not watched.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Delay after a failed step, such as a download.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Time limit for Kubernetes. A change goes on without it, because its settings may have stopped the API.
const API_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit of each call, as an operator would set it.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Time after which all nodes return to the former settings, unless the leader has confirmed the new ones.
const TRIAL: Duration = Duration::from_mins(2);

/// The object, as one round has read it.
struct Reading {
    object: Value,
    /// What it asks for, or why it is invalid.
    request: Result<ObjectRequest, String>,
    /// It has come with the data of another cluster, and the state does not say so yet.
    is_foreign: bool,
}

/// Runs until `stop`.
pub async fn run(context: Arc<OperatorContext>, stop: CancellationToken) {
    stop.run_until_cancelled(Box::pin(async {
        loop {
            context.group.sleep_as_leader(BUSY_INTERVAL).await;
            let specs = context.node.status.get(|node| node.kubernetes.specs.clone());
            let Some(specs) = specs.filter(|_| context.follows_object()) else { continue };
            let client = || KubernetesApiClient::local(&specs, KeyFile::AdminClient);
            let (cache, health) = (WatchCache::<Generation>::default(), WatchHealth::default());
            let controller = Controller {
                context: &context,
                client: client(),
                is_defined: false,
                failure: None,
                error: None,
            };
            tokio::select! {
                () = Box::pin(controller.run(&cache)) => {}
                () = Box::pin(watch::run_with_health(client(), &cache, &health)) => {}
            }
        }
    }))
    .await;
}

impl OperatorContext {
    fn follows_object(&self) -> bool {
        self.group.is_leader()
            && agreed::of_state(&self.group.state()).is_ok_and(|it| it.has_gitops())
    }

    pub(super) async fn resume_git_ops(
        &self,
        caller: &CallContext,
        _: wire::ResumeGitOpsRequest,
    ) -> Result<wire::ResumeGitOpsReply, Status> {
        let state = self.before_change().await?;
        if !agreed::of_state(&state).is_ok_and(|config| config.has_gitops()) {
            return Err(Status::failed_precondition(
                "the cluster follows no object; set cluster.gitOps.enabled",
            ));
        }
        // The admin cannot have seen the object that the restore brings.
        state.check_no_restore().map_err(refusal_status)?;
        self.propose(ObjectChange::resumed(&state).record(&state, caller.actor)).await?;
        Ok(wire::ResumeGitOpsReply {})
    }

    /// Records that a restore brings the data of another cluster, also while the cluster follows no object. A leader
    /// of any version then waits for `config resume`.
    pub(super) async fn suspend_object(&self, caller: &CallContext) -> Result<(), Status> {
        let state = self.current().await?;
        let command = ObjectChange::suspended(&state).record(&state, caller.actor);
        if command.feature_level() <= state.feature_level() {
            self.propose(command).await?;
        }
        Ok(())
    }
}

struct Controller<'a> {
    context: &'a OperatorContext,
    client: KubernetesApiClient,
    is_defined: bool,
    /// The last step that has failed for a reason that may pass, with that reason and its time.
    failure: Option<(Step, String, Instant)>,
    /// An error that has not ended the current round.
    error: Option<String>,
}

impl Controller<'_> {
    /// Runs while this node leads a cluster that follows its object.
    async fn run(mut self, cache: &WatchCache<Generation>) {
        let (mut objects, mut states) = (cache.subscribe(), self.context.group.watch_state());
        let inputs = |state: &ClusterState| {
            (state.config_version(), state.object_change().map(|it| it.index), state.etcd_history())
        };
        let (health, mut logged) = (watch::reported_health::<Generation>(), None);
        while self.context.follows_object() {
            objects.mark_unchanged();
            let seen = inputs(&self.context.group.state());
            let phase = self.context.group.state().object_change().map(|change| change.phase);
            let round = tokio::select! {
                round = Box::pin(self.round()) => round,
                // A download can take long, and the new object may not need it.
                Ok(()) = objects.changed(), if phase == Some(ObjectPhase::Fetch) => continue,
            };
            let is_idle = round.unwrap_or_else(|error| {
                self.error = Some(error.message().to_owned());
                false
            });
            let failed_step = self.failure.as_ref().map(|(_, why, _)| why.clone());
            let error = self.error.take().or(failed_step);
            match &error {
                Some(reason) => health.fail(reason),
                None => health.succeed(),
            }
            if let Some(reason) = error.as_ref().filter(|_| error != logged) {
                warn!(reason, "cannot follow the MusterConfig object");
            }
            logged = error;
            tokio::select! {
                _ = objects.changed() => {}
                Ok(_) = states.wait_for(|state| inputs(state) != seen) => {}
                () = sleep(if is_idle { IDLE_INTERVAL } else { BUSY_INTERVAL }) => {}
            }
        }
    }

    /// Makes one step, or reports why there is none. Returns true if there is nothing to do or to wait for.
    async fn round(&mut self) -> Result<bool, Status> {
        // Before the object: a restore that begins after this state then suspends the next request.
        let state = self.context.current().await?;
        if state.check_no_restore().is_err() {
            return Ok(false);
        }
        let read = within_timeout(Box::pin(self.read(&state))).await;
        let is_read = read.is_ok();
        let reading = read.unwrap_or_else(|error| {
            self.error = Some(format!("cannot define or read the MusterConfig object: {error}"));
            None
        });
        if self.context.current().await?.etcd_history() != state.etcd_history() {
            return Ok(false);
        }
        if reading.as_ref().is_some_and(|it| it.is_foreign) {
            let suspended = ObjectChange::suspended(&state).record(&state, AuditActor::Object);
            return self.context.propose(suspended).await.map(|_| false);
        }
        let request = reading.as_ref().and_then(|it| it.request.as_ref().ok());
        let caller = CallContext::of_cluster(AuditActor::Object, CALL_TIMEOUT);
        let is_busy = state.object_change().is_some_and(|change| !change.is_over())
            || request.is_some_and(|request| step::is_new(&state, request));
        let awaits_node = state.object_change().is_some_and(|it| step::may_catch_up(&state, it));
        let nodes = if is_busy || awaits_node {
            self.context.status_of_all(&caller, caller.node_timeout()).await
        } else {
            Vec::new()
        };
        let now = self.context.group.deadline_time();
        let step = Situation { state: &state, nodes: &nodes, now }.next_step(request);
        let failure = self.failure.take().filter(|(failed, ..)| Some(failed) == step.as_ref());
        let waiting_for = match (&step, &failure) {
            (Some(Step::Wait(why)), _) | (_, Some((_, why, _))) => Some(why.as_str()),
            _ => None,
        };
        if let Some(Reading { object, request, .. }) =
            reading.as_ref().filter(|_| !matches!(step, Some(Step::Record(_))))
        {
            let status = status::of(&state, request, waiting_for);
            let written = status.write(&mut self.client, object, clock::now_millis());
            if let Err(error) = within_timeout(Box::pin(written)).await {
                self.error =
                    Some(format!("cannot write the MusterConfig object's status: {error}"));
                if step.is_none() {
                    return Ok(false);
                }
            }
        }
        let Some(step) = step else { return Ok(is_read) };
        self.failure = failure.filter(|(.., at)| at.elapsed() < RETRY_DELAY);
        if self.failure.is_none()
            && let Err(error) = Box::pin(self.perform(&state, &step, &nodes)).await
        {
            self.on_error(&state, step, &error).await?;
        }
        Ok(false)
    }

    /// Returns `None` if there is no object.
    async fn read(&mut self, state: &ClusterState) -> Result<Option<Reading>, ApiError> {
        if !self.is_defined {
            object::define(&mut self.client).await?;
        }
        let found = object::read(&mut self.client).await?;
        // A restore, or a person, may have deleted the definition.
        self.is_defined = found.is_some();
        let Some(found) = found else { return Ok(None) };
        let mut secrets = request::Secrets::new();
        for reference in secret_references(&found["spec"]["settings"]) {
            let value = object::secret(&mut self.client, &reference.0, &reference.1).await?;
            secrets.insert(reference, value);
        }
        let request = request::parse(&found["spec"], &secrets).and_then(|request| {
            if step::is_new(state, &request) {
                request::check(state, &request).map(|()| request)
            } else {
                Ok(request)
            }
        });
        let mut is_foreign = false;
        if let Some(birth) = state.birth().filter(|_| state.object_change().is_none()) {
            let created_at = object::data_created_at(&mut self.client).await?;
            is_foreign = origin::is_foreign(&found, created_at, birth.founded_at);
        }
        Ok(Some(Reading { object: found, request, is_foreign }))
    }

    async fn perform(
        &mut self,
        state: &ClusterState,
        step: &Step,
        nodes: &[wire::NodeStatusReply],
    ) -> Result<(), Status> {
        let (context, by) = (self.context, AuditActor::Object);
        let caller = CallContext::of_cluster(by, CALL_TIMEOUT);
        let command = match step.clone() {
            Step::Record(change) => change.record(state, by),
            Step::Fetch => {
                let Some(change) = state.object_change() else { return Ok(()) };
                let Some(release) = &change.request.release else { return Ok(()) };
                let fetched = context.fetch_release(&caller, &mut self.client, (release, nodes));
                let named = |error: Status| {
                    Status::new(error.code(), format!("spec.release: {}", error.message()))
                };
                let releases = Box::pin(fetched).await.map_err(named)?;
                ObjectChange { releases, ..change.advance(state, ObjectPhase::Apply) }
                    .record(state, by)
            }
            Step::Apply { file, is_trial } => {
                return Box::pin(self.apply(&caller, state, file.as_deref(), is_trial)).await;
            }
            Step::Confirm => {
                Command::ConfirmConfig(ConfirmConfig { version: state.config_version(), by })
            }
            Step::Start(request) => {
                return Box::pin(context.start_rollout(&caller, *request)).await.map(drop);
            }
            Step::Control(rollout, action) => {
                Command::ControlRollout(ControlRollout { rollout, action, by })
            }
            Step::Wait(_) => return Ok(()),
        };
        context.propose(command).await.map(drop)
    }

    /// Applies the file. Before a trial, the nodes check it in a dry run.
    async fn apply(
        &mut self,
        caller: &CallContext,
        state: &ClusterState,
        file: Option<&str>,
        is_trial: bool,
    ) -> Result<(), Status> {
        let current = state.current_revision().map_or_default(|it| it.files.clone());
        let files = with_object_file(&current, file).into_iter();
        let request = wire::ApplyConfigRequest {
            files: files.map(|(name, text)| wire::ConfigFile { name, text }).collect(),
            if_version: state.config_version().0,
            trial_ms: if is_trial { whole_millis(TRIAL) } else { 0 },
            message: if is_trial { "from the object" } else { "the object's change has failed" }
                .to_owned(),
            ..wire::ApplyConfigRequest::default()
        };
        if is_trial {
            let preview =
                wire::ApplyConfigRequest { dry_run: true, is_preview: true, ..request.clone() };
            for node in self.context.apply_config(caller, preview).await?.problems {
                if let Some(wire::ConfigProblem { path, message, .. }) = node.failures().next() {
                    return Err(Status::invalid_argument(format!(
                        "{}: {path}: {message}",
                        node.node
                    )));
                }
            }
        }
        self.context.apply_config(caller, request).await.map(drop)
    }

    /// Records a refusal as the change's failure. Any other error is tried again.
    async fn on_error(
        &mut self,
        state: &ClusterState,
        step: Step,
        error: &Status,
    ) -> Result<(), Status> {
        let now = self.context.current().await?;
        let has_moved = now.config_version() != state.config_version();
        let is_final = matches!(error.code(), Code::InvalidArgument | Code::FailedPrecondition)
            || error.code() == Code::AlreadyExists && step == Step::Fetch;
        let is_own = matches!(step, Step::Fetch | Step::Apply { .. } | Step::Start(_));
        let why = error
            .message()
            .lines()
            .filter(|line| !line.starts_with("try:"))
            .collect::<Vec<_>>()
            .join("; ");
        if let Some(change) = state.object_change().filter(|_| is_final && is_own && !has_moved) {
            let failed = step::after_refusal(state, change, &why);
            return self.context.propose(failed.record(state, AuditActor::Object)).await.map(drop);
        }
        if is_own {
            self.failure = Some((step, why, Instant::now()));
        } else {
            self.error = Some(why);
        }
        Ok(())
    }
}

async fn within_timeout<T>(call: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
    let late = |_| ApiError::NoAnswer(format!("Kubernetes has not answered in {API_TIMEOUT:?}"));
    timeout(API_TIMEOUT, call).await.map_err(late)?
}
