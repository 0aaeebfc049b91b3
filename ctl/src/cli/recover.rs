//! `recover`: continues a cluster that has permanently lost the majority of its control plane, or of etcd.

use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use futures::future::join_all;
use muster_messages::operator::{
    self as wire, PlanRecoveryRequest, RecoverRequest, VersionRequest,
};
use serde::Serialize;

use super::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::clock;
use crate::output::{Printer, Render, non_empty, or_dash, table};

/// Minimum timeout of a call. This program and the node that it asks both wait for the lost nodes.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for a lost node to answer this program.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Continue with the surviving control-plane nodes, after a majority is lost permanently
///
/// Without --confirm or --keep it changes nothing: it shows the logs of all survivors, a plan, and what the plan may lose.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl recover                       the survivors and the plan\n  \
    musterctl recover --confirm 3fa90c1e    carry out the plan that has this code\n  \
    musterctl recover --keep cp-2           after a restored disk, continue with the data of cp-2")]
pub(crate) struct Recover {
    /// Carry out the plan that has this code; the nodes that do not answer must be powered off
    #[arg(long, value_name = "CODE")]
    confirm: Option<String>,
    /// Show the plan and change nothing; the default
    #[arg(long, conflicts_with = "confirm")]
    dry_run: bool,
    /// If the cluster has two histories, continue with that of this node; the nodes of the other one set their data aside
    #[arg(long, value_name = "NODE", conflicts_with = "confirm", value_parser = NonEmptyStringValueParser::new())]
    keep: Option<String>,
    /// With --keep: do it without a question
    #[arg(long, requires = "keep")]
    yes: bool,
}

/// A node that the survivors do not reach, and this program does.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot recover: {name} runs and answers at {address}, but the other nodes do not reach it\n\
     a recovery would make two clusters, so nothing was changed\n\
     try: repair the network between the nodes, or power {name} off"
)]
struct NotLost {
    name: String,
    address: String,
}

impl CommandError for NotLost {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl Recover {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        api.set_timeout(api.timeout().max(MIN_TIMEOUT));
        if let Some(keep) = self.keep {
            return super::fork::keep(keep, self.dry_run, self.yes, api, out).await;
        }
        let wire::PlanRecoveryReply { nodes, plan, forks } =
            api.plan_recovery("plan a recovery", PlanRecoveryRequest::default()).await?;
        if plan.is_some() {
            check_lost(api, &nodes).await?;
        }
        let Some(code) = self.confirm else {
            let nodes = nodes.into_iter().map(Node::from).collect();
            return Ok(out.show(&Inventory { nodes, plan: plan.map(Plan::from), forks })?);
        };
        let request = RecoverRequest { code, keep: String::new() };
        let reply = api.recover("recover the cluster", request).await?;
        Ok(out.show(&Recovered { recovered: reply.plan.unwrap_or_default().into() })?)
    }
}

/// Calls the nodes that count as lost. A survivor cannot tell a dead node from a partition.
async fn check_lost(api: &ApiClient, nodes: &[wire::NodeInventory]) -> Result<(), NotLost> {
    let lost = nodes.iter().filter(|node| node.raft.is_none());
    let addresses = lost.flat_map(|node| node.addresses.iter().map(|at| (&node.name, at)));
    let probes = addresses.map(async |(name, address)| {
        let mut api = api.clone();
        api.use_endpoint(address.clone());
        api.set_timeout(PROBE_TIMEOUT);
        let request = VersionRequest {};
        let answers = match api.version("reach a lost node", request).await {
            // Another member may have its address by now.
            Ok(reply) => reply.node == *name,
            Err(error) => error.is_rejected_by_member(),
        };
        answers.then(|| NotLost { name: name.clone(), address: address.clone() })
    });
    join_all(probes).await.into_iter().flatten().next().map_or(Ok(()), Err)
}

#[derive(Debug, Serialize)]
struct Inventory {
    nodes: Vec<Node>,
    /// `None` if nothing needs a recovery.
    plan: Option<Plan>,
    /// Describes each fork, with the commands that end it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forks: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    name: String,
    /// The reason why it did not answer.
    problem: Option<String>,
    has_leader: bool,
    raft: Option<LogEnd>,
    etcd: Option<LogEnd>,
    etcd_problem: Option<String>,
    /// Time of the last command in its Raft log. It was in touch then.
    changed_at: Option<String>,
    /// The cluster was recovered without it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    missed_recovery: bool,
}

#[derive(Debug, Serialize)]
struct LogEnd {
    term: u64,
    index: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Plan {
    code: String,
    timeline: u64,
    lost: Vec<String>,
    survivors: Vec<String>,
    raft_source: Option<String>,
    etcd_source: Option<String>,
    pauses_rollout: bool,
    raises_revision: bool,
    needs_restore: bool,
}

impl From<wire::NodeInventory> for Node {
    fn from(node: wire::NodeInventory) -> Self {
        let end = |wire::LogEnd { term, index, .. }| LogEnd { term, index };
        Self {
            name: node.name,
            problem: non_empty(node.problem),
            has_leader: node.has_leader,
            raft: node.raft.map(end),
            etcd: node.etcd.map(end),
            etcd_problem: non_empty(node.etcd_problem),
            changed_at: clock::rfc3339(node.changed_ms),
            missed_recovery: node.history.is_some_and(|history| history.missed_recovery),
        }
    }
}

impl From<wire::RecoveryPlan> for Plan {
    fn from(plan: wire::RecoveryPlan) -> Self {
        Self {
            code: plan.code,
            timeline: plan.timeline,
            lost: plan.lost,
            survivors: plan.survivors,
            raft_source: non_empty(plan.raft_source),
            etcd_source: non_empty(plan.etcd_source),
            pauses_rollout: plan.pauses_rollout,
            raises_revision: plan.raises_revision,
            needs_restore: plan.needs_restore,
        }
    }
}

impl Plan {
    /// Describes what the recovery means for etcd's clients.
    fn revision_step(&self) -> Option<&'static str> {
        if self.needs_restore {
            return Some(
                "No survivor has etcd's data. Afterwards run `musterctl etcd restore FILE`.",
            );
        }
        self.etcd_source.as_ref().and(Some(
            "Raise and compact etcd's revision, and restart the API servers: every watch begins again.",
        ))
    }
}

