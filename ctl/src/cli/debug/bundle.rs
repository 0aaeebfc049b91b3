//! `debug bundle`: the state of the cluster and of every node in one file.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use futures::StreamExt as _;
use muster_age::{Recipients, RecipientsError};
use muster_messages::hello::NodeRole;
use muster_messages::operator::Member;
use muster_types::error::chain;
use muster_types::text::counted;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::archive::Archive;
use super::capture::{CapturedOutput, CommandRunner};
use super::contents::{CLUSTER, Item, NODE, SUMMARY, clean, read_me};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode, Incomplete, summary};
use crate::cli::parse;
use crate::client::{ApiClient, CallError};
use crate::clock::{now, rfc3339};
use crate::files::PendingUserFile;
use crate::output::{Printer, ProgressDisplay, Render, format_size};

/// Nodes that are asked at a time.
const MAX_NODES: usize = 8;

/// Time limit for all that one node has, and for what the cluster has.
const TIME_LIMIT: Duration = Duration::from_mins(1);

/// Write the state of the cluster and of every node to one file (tar.gz), without secrets
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl debug bundle\n  \
    musterctl debug bundle case-42.tar.gz\n  \
    musterctl debug bundle --recipient age1pq1… --recipient age1pq1…     only they can read it")]
pub(crate) struct Bundle {
    /// Path of the new file [default: muster-CLUSTER-TIME.tar.gz]
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: Option<PathBuf>,
    /// Encrypt it with age for this public key; may be repeated, with keys that are all post-quantum or all X25519
    // No `value_parser`: clap's message would repeat the whole key.
    #[arg(long = "recipient", value_name = "AGE_KEY")]
    recipients: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("--recipient: {0}")]
struct WrongRecipients(RecipientsError);

impl CommandError for WrongRecipients {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl Bundle {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
        run: CommandRunner,
    ) -> Result<(), CommandFailure> {
        let recipients = Recipients::parse(&self.recipients).map_err(WrongRecipients)?;
        let time = now();
        let cluster = api.context().description.cluster_name.clone();
        let seconds = time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |past| past.as_secs());
        let name = format!("muster-{cluster}-{seconds}");
        let file = self.file.unwrap_or_else(|| default_file(&name, !self.recipients.is_empty()));
        // A path that cannot be written is reported before anything is collected.
        let mut pending = PendingUserFile::create(&file)?;
        let members = match api.list_members().await {
            Ok(reply) => reply.members,
            // Then `status` has what each machine waits for.
            Err(CallError::NoCluster { .. }) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let mut bundle = Collected::new(Archive::new(name, seconds));
        let mut progress = ProgressDisplay::new();
        collect(api, &members, run, &mut bundle, &mut progress).await?;
        progress.finish();
        let at = rfc3339(i64::try_from(seconds).unwrap_or(0) * 1000).unwrap_or_default();
        let Collected { mut archive, missing, failed } = bundle;
        archive.add("README.txt", &read_me(&cluster, &at, &missing))?;
        let mut bytes = archive.finish()?;
        if !self.recipients.is_empty() {
            bytes = recipients.encrypt(&bytes)?;
        }
        pending.write(&bytes)?;
        pending.commit()?;
        let nodes = members.into_iter().map(|member| member.name).collect();
        let lacking = missing.first().map(|first| {
            let parts = counted(missing.len(), "part");
            format!("{} is written, but lacks {parts}, such as {first}", file.display())
        });
        out.show_before_verdict(&Written {
            file,
            bytes: bytes.len() as u64,
            nodes,
            failed,
            missing,
        })?;
        Incomplete::check(lacking.as_slice(), ExitCode::Failed)
    }
}

fn default_file(name: &str, is_encrypted: bool) -> PathBuf {
    let end = if is_encrypted { ".age" } else { "" };
    Path::new(&format!("{name}.tar.gz{end}")).to_owned()
}

/// The archive, and what is not in it.
struct Collected {
    archive: Archive,
    /// Files that could not be collected, each with the reason.
    missing: Vec<String>,
    failed: Vec<FailedNode>,
}

#[derive(Debug, Serialize)]
struct FailedNode {
    node: String,
    reason: String,
}

impl Collected {
    fn new(archive: Archive) -> Self {
        Self { archive, missing: Vec::new(), failed: Vec::new() }
    }

    /// Adds an output. One of a command that failed may be incomplete, or empty.
    fn add(&mut self, name: &str, captured: CapturedOutput) -> Result<(), CommandFailure> {
        if captured.output.is_cut() {
            self.missing.push(format!("{name}: its end does not fit"));
        }
        let text = clean(&captured.output.into_text());
        // An unhealthy cluster is an answer.
        let is_answer = |failure: &&CommandFailure| {
            !text.is_empty() && failure.exit_code() == ExitCode::NotReady
        };
        if let Some(failure) = captured.failure.as_ref().filter(|failure| !is_answer(failure)) {
            self.missing.push(format!("{name}: {}", summary(failure)));
        }
        if !text.is_empty() {
            self.archive.add(name, &text)?;
        }
        Ok(())
    }
}

