//! `config rollout`: restarts the units that run with the flags of an earlier version.

use std::time::Duration;

use clap::Args;
use muster_messages::NeededRestart;
use muster_messages::operator::NodeConfigStatus;
use muster_poll::Poller;
use muster_types::text::{sanitize, short_list};
use serde::Serialize;

use super::status::fetch_status;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::rollout::Start;
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// Interval at which nodes are asked that do not have the current version yet.
const INTERVAL: Duration = Duration::from_millis(250);

/// Restart or reboot what the configuration has changed, one node after the other; the first node that fails stops it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config rollout --dry-run   the nodes that need it\n  \
    musterctl config rollout --watch")]
pub(crate) struct Rollout {
    #[command(flatten)]
    start: Start,
}

#[derive(Debug, thiserror::Error)]
enum RolloutError {
    #[error(
        "{0} has not applied the current version\n\
         try: musterctl config status, or musterctl restart UNIT"
    )]
    Behind(String),
    #[error("cannot tell the version of the configuration on {node}: {why}\ntry: musterctl status")]
    Unreachable { node: String, why: String },
    #[error(
        "the current version is on trial, and its end would restart nothing\ntry: musterctl config confirm"
    )]
    OnTrial,
    #[error(
        "this rollout only reboots; {0} must still restart units\ntry: musterctl config rollout, once it is over"
    )]
    Partial(String),
}

impl RolloutError {
    /// Returns the error for a node that has not reported the current version.
    fn of(status: &NodeConfigStatus) -> Self {
        let (node, why) = (status.node.clone(), sanitize(&status.unreachable));
        if why.is_empty() { Self::Behind(node) } else { Self::Unreachable { node, why } }
    }
}

impl CommandError for RolloutError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::NotReady
    }
}

impl Rollout {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let needed = NeededRestart::of(&converged_nodes(api).await?);
        let Some(NeededRestart { kind, nodes: names, left }) = needed else {
            return Ok(out.show(&Unneeded { rollout: () })?);
        };
        let is_plan = self.start.dry_run;
        self.start.run_on(names, kind, api, out).await?;
        if left.is_empty() || is_plan {
            return Ok(());
        }
        Err(RolloutError::Partial(short_list(&left)).into())
    }
}

/// Returns the selected nodes once all have the current version.
async fn converged_nodes(api: &mut ApiClient) -> Result<Vec<NodeConfigStatus>, CommandFailure> {
    let poller = Poller::new(INTERVAL, api.timeout());
    loop {
        let status = fetch_status(api).await?;
        let nodes = api.keep_target_nodes(status.nodes, |node| &node.node).await?;
        if status.trial.is_some() {
            return Err(RolloutError::OnTrial.into());
        }
        let behind =
            nodes.iter().find(|node| node.version != status.version || node.digest.is_empty());
        let Some(node) = behind else { return Ok(nodes) };
        if !poller.next_attempt().await {
            return Err(RolloutError::of(node).into());
        }
    }
}

#[derive(Debug, Serialize)]
struct Unneeded {
    rollout: (),
}

impl Render for Unneeded {
    fn prose(&self) -> String {
        "Nothing to do: every unit runs with the current configuration.".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_node_is_not_called_behind() {
        let mut status = NodeConfigStatus { node: "a".to_owned(), ..Default::default() };
        assert!(RolloutError::of(&status).to_string().starts_with("a has not applied"));
        status.unreachable = "no answer".to_owned();
        assert!(RolloutError::of(&status).to_string().contains("on a: no answer"));
    }
}
