//! Operator calls about the configuration that all nodes agree on.

use std::time::Duration;

use muster_config::{redact, redact_changes};
use muster_messages::operator as wire;
use muster_state::command::{ApplyConfig, ConfirmConfig};
use muster_state::{AuditAction, AuditActor, ClusterState, Command, ConfigRevision};
use muster_types::time::whole_millis;
use muster_types::{ConfigFiles, ConfigVersion, DurationMillis, UnixMillis};
use tonic::Status;

use super::OperatorContext;
use super::context::CallContext;
use crate::config::agreed;
use crate::operations::config::node_checks::file_messages;
use crate::operations::config::{DryRun, parse};
use crate::operations::node_status::config_status_of;
use crate::operations::object_status::recorded_status;

impl OperatorContext {
    pub(super) async fn get_config(
        &self,
        caller: &CallContext,
        request: wire::GetConfigRequest,
    ) -> Result<wire::GetConfigReply, Status> {
        let state = self.operations.current().await?;
        let revision = find(&state, ConfigVersion(request.version))?;
        let files = if request.show_secrets {
            self.allow_secrets(caller, &format!("config version {}", revision.version)).await?;
            revision.files.clone()
        } else if request.compare_with == 0 {
            redact(&revision.files)
        } else {
            let other = find(&state, ConfigVersion(request.compare_with))?;
            redact_changes(&revision.files, &other.files)
        };
        let files = file_messages(files);
        Ok(wire::GetConfigReply {
            revision: Some(wire::ConfigRevision {
                files,
                ..summary(&state, &revision, self.group.deadline_time())
            }),
            is_compared: request.compare_with != 0,
        })
    }

    pub(super) async fn effective_config(
        &self,
        caller: &CallContext,
        request: wire::EffectiveConfigRequest,
    ) -> Result<wire::EffectiveConfigReply, Status> {
        let (state, node) = (self.operations.current().await?, self.target(caller)?);
        let member = state.member(&node).ok_or_else(|| Status::not_found("no such member"))?;
        let revision = find(&state, ConfigVersion(request.version))?;
        let config = parse(&state, &revision.files)?;
        let values = if request.show_secrets {
            let subject = format!("config version {} of {}", revision.version, member.name);
            self.allow_secrets(caller, &subject).await?;
            config.values(&member.name, member.role)
        } else {
            config.redacted_values(&member.name, member.role)
        };
        let values = values.into_iter();
        Ok(wire::EffectiveConfigReply {
            node: member.name.to_string(),
            version: revision.version.0,
            values: values.map(|(path, value)| wire::ConfigValue { path, value }).collect(),
        })
    }

    /// Rejects operators that may not read the configuration's secrets, and records the others.
    async fn allow_secrets(&self, caller: &CallContext, subject: &str) -> Result<(), Status> {
        self.group
            .state()
            .authorize_secret(&caller.key, wire::Scope::Cluster, "the secrets of the configuration")
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        self.operations
            .record_audit(caller, AuditAction::ReadConfig, subject)
            .await?
            .finish(Ok(()))
            .await
    }

    pub(super) async fn apply_config(
        &self,
        caller: &CallContext,
        mut request: wire::ApplyConfigRequest,
    ) -> Result<wire::ApplyConfigReply, Status> {
        let options = DryRun {
            is_preview: request.is_preview,
            only_losses: request.only_losses,
            shows_secrets: request.show_secrets,
        };
        let dry_run = request.dry_run.then_some(options);
        if request.dry_run && request.show_secrets {
            self.allow_secrets(caller, "the dry run of charts").await?;
        }
        let consents = std::mem::take(&mut request.chart_consents);
        let apply = parse_apply(caller.actor, request)?;
        Ok(self.operations.apply_config(caller, apply, dry_run, &consents).await?)
    }

    pub(super) async fn confirm_config(
        &self,
        caller: &CallContext,
        request: wire::ConfirmConfigRequest,
    ) -> Result<wire::ConfirmConfigReply, Status> {
        let version = ConfigVersion(request.version);
        let confirm = ConfirmConfig { version, by: caller.actor };
        self.operations.commit(caller, Command::ConfirmConfig(confirm), &()).await?;
        Ok(wire::ConfirmConfigReply {})
    }

    pub(super) async fn config_history(
        &self,
        _: &CallContext,
        _: wire::ConfigHistoryRequest,
    ) -> Result<wire::ConfigHistoryReply, Status> {
        let state = self.operations.current().await?;
        let revisions = state
            .revisions()
            .map(|revision| summary(&state, &revision, self.group.deadline_time()))
            .collect();
        Ok(wire::ConfigHistoryReply { revisions })
    }

    pub(super) async fn config_status(
        &self,
        caller: &CallContext,
        _: wire::ConfigStatusRequest,
    ) -> Result<wire::ConfigStatusReply, Status> {
        // The caller may just have applied a version at another node. Without a leader the reply is still of use.
        self.group.catch_up_within(Duration::from_secs(1)).await.ok();
        let nodes = self.status(caller, wire::StatusRequest {}).await?.nodes;
        let state = self.group.state();
        Ok(wire::ConfigStatusReply {
            version: state.config_version().0,
            trial: trial(&state, self.group.deadline_time()),
            nodes: nodes.into_iter().map(config_status_of).collect(),
            object: recorded_status(&state),
        })
    }
}

/// Finds a version; [`ConfigVersion::NONE`] for the current one.
pub(super) fn find(
    state: &ClusterState,
    version: ConfigVersion,
) -> Result<std::sync::Arc<ConfigRevision>, Status> {
    let mut kept = state.revisions();
    let found = match version {
        ConfigVersion::NONE => kept.next_back(),
        version => kept.find(|revision| revision.version == version),
    };
    found.ok_or_else(|| {
        Status::not_found(format!(
            "there is no version {version} of the configuration, or it is no longer kept; see \
             `musterctl config history`"
        ))
    })
}

/// Converts a request to the command. The state checks its bounds.
pub(super) fn parse_apply(
    by: AuditActor,
    request: wire::ApplyConfigRequest,
) -> Result<ApplyConfig, Status> {
    let mut files = ConfigFiles::new();
    for wire::ConfigFile { name, text } in request.files {
        if files.insert(name.clone(), text).is_some() {
            return Err(Status::invalid_argument(format!("two files have the name {name:?}")));
        }
    }
    Ok(ApplyConfig {
        files,
        base: (request.if_version != 0).then_some(ConfigVersion(request.if_version)),
        trial: (request.trial_ms != 0).then_some(DurationMillis::from_millis(request.trial_ms)),
        message: request.message,
        by,
    })
}

fn summary(
    state: &ClusterState,
    revision: &ConfigRevision,
    now: UnixMillis,
) -> wire::ConfigRevision {
    let is_current = revision.version == state.config_version();
    wire::ConfigRevision {
        version: revision.version.0,
        created_ms: UnixMillis::as_millis(revision.created_at),
        created_by: revision.created_by.clone(),
        message: revision.message.clone(),
        files: Vec::new(),
        trial: trial(state, now).filter(|_| is_current),
        merges_lists: agreed::list_rule(state).merges(),
    }
}

fn trial(state: &ClusterState, now: UnixMillis) -> Option<wire::ConfigTrial> {
    state.config_trial().map(|trial| wire::ConfigTrial {
        previous: trial.previous.0,
        left_ms: whole_millis(trial.ends_at.saturating_duration_since(now)),
    })
}
