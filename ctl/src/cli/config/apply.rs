//! `config apply`, `confirm` and `rollback`: changes of the current version.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_config::{managed_elsewhere, redact};
use muster_messages::operator::{
    ApplyConfigReply, ApplyConfigRequest, ConfigChange, ConfigChanges, ConfigRevision,
    ConfirmConfigRequest, NodeConfigStatus,
};
use muster_types::ConfigFiles;
use muster_types::text::short_list;
use muster_types::time::whole_millis;
use serde::Serialize;

use super::fetch::{Secrets, fetch};
use super::files;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::{candidates, parse};
use crate::client::{ApiClient, CallError, CallIdempotency};
use crate::output::{Printer, Render, non_empty, shell_word};

/// Make a file, or a directory of files, the configuration of the cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config apply -f cluster.yaml --dry-run   what would change, on which nodes\n  \
    musterctl config apply -f cluster.yaml --try 5m    returns to the version before unless confirmed\n  \
    musterctl config apply -f settings                 the files of a directory count as one document")]
pub(crate) struct Apply {
    /// File, directory, or - for standard input. Replaces the whole configuration
    #[arg(short, long, value_name = "PATH")]
    file: PathBuf,
    #[command(flatten)]
    options: ApplyOptions,
}

/// Options of every command that makes a new version.
#[derive(Debug, Args)]
pub(crate) struct ApplyOptions {
    /// Fail if another version is current
    #[arg(long, value_name = "VERSION", value_parser = version)]
    pub(super) if_version: Option<u64>,
    /// Show what would change, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Return to the version before after this time, unless `config confirm` comes first
    #[arg(long = "try", value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(super) trial: Option<Duration>,
    /// Reason, for the history
    #[arg(short, long, value_name = "TEXT", default_value = "", value_parser = parse::description)]
    pub(super) message: String,
}

/// Keep the configuration that is on trial
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config confirm 4")]
pub(crate) struct Confirm {
    /// Version to keep [default: the current one]
    #[arg(value_name = "VERSION", value_parser = version, add = candidates::versions())]
    version: Option<u64>,
}

/// Make an earlier version the configuration again, as a new version
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl config rollback 3 --dry-run")]
pub(crate) struct Rollback {
    /// Version, as `config history` lists it
    #[arg(value_name = "VERSION", value_parser = version, add = candidates::versions())]
    version: u64,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Parses the number of a version.
pub(super) fn version(text: &str) -> Result<u64, String> {
    parse::number(text, 1..=u32::MAX, 3).map(u64::from)
}

impl Apply {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let files = files::read_checked(&self.file)?;
        apply(api, files, &self.options).await?.show(out)
    }
}

impl Confirm {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "confirm the configuration";
        let version = match self.version {
            Some(version) => version,
            None => match fetch(api, what, 0, Secrets::Redacted).await? {
                // Only a revert is made by the cluster itself.
                revert if revert.created_by == "cluster" => {
                    return Err(ApplyError::Reverted(revert.version).into());
                }
                current => current.version,
            },
        };
        let message = ConfirmConfigRequest { version };
        api.call(CallIdempotency::IdempotentChange, what, message, async |client, request| {
            client.confirm_config(request).await
        })
        .await?;
        Ok(out.show(&Confirmed { version })?)
    }
}

impl Rollback {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "read the versions of the configuration";
        let current = fetch(api, what, 0, Secrets::Redacted).await?.version;
        let earlier = fetch(api, what, self.version, Secrets::Shown).await?;
        let options = ApplyOptions {
            if_version: Some(current),
            dry_run: self.dry_run,
            trial: None,
            message: format!("version {} again", self.version),
        };
        let applied = apply(api, files::from_messages(earlier.files), &options).await?;
        applied.show(out)
    }
}

