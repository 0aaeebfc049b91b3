//! Performs one step of a change from the object.

use std::time::Duration;

use muster_config::with_object_file;
use muster_kubernetes::api::KubernetesApiClient;
use muster_messages::operator as wire;
use muster_state::command::{ApplyConfig, ConfirmConfig, ControlRollout};
use muster_state::gitops::{ObjectChange, ObjectPhase};
use muster_state::{ClusterState, Command};
use muster_types::DurationMillis;
use muster_types::time::whole_millis;

use super::fetch;
use super::step::Step;
use crate::operation_error::OperationError;
use crate::operations::config::DryRun;
use crate::operations::rollouts::request::RolloutRequest;
use crate::operations::{Caller, Operations};

/// Time after which all nodes return to the former settings, unless the leader has confirmed the new ones.
const TRIAL: Duration = Duration::from_mins(2);

pub(super) async fn step(
    operations: &Operations,
    caller: &Caller,
    client: &mut KubernetesApiClient,
    state: &ClusterState,
    step: &Step,
    nodes: &[wire::NodeStatusReply],
) -> Result<(), OperationError> {
    let by = caller.actor;
    let command = match step.clone() {
        Step::Record(change) => change.record(state, by),
        Step::Fetch => {
            let Some(change) = state.object_change() else { return Ok(()) };
            let Some(release) = &change.request.release else { return Ok(()) };
            let fetched =
                Box::pin(fetch::release(operations, caller, client, release, nodes)).await;
            let releases = fetched.map_err(|error| {
                OperationError::new(error.kind, format!("spec.release: {error}"))
            })?;
            ObjectChange { releases, ..change.advance(state, ObjectPhase::Apply) }.record(state, by)
        }
        Step::Apply { file, is_trial } => {
            return Box::pin(apply(operations, caller, state, file.as_deref(), is_trial)).await;
        }
        Step::Confirm => {
            Command::ConfirmConfig(ConfirmConfig { version: state.config_version(), by })
        }
        Step::Start(request) => {
            let current = operations.current().await?;
            let request = RolloutRequest::parse(&current, by, *request)?;
            Box::pin(operations.start_rollout(caller, current, request)).await?;
            return Ok(());
        }
        Step::Control(rollout, action) => {
            Command::ControlRollout(ControlRollout { rollout, action, by })
        }
        Step::Wait(_) => return Ok(()),
    };
    operations.propose(command).await?;
    Ok(())
}

/// Applies the object's file. Before a trial, the nodes check it in a dry run.
async fn apply(
    operations: &Operations,
    caller: &Caller,
    state: &ClusterState,
    file: Option<&str>,
    is_trial: bool,
) -> Result<(), OperationError> {
    let current = state.current_revision().map_or_default(|it| it.files.clone());
    let message = if is_trial { "from the object" } else { "the object's change has failed" };
    let apply = ApplyConfig {
        files: with_object_file(&current, file),
        base: Some(state.config_version()),
        trial: is_trial.then(|| DurationMillis::from_millis(whole_millis(TRIAL))),
        message: message.to_owned(),
        by: caller.actor,
    };
    if is_trial {
        let preview = DryRun { is_preview: true, only_losses: false, shows_secrets: false };
        for node in
            operations.apply_config(caller, apply.clone(), Some(preview), &[]).await?.problems
        {
            if let Some(wire::ConfigProblem { path, message, .. }) = node.failures().next() {
                return Err(OperationError::invalid(format!("{}: {path}: {message}", node.node)));
            }
        }
    }
    operations.apply_config(caller, apply, None, &[]).await?;
    Ok(())
}
