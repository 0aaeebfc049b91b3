//! `upgrade finish`: raises the feature level, after it has shown what that changes.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::{FinishUpgradeReply, FinishUpgradeRequest, LevelChange};
use muster_poll::Poller;
use muster_types::text::short_list;
use serde::Serialize;

use crate::cli::confirm::{confirm, has_terminal};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::output::{Printer, Render};

const WHAT: &str = "finish the upgrade";

/// Time for which the restarts of the API servers are awaited, and the interval of the checks.
const RESTART_LIMIT: Duration = Duration::from_mins(5);
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// Enable the features of a new version, once every control-plane node runs it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl upgrade finish --dry-run   what changes, with the namespaces, policies and ports\n  \
    musterctl upgrade finish")]
pub(crate) struct Finish {
    /// Do it without a question
    #[arg(long)]
    yes: bool,
    /// Only show what changes
    #[arg(long)]
    dry_run: bool,
    /// Accept that workers of 0.1.0 can no longer enforce network policies
    #[arg(long, hide = true)]
    allow_older_workers: bool,
}

#[derive(Debug, thiserror::Error)]
enum FinishError {
    #[error("feature level {level} needs a newer musterd on {behind}; upgrade these nodes first")]
    Behind { level: u32, behind: String },
    #[error(
        "the feature level is raised, but Pod Security is not in force yet: the API server of {0} has not restarted\n\
         try: `musterctl health`"
    )]
    NotRestarted(String),
}

impl CommandError for FinishError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Behind { .. } => ExitCode::Failed,
            Self::NotRestarted(_) => ExitCode::NotReady,
        }
    }
}

impl Finish {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let before = api.fetch_version(WHAT).await?.feature_levels.unwrap_or_default();
        let can_rise = before.newest > before.current && before.behind.is_empty();
        let mut view = Finished {
            feature_level: before.current,
            raised: false,
            next_level: None,
            changes: Vec::new(),
        };
        if can_rise {
            view.changes = Change::all(dry_run(api, before.current).await?.changes);
        }
        if self.dry_run {
            if before.newest > before.current && !can_rise {
                let behind = before.behind.join(", ");
                return Err(FinishError::Behind { level: before.newest, behind }.into());
            }
            view.next_level = can_rise.then_some(before.newest);
            return Ok(out.show(&view)?);
        }
        if can_rise {
            let list = list(before.newest, &view.changes);
            if !self.yes && !has_terminal() {
                out.note(list.trim_end());
            }
            let question = format!(
                "{list}Enable feature level {} for good? Then no control-plane node can return to an older \
                 version.",
                before.newest
            );
            confirm(self.yes, "no control-plane node can go back afterwards", &question)?;
        }
        let confirmed = if can_rise { before.newest } else { before.current };
        let message = FinishUpgradeRequest {
            confirmed_level: (!self.yes).then_some(confirmed),
            dry_run: false,
            allows_older_workers: self.allow_older_workers,
        };
        let reply = api.finish_upgrade(WHAT, message).await?;
        view.feature_level = reply.feature_levels.unwrap_or_default().current;
        view.raised = view.feature_level > before.current;
        // A repeated call finds the level raised, and has none.
        if !reply.changes.is_empty() {
            view.changes = Change::all(reply.changes);
        }
        out.show(&view)?;
        // With a node behind, a newer level waits and no restart does.
        if view.feature_level >= before.newest {
            await_restarts(api, view.feature_level, out).await?;
        }
        Ok(())
    }
}

/// `level`: the cluster's. With it, a node that ignores the dry run raises nothing either.
async fn dry_run(api: &mut ApiClient, level: u32) -> Result<FinishUpgradeReply, CommandFailure> {
    let message = FinishUpgradeRequest {
        confirmed_level: Some(level),
        dry_run: true,
        allows_older_workers: false,
    };
    Ok(api.finish_upgrade(WHAT, message).await?)
}

/// Returns once every API server enforces the default of Pod Security.
async fn await_restarts(
    api: &mut ApiClient,
    level: u32,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    let poller = Poller::new(RESTART_INTERVAL, RESTART_LIMIT);
    let mut shown = Vec::new();
    loop {
        let restarting = dry_run(api, level).await?.restarting;
        if restarting.is_empty() {
            return Ok(());
        }
        if restarting != shown {
            out.note(&format!(
                "Waiting for the API server of {} to restart.",
                short_list(&restarting)
            ));
            shown = restarting;
        }
        if !poller.next_attempt().await {
            return Err(FinishError::NotRestarted(short_list(&shown)).into());
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Finished {
    feature_level: u32,
    raised: bool,
    /// In a dry run: the level that the cluster would get.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_level: Option<u32>,
    changes: Vec<Change>,
}

#[derive(Debug, Serialize)]
struct Change {
    id: String,
    text: String,
    items: Vec<String>,
    omitted: u64,
}

impl Change {
    fn all(changes: Vec<LevelChange>) -> Vec<Self> {
        let view = |LevelChange { id, text, items, omitted }| Self { id, text, items, omitted };
        changes.into_iter().map(view).collect()
    }
}

/// Returns the changes as lines, each with its end.
fn list(level: u32, changes: &[Change]) -> String {
    let mut lines =
        Vec::from_iter(changes.first().map(|_| format!("With feature level {level}:\n")));
    for Change { text, items, omitted, .. } in changes {
        lines.push(format!("- {text}{}\n", if items.is_empty() { '.' } else { ':' }));
        lines.extend(items.iter().map(|item| format!("    {item}\n")));
        lines.extend((*omitted > 0).then(|| format!("    and {omitted} more\n")));
    }
    lines.concat()
}

impl Render for Finished {
    fn prose(&self) -> String {
        let Self { feature_level, raised, next_level, changes } = self;
        let list = list(next_level.unwrap_or(*feature_level), changes);
        if let Some(next) = next_level {
            format!("{list}The cluster would use feature level {next}. Nothing was changed.")
        } else if *raised {
            format!("{list}The cluster now uses feature level {feature_level}.")
        } else {
            format!(
                "Nothing to do: the cluster uses feature level {feature_level}, the highest that its \
                 control-plane nodes support."
            )
        }
    }
}
