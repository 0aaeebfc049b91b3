//! The one way to a new version: a dry run, the consent to all that it removes, then the change.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_config::{ClusterConfig, keeps_object_file, redact};
use muster_messages::operator::{ApplyConfigReply, ApplyConfigRequest};
use muster_types::time::whole_millis;
use muster_types::{ConfigFiles, OBJECT_FILE};

use super::applied::Applied;
use super::error::ApplyError;
use super::fetch::{Secrets, StoredFiles, fetch, members};
use super::options::{ApplyOptions, Mode};
use super::removals::{self, NodeFileValues};
use crate::cli::config_files as files;
use crate::cli::confirm::{confirm, confirm_removals, has_terminal};
use crate::cli::upload_file::hooks_notice;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::output::print_notices;

/// Least time limit of a dry run that may download and render charts.
const CHARTS_TIMEOUT: Duration = Duration::from_mins(2);

/// Sends a new version, unless its dry run fails or it removes something without consent.
pub(super) async fn review_and_apply(
    api: &mut ApiClient,
    files: ConfigFiles,
    options: &ApplyOptions,
) -> Result<Applied, ApplyError> {
    if options.mode == Mode::Reboot && !api.has_target_node() {
        return Err(ApplyError::NoNodeToReboot);
    }
    let manifests = ClusterConfig::parse(&files).unwrap_or_default().manifests();
    print_notices(
        manifests.iter().filter_map(|one| hooks_notice(&one.setting, &one.inline_objects())),
    );
    let preview = preview(api, &files, options).await?;
    preview.check_mode(options.mode)?;
    if options.dry_run {
        return Ok(preview);
    }
    if !options.safety.no_preview && !preview.failures.is_empty() {
        return Err(ApplyError::FailedDryRun(preview.failures));
    }
    let mut options = options.clone();
    if !options.safety.yes {
        let wider = "This changes all nodes, not only those of --node.";
        let mut context = preview.changes();
        context.extend(options.is_wider.then(|| format!("\n{wider}")));
        confirm_removals(&preview.removals, &context)?;
        if preview.removals.is_empty() && options.is_wider && has_terminal() {
            confirm(false, wider, &format!("{context} Apply it?"))?;
        }
        // A version that comes between may have more to lose.
        options.if_version.get_or_insert(preview.version);
    }
    let chart_consents = preview.consents.clone();
    let reply =
        send(api, &files, ApplyConfigRequest { chart_consents, ..request(&files, &options) })
            .await?;
    let mut applied = Applied::new(reply, false).after(preview);
    print_notices(applied.failures.iter().map(|failure| format!("warning: {failure}")));
    if applied.changed {
        applied.confirm_within_ms = options.trial().map(whole_millis);
    } else {
        // The same files neither confirm a trial nor extend it.
        let current =
            fetch(api, "read the configuration", applied.version, Secrets::Redacted).await?;
        if current.trial.is_some() && options.trial().is_none() {
            return Err(ApplyError::StillOnTrial(applied.version));
        }
        applied.confirm_within_ms = current.trial.map(|trial| trial.left_ms);
    }
    Ok(applied)
}

/// Makes the dry run, and lists what the change removes.
async fn preview(
    api: &mut ApiClient,
    files: &ConfigFiles,
    options: &ApplyOptions,
) -> Result<Applied, ApplyError> {
    let only_losses = options.safety.no_preview && !options.dry_run;
    let is_preview = !only_losses && !options.dry_run;
    let show_secrets = options.safety.show_secrets;
    let message =
        ApplyConfigRequest { is_preview, only_losses, show_secrets, ..request(files, options) };
    let reply = dry_run(api, files, message).await?;
    if let Some(name) = options.implied_name.clone()
        && let Some(removals) = removals::of_other_upload(&reply, &name)
    {
        return Err(ApplyError::NameTaken { name, removals });
    }
    let current = fetch(api, "read the configuration", reply.version, Secrets::Redacted).await?;
    let trial = current.trial;
    let before = StoredFiles::from(current);
    let after = with_kept_file(redact(files), files, &before.files);
    let removals = removals::list(&before, &after, &members(api).await?, &reply);
    let mut preview = Applied::new(reply, true);
    preview.removals = removals;
    preview.confirm_within_ms = trial.map(|trial| trial.left_ms);
    Ok(preview)
}

/// Adds the file of the MusterConfig object in `current` to `shown`, if the cluster adds it to the files `own`. `shown`
/// is `own` or its redacted copy.
pub(super) fn with_kept_file(
    mut shown: ConfigFiles,
    own: &ConfigFiles,
    current: &ConfigFiles,
) -> ConfigFiles {
    if let Some(text) = current.get(OBJECT_FILE).filter(|_| keeps_object_file(own)) {
        shown.insert(OBJECT_FILE.to_owned(), text.clone());
    }
    shown
}

/// Returns the values of the nodes' `node.yaml` that a change to these files concerns. Changes nothing.
pub(super) async fn concerned_node_files(
    api: &mut ApiClient,
    files: &ConfigFiles,
    options: &ApplyOptions,
) -> Result<BTreeMap<String, NodeFileValues>, ApplyError> {
    let message = ApplyConfigRequest { only_losses: true, ..request(files, options) };
    Ok(removals::node_files(&dry_run(api, files, message).await?))
}

fn request(files: &ConfigFiles, options: &ApplyOptions) -> ApplyConfigRequest {
    ApplyConfigRequest {
        files: files::to_messages(files.clone()),
        if_version: options.if_version.unwrap_or(0),
        trial_ms: options.trial().map_or_default(whole_millis),
        message: options.message.clone(),
        ..ApplyConfigRequest::default()
    }
}

async fn dry_run(
    api: &mut ApiClient,
    files: &ConfigFiles,
    message: ApplyConfigRequest,
) -> Result<ApplyConfigReply, ApplyError> {
    // It waits for silent nodes, for longer than a short --timeout, and may ask nodes twice.
    let timeout = api.timeout();
    let has_charts = ClusterConfig::parse(files).is_ok_and(|config| !config.charts().is_empty());
    api.set_timeout(timeout.max(if has_charts { CHARTS_TIMEOUT } else { 2 * CALL_TIMEOUT }));
    let reply = send(api, files, ApplyConfigRequest { dry_run: true, ..message }).await;
    api.set_timeout(timeout);
    reply
}

async fn send(
    api: &mut ApiClient,
    files: &ConfigFiles,
    message: ApplyConfigRequest,
) -> Result<ApplyConfigReply, ApplyError> {
    let base = message.if_version;
    match api.apply_config("apply the configuration", message).await {
        Err(error) if base != 0 && error.is_final_answer() => {
            Err(explain_conflict(api, error, base, files).await)
        }
        reply => Ok(reply?),
    }
}

/// Adds the differences to a refusal, if another version than `base` is current.
async fn explain_conflict(
    api: &mut ApiClient,
    refusal: CallError,
    base: u64,
    own: &ConfigFiles,
) -> ApplyError {
    match fetch(api, "read the configuration", 0, Secrets::Redacted).await {
        Ok(current) if current.version != base => {
            let current = files::from_messages(current.files);
            let diff = files::diff(&current, &with_kept_file(redact(own), own, &current));
            ApplyError::Conflict { refusal, diff }
        }
        _ => refusal.into(),
    }
}
