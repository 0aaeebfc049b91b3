//! `os config`: replaces `node.yaml` on members, one after the other.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_config::{ConfigDocument, MAX_BYTES};
use muster_messages::hello::NodeRole;
use muster_messages::operator::{ReplaceNodeFileReply, ReplaceNodeFileRequest};
use muster_poll::Poller;
use serde::Serialize;

use super::error::OsError;
use crate::cli::confirm::{confirm_removals, list_removals};
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::client::{ApiClient, CallError};
use crate::files;
use crate::output::{Printer, Render};

/// Time limit for a node to store the file. It reverts a change of its network after a minute.
const TIMEOUT: Duration = Duration::from_mins(3);
const INTERVAL: Duration = Duration::from_secs(1);

/// Replace node.yaml on members that run Muster OS, one after the other; a node that it cuts off reverts, and stops it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl os config --file prod/node.yaml -n all --dry-run\n  \
    musterctl os config --file prod/node.yaml -n cp-1")]
pub(crate) struct ReplaceNodeFile {
    /// The new node.yaml
    #[arg(long, short, value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
    /// Only let the nodes check it, and show what it needs
    #[arg(long)]
    dry_run: bool,
    /// Remove settings, disks and interfaces without a question
    #[arg(long)]
    yes: bool,
}

/// Returns a line for each setting that the node loses with the file.
fn removals(node: &str, plan: &ReplaceNodeFileReply) -> Vec<String> {
    plan.removals.iter().map(|path| format!("{path} on {node}")).collect()
}

async fn send(
    api: &mut ApiClient,
    text: &str,
    dry_run: bool,
) -> Result<ReplaceNodeFileReply, CallError> {
    let request = ReplaceNodeFileRequest { text: text.to_owned(), dry_run };
    api.replace_node_file("replace node.yaml", request).await
}

/// Returns true once the node has stored the file. It may be silent meanwhile.
async fn is_stored(api: &mut ApiClient, text: &str) -> bool {
    let poller = Poller::new(INTERVAL, TIMEOUT);
    loop {
        if let Ok(reply) = send(api, text, true).await
            && (reply.is_stored || !reply.is_pending)
        {
            return reply.is_stored;
        }
        if !poller.next_attempt().await {
            return false;
        }
    }
}

impl ReplaceNodeFile {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let text = files::read(&self.file, MAX_BYTES)?;
        api.select_all_by_default();
        let members = api.selected_members("replace node.yaml").await?;
        if members.iter().any(|member| member.role() != NodeRole::ControlPlane) {
            // A file with a mistake may have its secrets anywhere.
            ConfigDocument::parse_without_token(&text).map_err(|error| {
                OsError::Config(error.in_file(&self.file.display().to_string()))
            })?;
        }
        let mut plans = Vec::new();
        // All check it before the first changes.
        for member in members {
            let plan = send(&mut api.about(&member.name)?, &text, true).await?;
            plans.push((member.name, plan));
        }
        if !self.dry_run && !self.yes {
            let all: Vec<_> = plans.iter().flat_map(|(node, plan)| removals(node, plan)).collect();
            confirm_removals(&all, "")?;
        }
        for (node, plan) in plans {
            if !self.dry_run && !plan.is_stored {
                let mut api = api.about(&node)?;
                send(&mut api, &text, false).await?;
                if !is_stored(&mut api, &text).await {
                    return Err(OsError::NotStored(node).into());
                }
            }
            let needs = [(plan.needs_reboot, "reboot"), (plan.needs_restart, "restart")];
            let needs =
                needs.into_iter().find_map(|(is_needed, command)| is_needed.then_some(command));
            out.item(&NodeFileChange {
                removals: removals(&node, &plan),
                node,
                differs: !plan.is_stored,
                dry_run: self.dry_run,
                needs,
            })?;
        }
        Ok(())
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeFileChange {
    node: String,
    differs: bool,
    dry_run: bool,
    /// The command after which all of it is in force.
    needs: Option<&'static str>,
    removals: Vec<String>,
}

impl Render for NodeFileChange {
    fn text(&self) -> String {
        let Self { node, differs, dry_run, needs, removals } = self;
        let state = match (differs, dry_run) {
            (false, _) => "unchanged",
            (true, true) => "would change",
            (true, false) => "changed",
        };
        let needs = needs.map(|command| format!("; needs `musterctl {command} -n {node}`"));
        let text =
            format!("{node}: {state}{}\n{}", needs.unwrap_or_default(), list_removals(removals));
        text.trim_end().to_owned()
    }
}