impl Node {
    fn row(&self) -> [String; 5] {
        let state = match (&self.raft, self.has_leader) {
            (None, _) => "no answer",
            (Some(_), false) => "no leader",
            (Some(_), true) => "has a leader",
        };
        let cell = |end: &Option<LogEnd>| {
            or_dash(end.as_ref().map_or_default(|end| format!("{}/{}", end.term, end.index)))
        };
        let changed = or_dash(self.changed_at.clone().unwrap_or_default());
        [self.name.clone(), state.to_owned(), cell(&self.raft), cell(&self.etcd), changed]
    }
}

impl Inventory {
    /// Describes each step of the plan with what it may lose.
    fn steps(&self, plan: &Plan) -> Vec<String> {
        let removal = (!plan.lost.is_empty())
            .then(|| format!("Remove {} permanently.", plan.lost.join(", ")));
        let raft = plan.raft_source.iter().map(|name| {
            let node = self.nodes.iter().find(|node| node.name == *name);
            let at = node.and_then(|node| node.changed_at.as_deref()).unwrap_or("its last one");
            format!(
                "Continue Muster's state from {name}.\n  \
                 Lost: any change after {at}, such as a join, a configuration, or a revoked token or operator."
            )
        });
        let etcd = plan.etcd_source.iter().map(|name| {
            let others = if plan.survivors.len() > 1 { " The other survivors copy it." } else { "" };
            format!(
                "Continue etcd from {name}.{others}\n  \
                 Lost: the writes that did not reach it. If it was away before the failure, all since then."
            )
        });
        let unreadable = self
            .nodes
            .iter()
            .filter(|node| node.etcd_problem.is_some() && plan.etcd_source.is_some());
        let unreadable = unreadable.map(|node| {
            format!("Discard the etcd of {}. Its data cannot be read, and may be newer.", node.name)
        });
        let rollout = plan.pauses_rollout.then(|| "Pause the running rollout.".to_owned());
        let etcd = etcd.chain(unreadable).chain(plan.revision_step().map(str::to_owned));
        let undone = self.nodes.iter().any(|node| node.missed_recovery).then(|| {
            "Undo an earlier recovery, which these nodes have missed. Its survivors stop, if they still run.\n  \
             Lost: every change and write since that recovery."
                .to_owned()
        });
        undone.into_iter().chain(removal).chain(raft).chain(etcd).chain(rollout).collect()
    }
}

impl Render for Inventory {
    fn text(&self) -> String {
        let heads = ["NAME", "STATE", "RAFT TERM/INDEX", "ETCD TERM/INDEX", "LAST CHANGE"];
        table(heads, self.nodes.iter().map(Node::row))
    }

    fn prose(&self) -> String {
        let problems = self.nodes.iter().filter_map(|node| {
            let of_etcd = node.etcd_problem.as_ref().map(|why| format!("{}: {why}", node.name));
            node.problem.clone().or(of_etcd)
        });
        let mut lines: Vec<_> = problems.collect();
        lines.extend(self.forks.iter().map(|fork| muster_types::text::sanitize_lines(fork)));
        if self.plan.is_none() && !self.forks.is_empty() {
            return lines.join("\n");
        }
        let Some(plan) = &self.plan else {
            lines.push(
                "Nothing to recover: Raft has a leader, and a majority of etcd has its data. For other \
                 faults see `musterctl health`."
                    .to_owned(),
            );
            return lines.join("\n");
        };
        lines.push("\nThe plan:".to_owned());
        lines.extend(self.steps(plan).iter().map(|step| format!("- {step}")));
        lines.push("\nNothing was changed.".to_owned());
        if !plan.lost.is_empty() {
            lines.push(String::from(
                "If the lost nodes can be started again with their latest data, do that instead: it loses nothing.\n\
                 Otherwise make sure that they are powered off. Nodes that are only cut off would go on \
                 serving.",
            ));
        }
        if plan.etcd_source.is_some() {
            lines.push("To back up etcd first: musterctl etcd snapshot FILE".to_owned());
        }
        lines.push(format!("To recover: musterctl recover --confirm {}", plan.code));
        lines.join("\n")
    }
}

#[derive(Debug, Serialize)]
struct Recovered {
    recovered: Plan,
}

impl Render for Recovered {
    fn prose(&self) -> String {
        let Plan { timeline, lost, survivors, raft_source, pauses_rollout, .. } = &self.recovered;
        let mut lines = vec![
            format!("Recovered with {} (timeline {timeline}). Next:", survivors.join(", ")),
            "- `musterctl health --wait`".to_owned(),
        ];
        if let Some(step) = self.recovered.revision_step().filter(|_| self.recovered.needs_restore)
        {
            lines.insert(1, format!("- {step}"));
        }
        if !lost.is_empty() {
            let lost = lost.join(", ");
            lines.push(format!(
                "- Join new control-plane nodes. Wipe {lost} before any further use."
            ));
        }
        if raft_source.is_some() {
            lines.push(
                "- Compare `musterctl audit` with your last changes, and repeat the missing ones."
                    .into(),
            );
        }
        if *pauses_rollout {
            lines.push("- `musterctl rollout resume`".to_owned());
        }
        lines.join("\n")
    }
}
