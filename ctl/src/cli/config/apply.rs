//! `config apply`, `confirm` and `rollback`: changes of the current version.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use muster_config::{
    CLUSTER_CONFIG, ChangeImpact, FieldDefinition, RestartTarget, managed_elsewhere, redact,
};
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
use super::status::wait_until_applied;
use crate::cli::confirm::{ConfirmError, confirm, has_terminal};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::rollout::PowerCommand;
use crate::cli::{candidates, parse};
use crate::client::{ApiClient, CALL_TIMEOUT, CallError, CallIdempotency};
use crate::output::{Printer, Render, non_empty, shell_word};

/// Time of `--mode try` without `--timeout`, as in talosctl.
const TRY_TIMEOUT: Duration = Duration::from_mins(1);

/// Default limit of `--wait`; `--timeout` overrides it.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);

const INTERFACES: &str = "machine.network.interfaces";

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
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ApplyOptions {
    /// Fail if another version is current
    #[arg(long, value_name = "VERSION", value_parser = version)]
    pub(super) if_version: Option<u64>,
    /// Show what would change, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return to the version before after this time, unless `config confirm` comes first
    #[arg(long = "try", value_name = "DURATION", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(super) trial: Option<Duration>,
    /// Reason, for the history
    #[arg(short, long, value_name = "TEXT", default_value = "", value_parser = parse::description)]
    pub(super) message: String,
    /// The way in which the change takes effect, as in talosctl
    #[arg(long, value_enum, value_name = "MODE", default_value_t, conflicts_with = "trial")]
    pub(super) mode: Mode,
    #[command(flatten)]
    pub(super) safety: Safety,
    /// A command for some nodes changes settings of all.
    #[arg(skip)]
    pub(super) is_wider: bool,
}

/// Options for the steps before and after a change.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Safety {
    /// Remove settings without a question on a terminal
    #[arg(long)]
    yes: bool,
    /// Make no dry run first, which waits for nodes that are down; there is then no question and no warning
    #[arg(long)]
    no_preview: bool,
    /// Wait until every node has applied the version, at most for --timeout; fail if one cannot
    #[arg(long)]
    wait: bool,
    #[arg(from_global)]
    timeout: Option<Duration>,
}

/// The modes of talosctl.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// At once; a setting that needs a restart waits for one
    #[default]
    Auto,
    /// The same
    NoReboot,
    /// Then drain and reboot the nodes of --node, one after the other
    Reboot,
    /// Only if every change waits for a restart or a reboot
    Staged,
    /// As --try, for the time of --timeout or one minute
    Try,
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
    #[command(flatten)]
    safety: Safety,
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
        apply_path(api, &self.file, &self.options, out).await
    }
}

/// Makes a file, or a directory of files, the configuration.
pub(crate) async fn apply_path(
    api: &mut ApiClient,
    path: &Path,
    options: &ApplyOptions,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    let files = files::read_checked(path)?;
    review_and_apply(api, files, options).await?.finish(api, options, out).await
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
            message: format!("version {} again", self.version),
            safety: self.safety,
            ..ApplyOptions::default()
        };
        let applied = review_and_apply(api, files::from_messages(earlier.files), &options).await?;
        applied.finish(api, &options, out).await
    }
}

