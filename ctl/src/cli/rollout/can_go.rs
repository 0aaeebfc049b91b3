//! `node can-go`: the checks of a rollout, for a disruption by hand.

use clap::Args;
use muster_messages::operator::{
    CheckDisruptionReply, CheckDisruptionRequest, check_disruption_reply,
};
use muster_types::text::short_list;
use serde::Serialize;

use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::{candidates, parse};
use crate::client::ApiClient;
use crate::output::{Printer, Render, or_dash, table};

/// Check if nodes can be taken down now, by the checks that a rollout makes before each node
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl node can-go cp-2          exit code 0 if it can, 1 with the reasons if not\n  \
    musterctl node can-go               all nodes, each alone")]
pub(crate) struct CanGo {
    /// Names or node ids of nodes that go together; without any, each node is checked alone
    #[arg(value_name = "NAME", value_parser = parse::node, add = candidates::members())]
    names: Vec<String>,
}

impl CanGo {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let is_overview = self.names.is_empty();
        let request = CheckDisruptionRequest { nodes: self.names };
        let what = "check if the nodes can be taken down";
        let CheckDisruptionReply { nodes } = api.check_disruption(what, request).await?;
        let nodes: Vec<_> = nodes.into_iter().map(NodeCheck::from).collect();
        let needed: Vec<_> =
            nodes.iter().filter(|node| !node.can_go).map(|node| node.name.clone()).collect();
        out.show_before_verdict(&DisruptionCheck { nodes })?;
        if is_overview {
            out.note("Each answer holds only while the other nodes stay up.");
        }
        if needed.is_empty() { Ok(()) } else { Err(NeededError { nodes: needed }.into()) }
    }
}

/// Error of nodes that must not be taken down now.
#[derive(Debug, thiserror::Error)]
#[error("{} cannot be taken down now\ntry: musterctl health", short_list(.nodes))]
struct NeededError {
    nodes: Vec<String>,
}

impl CommandError for NeededError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

#[derive(Debug, Serialize)]
struct DisruptionCheck {
    nodes: Vec<NodeCheck>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeCheck {
    name: String,
    can_go: bool,
    reasons: Vec<String>,
}

impl From<check_disruption_reply::Node> for NodeCheck {
    fn from(node: check_disruption_reply::Node) -> Self {
        Self { name: node.name, can_go: node.obstacles.is_empty(), reasons: node.obstacles }
    }
}

impl Render for DisruptionCheck {
    fn text(&self) -> String {
        let rows = self.nodes.iter().map(|node| {
            let can_go = if node.can_go { "yes" } else { "no" };
            [node.name.clone(), can_go.to_owned(), or_dash(node.reasons.join("; "))]
        });
        table(["NAME", "CAN GO", "REASONS"], rows)
    }
}