/// Sends a new version.
pub(super) async fn apply(
    api: &mut ApiClient,
    files: ConfigFiles,
    options: &ApplyOptions,
) -> Result<Applied, ApplyError> {
    let message = ApplyConfigRequest {
        files: files::to_messages(files.clone()),
        if_version: options.if_version.unwrap_or(0),
        dry_run: options.dry_run,
        trial_ms: options.trial.map(whole_millis).unwrap_or_default(),
        message: options.message.clone(),
    };
    let what = "apply the configuration";
    let kind = if options.dry_run {
        CallIdempotency::Idempotent
    } else {
        CallIdempotency::IdempotentChange
    };
    let reply = api
        .call(kind, what, message, async |client, request| client.apply_config(request).await)
        .await;
    let ApplyConfigReply { version, changed, changes, unused_patches, problems } =
        match (reply, options.if_version) {
            (Err(error), Some(base)) if error.is_final_answer() => {
                return Err(explain_conflict(api, error, base, &files).await);
            }
            (reply, _) => reply?,
        };
    let confirm_within_ms = if changed && !options.dry_run {
        options.trial.map(whole_millis)
    } else {
        // Neither a dry run nor the same files confirm a trial or extend it.
        let current = fetch(api, "read the configuration", version, Secrets::Redacted).await?;
        if current.trial.is_some() && options.trial.is_none() && !options.dry_run {
            return Err(ApplyError::StillOnTrial(version));
        }
        current.trial.map(|trial| trial.left_ms)
    };
    Ok(Applied {
        unchecked: problems.iter().filter_map(|node| non_empty(node.unreachable.clone())).collect(),
        problems: problems.into_iter().flat_map(describe_problems).collect(),
        version,
        changed,
        dry_run: options.dry_run,
        confirm_within_ms,
        changes: changes.into_iter().map(ChangesView::from).collect(),
        unused_patches,
    })
}

/// Error of making a new version.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApplyError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{refusal}\nfrom the current version (-) to yours (+):\n{}", diff.trim_end())]
    Conflict { refusal: CallError, diff: String },
    #[error(
        "version {0} is on trial, and a change of it would keep it for good\n\
         try: musterctl config confirm, or repeat this with --try"
    )]
    OnTrial(u64),
    #[error(
        "version {0} has these files already, but it is on trial and will be reverted\n\
         try: musterctl config confirm {0}"
    )]
    StillOnTrial(u64),
    #[error("the trial is over, and version {0} has reverted it\ntry: musterctl config history")]
    Reverted(u64),
    #[error("not every node could make these settings")]
    Problems,
}

impl CommandError for ApplyError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Call(error) => error.exit_code(),
            Self::Conflict { .. }
            | Self::OnTrial(_)
            | Self::StillOnTrial(_)
            | Self::Reverted(_)
            | Self::Problems => ExitCode::Failed,
        }
    }
}

impl ApplyOptions {
    /// Returns the options for a change of `base`. A version that another operator makes meanwhile is not lost.
    pub(super) fn based_on(self, base: &ConfigRevision) -> Result<Self, ApplyError> {
        if base.trial.is_some()
            && self.trial.is_none()
            && self.if_version.is_none()
            && !self.dry_run
        {
            return Err(ApplyError::OnTrial(base.version));
        }
        Ok(Self { if_version: self.if_version.or(Some(base.version)), ..self })
    }

    /// Returns the command that applies `path` with these options. It names the context: the current one may be another.
    pub(super) fn command_line(&self, context: &str, path: &str) -> String {
        let Self { if_version, dry_run, trial, message } = self;
        let options = [
            if_version.map(|version| format!(" --if-version {version}")),
            dry_run.then(|| " --dry-run".to_owned()),
            trial.map(|trial| format!(" --try {}s", whole_millis(trial).div_ceil(1000))),
            (!message.is_empty()).then(|| format!(" --message={}", shell_word(message))),
        ];
        let options: String = options.into_iter().flatten().collect();
        format!(
            "musterctl config apply -f {} --context {}{options}",
            shell_word(path),
            shell_word(context)
        )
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
        Ok(current) if current.version != base => ApplyError::Conflict {
            refusal,
            diff: files::diff(&files::from_messages(current.files), &redact(own)),
        },
        _ => refusal.into(),
    }
}

fn describe_problems(status: NodeConfigStatus) -> impl Iterator<Item = String> {
    status
        .problems
        .into_iter()
        .map(move |problem| format!("{}: {}: {}", status.node, problem.path, problem.message))
}