/// Sends a new version after a dry run. On a terminal, its removals must be confirmed, and so must a change beyond
/// `--node`. Its problems become warnings.
pub(super) async fn review_and_apply(
    api: &mut ApiClient,
    files: ConfigFiles,
    options: &ApplyOptions,
) -> Result<Applied, ApplyError> {
    if options.mode == Mode::Reboot && !api.has_target_node() {
        return Err(ApplyError::NoNodeToReboot);
    }
    if options.dry_run || options.safety.no_preview && options.mode != Mode::Staged {
        let applied = apply(api, files, options).await?;
        applied.check_mode(options.mode)?;
        return Ok(applied);
    }
    let dry_run = ApplyOptions { dry_run: true, ..options.clone() };
    // The dry run waits for silent nodes, for longer than a short --timeout.
    let timeout = api.timeout();
    api.set_timeout(timeout.max(CALL_TIMEOUT));
    let preview = apply(api, files.clone(), &dry_run).await;
    api.set_timeout(timeout);
    let preview = preview?;
    preview.check_mode(options.mode)?;
    let mut options = options.clone();
    if !options.safety.yes
        && has_terminal()
        && let Some(risk) = preview.risk(options.is_wider)
    {
        let question = format!("{}\nThis {risk}. Apply it?", preview.text());
        confirm(false, &format!("this {risk}"), &question)?;
        // The answer counts for what was shown.
        options.if_version = Some(preview.version);
    }
    let mut applied = apply(api, files, &options).await?;
    applied.warnings = preview.problems;
    applied.warnings.retain(|warning| !applied.problems.contains(warning));
    if applied.unchecked.is_empty() {
        applied.unchecked = preview.unchecked;
    }
    Ok(applied)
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
        trial_ms: options.trial().map(whole_millis).unwrap_or_default(),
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
        options.trial().map(whole_millis)
    } else {
        // Neither a dry run nor the same files confirm a trial or extend it.
        let current = fetch(api, "read the configuration", version, Secrets::Redacted).await?;
        if current.trial.is_some() && options.trial().is_none() && !options.dry_run {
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
        warnings: Vec::new(),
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
    #[error(transparent)]
    Confirm(#[from] ConfirmError),
    #[error(
        "{0} would change at once, so it cannot be staged; nothing was changed\n\
         try: --mode auto, or --mode try"
    )]
    NotStaged(String),
    #[error(
        "--mode reboot needs --node; nothing was changed\ntry: without it, then musterctl reboot -n all"
    )]
    NoNodeToReboot,
}

impl CommandError for ApplyError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Call(error) => error.exit_code(),
            Self::Confirm(error) => error.exit_code(),
            Self::NoNodeToReboot => ExitCode::Usage,
            Self::Conflict { .. }
            | Self::NotStaged(_)
            | Self::OnTrial(_)
            | Self::StillOnTrial(_)
            | Self::Reverted(_)
            | Self::Problems => ExitCode::Failed,
        }
    }
}

impl ApplyOptions {
    fn trial(&self) -> Option<Duration> {
        let of_mode = (self.mode == Mode::Try).then(|| self.safety.timeout.unwrap_or(TRY_TIMEOUT));
        self.trial.or(of_mode)
    }

    /// Returns the options for a change of `base`. A version that another operator makes meanwhile is not lost.
    pub(super) fn based_on(self, base: &ConfigRevision) -> Result<Self, ApplyError> {
        if base.trial.is_some()
            && self.trial().is_none()
            && self.if_version.is_none()
            && !self.dry_run
        {
            return Err(ApplyError::OnTrial(base.version));
        }
        Ok(Self { if_version: self.if_version.or(Some(base.version)), ..self })
    }

    /// Returns the command that applies `path` with these options. It names the context: the current one may be another.
    pub(super) fn command_line(&self, context: &str, path: &str) -> String {
        let (Self { if_version, dry_run, message, .. }, trial) = (self, self.trial());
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
    fn settings(&self) -> impl Iterator<Item = &ChangeView> {
        self.changes.iter().flat_map(|group| &group.settings)
    }

    /// Fails if the changes are to be staged, and one takes effect at once.
    fn check_mode(&self, mode: Mode) -> Result<(), ApplyError> {
        let live = self.settings().find(|change| mode == Mode::Staged && change.is_live());
        live.map_or(Ok(()), |live| Err(ApplyError::NotStaged(live.path.clone())))
    }

    /// Returns the reason to ask before these changes.
    fn risk(&self, is_wider: bool) -> Option<&'static str> {
        match (self.settings().any(ChangeView::is_removal), is_wider) {
            (true, true) => Some("changes all nodes, and removes settings or parts of them"),
            (true, false) => Some("removes settings or parts of them"),
            (false, true) => Some("changes all nodes, not only those of --node"),
            (false, false) => None,
        }
    }

