//! The options of every command that makes a new version.

use std::time::Duration;

use clap::{Args, ValueEnum};
use muster_messages::operator::ConfigRevision;
use muster_types::time::whole_millis;

use super::error::ApplyError;
use crate::cli::parse;
use crate::output::shell_word;

/// Time of `--mode try` without `--timeout`, as in talosctl.
const TRY_TIMEOUT: Duration = Duration::from_mins(1);

/// Options of every command that makes a new version.
#[derive(Debug, Clone, Default, Args)]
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
    /// The way in which the change takes effect, as in talosctl
    #[arg(long, value_enum, value_name = "MODE", default_value_t, conflicts_with = "trial")]
    pub(super) mode: Mode,
    #[command(flatten)]
    pub(super) safety: Safety,
    /// A command for some nodes changes settings of all.
    #[arg(skip)]
    pub(super) is_wider: bool,
    /// The name of an upload, if it is only that of its file.
    #[arg(skip)]
    pub(super) implied_name: Option<String>,
}

/// Options for the steps before and after a change.
#[derive(Debug, Clone, Default, Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct Safety {
    /// Remove settings, objects, snapshots, disks and interfaces without a question
    #[arg(long)]
    pub(super) yes: bool,
    /// Apply it without the nodes' dry run, which waits for nodes that are down and stops at a problem; removals
    /// still need --yes
    #[arg(long)]
    pub(super) no_preview: bool,
    /// Show the values of the fields that charts change; they may be secrets
    #[arg(long)]
    pub(super) show_secrets: bool,
    /// Wait until every node has applied the version and every chart is ready, at most for --timeout; fail if one cannot
    #[arg(long)]
    pub(super) wait: bool,
    #[arg(from_global)]
    pub(super) timeout: Option<Duration>,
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

/// Parses the number of a version.
pub(super) fn version(text: &str) -> Result<u64, String> {
    parse::number(text, 1..=u32::MAX, 3).map(u64::from)
}

impl ApplyOptions {
    pub(crate) fn is_confirmed(&self) -> bool {
        self.safety.yes
    }

    /// Returns true if the change is not to be in force at once and for good.
    pub(crate) fn is_tentative(&self) -> bool {
        self.dry_run || self.trial().is_some() || self.mode == Mode::Staged
    }

    pub(super) fn trial(&self) -> Option<Duration> {
        let of_mode = (self.mode == Mode::Try).then(|| self.safety.timeout.unwrap_or(TRY_TIMEOUT));
        self.trial.or(of_mode)
    }

    /// Returns the options for a change of `base`. A version that another operator makes meanwhile is not lost.
    pub(super) fn based_on(self, base: &ConfigRevision) -> Result<Self, ApplyError> {
        if base.trial.is_some() && self.trial().is_none() && self.if_version.is_none() {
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