/// Collects everything. A part that fails does not stop the others.
async fn collect(
    api: &ApiClient,
    members: &[Member],
    run: CommandRunner,
    bundle: &mut Collected,
    progress: &mut ProgressDisplay,
) -> Result<(), CommandFailure> {
    progress.update("cluster", "collecting");
    let mut first = String::new();
    for (item, captured) in run_items(api, SUMMARY.iter(), SUMMARY.len(), run).await {
        let failure = captured.failure.as_ref().map(|failure| format!("{}\n", chain(failure)));
        let text = clean(&captured.output.into_text());
        let failure = failure.unwrap_or_default();
        writeln!(first, "$ musterctl {}\n{text}{failure}", item.line).expect("memory takes it");
    }
    bundle.archive.add("summary.txt", &first)?;
    // Without a majority, each call that needs a leader waits. It must not use the time of the others.
    for (item, captured) in run_items(api, CLUSTER.iter(), CLUSTER.len(), run).await {
        bundle.add(item.name, captured)?;
    }
    progress.update("cluster", "collected");
    let nodes =
        members.iter().map(|member| async move { (member, of_node(api, member, run).await) });
    let mut nodes = futures::stream::iter(nodes).buffer_unordered(MAX_NODES);
    while let Some((member, items)) = nodes.next().await {
        let name = &member.name;
        let silent = items.first().and_then(|(_, captured)| unreachable(captured));
        progress.update(name, silent.as_deref().unwrap_or("collected"));
        if let Some(reason) = silent {
            bundle.failed.push(FailedNode { node: name.clone(), reason });
        }
        for (item, captured) in items {
            bundle.add(&format!("nodes/{name}/{}", item.name), captured)?;
        }
    }
    Ok(())
}

/// Collects what a node has. If the node that takes the calls cannot reach it, it is asked itself.
async fn of_node(
    api: &ApiClient,
    member: &Member,
    run: CommandRunner,
) -> Vec<(&'static Item, CapturedOutput)> {
    let is_control_plane = member.role() == NodeRole::ControlPlane;
    let items = || NODE.iter().filter(move |item| is_control_plane || !item.is_of_control_plane);
    let mut api = api.clone();
    api.select_node(member.name.clone());
    let found = run_items(&api, items(), 1, run).await;
    if !is_control_plane || found.first().and_then(|(_, captured)| unreachable(captured)).is_none()
    {
        return found;
    }
    api.use_endpoint(member.address.clone());
    let direct = run_items(&api, items(), 1, run).await;
    let is_better = direct.first().is_some_and(|(_, captured)| unreachable(captured).is_none());
    if is_better { direct } else { found }
}

/// The time limit ended the collection.
#[derive(Debug, thiserror::Error)]
#[error("not collected within {} s", TIME_LIMIT.as_secs())]
struct TooSlow;

impl CommandError for TooSlow {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// Runs the first command and, if a node answers it, the others, `at_once` at a time.
async fn run_items(
    api: &ApiClient,
    items: impl Iterator<Item = &'static Item>,
    at_once: usize,
    run: CommandRunner,
) -> Vec<(&'static Item, CapturedOutput)> {
    let deadline = Instant::now() + TIME_LIMIT;
    let mut runs = items.map(|item| async move {
        if Instant::now() >= deadline {
            return (item, CapturedOutput::failed(TooSlow.into()));
        }
        let captured = timeout_at(deadline, run(item.line, item.format, api.clone())).await;
        (item, captured.unwrap_or_else(|_| CapturedOutput::failed(TooSlow.into())))
    });
    let Some(first) = runs.next() else { return Vec::new() };
    let mut outputs = vec![first.await];
    if unreachable(&outputs[0].1).is_none() {
        outputs.extend(futures::stream::iter(runs).buffered(at_once).collect::<Vec<_>>().await);
    }
    outputs
}

/// Returns the reason if a node did not answer.
fn unreachable(captured: &CapturedOutput) -> Option<String> {
    let failure = captured.failure.as_ref()?;
    (failure.exit_code() == ExitCode::Unreachable).then(|| summary(failure))
}

#[derive(Debug, Serialize)]
struct Written {
    file: PathBuf,
    bytes: u64,
    nodes: Vec<String>,
    failed: Vec<FailedNode>,
    /// Files whose command failed, each with the reason.
    missing: Vec<String>,
}

impl Render for Written {
    fn prose(&self) -> String {
        let Self { file, bytes, nodes, failed, .. } = self;
        let mut lines = vec![format!(
            "Wrote {} ({}): the cluster, and {} of {}.",
            file.display(),
            format_size(*bytes),
            nodes.len() - failed.len(),
            counted(nodes.len(), "node")
        )];
        lines.extend(failed.iter().map(|one| format!("{} is missing: {}", one.node, one.reason)));
        lines.push("It has no secrets; its README.txt lists what was left out.".to_owned());
        lines.join("\n")
    }
}