    /// Shows it, then waits and reboots as the options say. Fails if a dry run has found problems.
    pub(super) async fn finish(
        &self,
        api: &mut ApiClient,
        options: &ApplyOptions,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        out.show_before_verdict(self)?;
        if self.dry_run {
            return if self.problems.is_empty() {
                Ok(())
            } else {
                Err(ApplyError::Problems.into())
            };
        }
        if options.safety.wait || options.mode == Mode::Reboot {
            let limit = options.safety.timeout.unwrap_or(WAIT_TIMEOUT);
            let (mut only, mut which) = (None, "");
            if !options.safety.wait {
                let members = api.selected_members("find the nodes").await?;
                only = Some(members.into_iter().map(|member| member.name).collect());
                which = " to reboot";
            }
            wait_until_applied(api, self.version, only.as_ref(), limit).await?;
            out.note(&format!("Every node{which} has applied version {}.", self.version));
        }
        if options.mode == Mode::Reboot {
            PowerCommand::plain_reboot().run(api, out).await?;
        }
        Ok(())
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
    /// The problems that a dry run before the change has found.
    warnings: Vec<String>,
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
    /// Returns true if the setting ends, or if its list loses an item.
    fn is_removal(&self) -> bool {
        let (Some(before), Some(after)) = (&self.before, &self.after) else {
            return self.after.is_none();
        };
        let [old, new] = [before, after].map(|list| list.split(['\n', ',']).map(str::trim));
        old.clone().count() > 1 && old.clone().any(|item| !new.clone().any(|kept| kept == item))
    }

    fn is_live(&self) -> bool {
        let waits = |field: &FieldDefinition| {
            // For a unit of Kubernetes, `restarts` is more exact than the field.
            self.path.starts_with(field.path())
                && !matches!(
                    field.disturbs(),
                    ChangeImpact::Live | ChangeImpact::Restart(RestartTarget::Kubernetes(_))
                )
        };
        self.restarts.is_none() && !CLUSTER_CONFIG.fields().any(waits)
    }

    fn text(&self) -> String {
        let Self { path, before, after, restarts } = self;
        let effect = match restarts {
            Some(unit) if unit == muster_config::MACHINE => {
                "needs a reboot of Muster OS".to_owned()
            }
            Some(unit) => format!("needs a restart of {unit}"),
            None if managed_elsewhere(path).is_some() => {
                "live on Muster OS, elsewhere managed by the host".to_owned()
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
        let problems = self.problems.iter().chain(&self.warnings);
        let problems = problems.map(|problem| format!("! {problem}"));
        self.changes.iter().map(ChangesView::text).chain(problems).collect::<Vec<_>>().join("\n")
    }

    fn prose(&self) -> String {
        let Self { version, changed, dry_run, confirm_within_ms, changes, unused_patches, .. } =
            self;
        let mut lines: Vec<_> =
            self.unchecked.iter().map(|why| format!("Not checked: {why}")).collect();
        if !self.warnings.is_empty() {
            lines.push("Warning: a dry run would have failed for the lines with `!`.".to_owned());
        }
        if self.settings().any(|change| change.path == INTERFACES && change.before.is_none()) {
            lines.push(format!(
                "On Muster OS, {INTERFACES} replaces the whole list of node.yaml, so it must have every interface."
            ));
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_setting_or_item_is_a_removal() {
        for (before, after, is_removal) in [
            (Some("a"), None, true),
            (Some("a, b"), Some("a"), true),
            (Some("a\nb"), Some("b\nc"), true),
            (Some("a, b"), Some("b, a, c"), false),
            (Some("a"), Some("b"), false),
            (None, Some("a"), false),
        ] {
            let [before, after] = [before, after].map(|value| value.map(str::to_owned));
            let change = ChangeView { path: String::new(), before, after, restarts: None };
            assert_eq!(change.is_removal(), is_removal, "{change:?}");
        }
    }

    fn preview(path: &str, before: Option<&str>) -> Applied {
        let (before, after) = (before.map(str::to_owned), Some("b".to_owned()));
        let settings = vec![ChangeView { path: path.to_owned(), before, after, restarts: None }];
        Applied {
            version: 1,
            changed: true,
            dry_run: true,
            confirm_within_ms: None,
            changes: vec![ChangesView { nodes: vec!["a".to_owned()], settings }],
            unused_patches: Vec::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            unchecked: Vec::new(),
        }
    }

    #[test]
    fn a_live_change_is_not_staged_and_one_for_all_nodes_needs_an_answer() {
        let live = preview("machine.nodeLabels.a", None);
        assert!(matches!(live.check_mode(Mode::Staged), Err(ApplyError::NotStaged(_))));
        live.check_mode(Mode::Auto).unwrap();
        assert_eq!([false, true].map(|is_wider| live.risk(is_wider).is_some()), [false, true]);
    }

    #[test]
    fn only_the_first_list_of_interfaces_gets_a_notice() {
        let has_notice = |before| preview(INTERFACES, before).prose().contains("node.yaml");
        assert_eq!([None, Some("a")].map(has_notice), [true, false]);
    }
}