impl Applied {
    /// Shows it. Fails if a dry run has found problems.
    pub(super) fn show(&self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        out.show_before_verdict(self)?;
        if self.problems.is_empty() || !self.dry_run {
            Ok(())
        } else {
            Err(ApplyError::Problems.into())
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Applied {
    version: u64,
    changed: bool,
    dry_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    confirm_within_ms: Option<u64>,
    changes: Vec<ChangesView>,
    unused_patches: Vec<String>,
    problems: Vec<String>,
    /// The reasons why nodes have not checked a dry run, or new flags.
    unchecked: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ChangesView {
    nodes: Vec<String>,
    settings: Vec<ChangeView>,
}

#[derive(Debug, Serialize)]
struct ChangeView {
    path: String,
    before: Option<String>,
    after: Option<String>,
    /// The unit that must restart; `None` for a change while the node runs.
    restarts: Option<String>,
}

impl From<ConfigChanges> for ChangesView {
    fn from(changes: ConfigChanges) -> Self {
        let setting = |ConfigChange { path, before, after, restarts }| ChangeView {
            path,
            before,
            after,
            restarts: non_empty(restarts),
        };
        Self { nodes: changes.nodes, settings: changes.changes.into_iter().map(setting).collect() }
    }
}

impl ChangesView {
    fn text(&self) -> String {
        let settings = self.settings.iter().map(ChangeView::text).collect::<Vec<_>>().join("\n");
        format!("{}:\n{settings}", short_list(&self.nodes))
    }
}

impl ChangeView {
    fn text(&self) -> String {
        let Self { path, before, after, restarts } = self;
        let effect = match restarts {
            Some(unit) => format!("needs a restart of {unit}"),
            None if managed_elsewhere(path).is_some() => {
                "managed by the host; only checked".to_owned()
            }
            None => "live".to_owned(),
        };
        match (before.as_deref().map(one_line), after.as_deref().map(one_line)) {
            (None, Some(after)) => format!("  + {path}: {after}  ({effect})"),
            (Some(before), None) => format!("  - {path}: {before}  ({effect})"),
            (before, after) => {
                let [before, after] = [before, after].map(Option::unwrap_or_default);
                format!("  ~ {path}: {before} -> {after}  ({effect})")
            }
        }
    }
}

fn one_line(value: &str) -> String {
    value.replace('\n', ", ")
}

impl Render for Applied {
    fn text(&self) -> String {
        let problems = self.problems.iter().map(|problem| format!("! {problem}"));
        self.changes.iter().map(ChangesView::text).chain(problems).collect::<Vec<_>>().join("\n")
    }

    fn prose(&self) -> String {
        let Self { version, changed, dry_run, confirm_within_ms, changes, unused_patches, .. } =
            self;
        let mut lines: Vec<_> =
            self.unchecked.iter().map(|why| format!("Not checked: {why}")).collect();
        if !unused_patches.is_empty() {
            lines.push(format!(
                "No node is selected by the patch at {}.",
                unused_patches.join(", ")
            ));
        }
        lines.push(match (dry_run, changed) {
            (true, _) if changes.is_empty() => "No node would change.".to_owned(),
            (true, _) => format!("Nothing was changed; version {version} is current."),
            (false, false) => format!("Nothing to do: this is version {version}, the current one."),
            (false, true) => {
                format!("Version {version} is current; see `musterctl config status`.")
            }
        });
        if self.problems.is_empty()
            && changes
                .iter()
                .flat_map(|group| &group.settings)
                .any(|change| change.restarts.is_some())
        {
            lines.push("No unit restarts before you run `musterctl config rollout`.".to_owned());
        }
        if let Some(time) = confirm_within_ms {
            let time = crate::clock::format_span(*time);
            lines.push(format!(
                "Version {version} is reverted in {time} unless you run `musterctl config confirm {version}`."
            ));
        }
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
struct Confirmed {
    version: u64,
}

impl Render for Confirmed {
    fn prose(&self) -> String {
        format!("Version {} stays.", self.version)
    }
}
