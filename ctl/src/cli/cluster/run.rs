//! Runs the nodes of a local cluster until it is healthy. If it does not become so, or the command is
//! interrupted, the processes that were started are stopped.

use std::path::Path;
use std::time::Duration;

use muster_messages::operator::member::State;
use muster_messages::operator::{KubernetesNode, KubernetesStatusRequest, Member};
use muster_types::Role;
use muster_types::error::chain;
use muster_types::text::sanitize_within;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::error::LocalError;
use crate::cli::failure::summary;
use crate::cli::health::HealthView;
use crate::client::{ApiClient, CallError, CallIdempotency};
use crate::context::ContextStore;
use crate::files;
use crate::local::{ClusterRecord, LocalClusterNode, NodePrograms, ProcessIdentity, last_log_line};
use crate::output::ProgressDisplay;
use crate::signals::TerminationSignals;

/// Default time limit for the cluster to become healthy; `--timeout` overrides it.
const HEALTHY_TIMEOUT: Duration = Duration::from_mins(3);

/// The same with Kubernetes, whose nodes take minutes on few processors.
const KUBERNETES_TIMEOUT: Duration = Duration::from_mins(10);

/// Timeout of one health check. Short, so that a node that exited is noticed soon.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Bytes of a problem in a line of progress: two lines of a terminal. The error at the time limit has all of it.
const MAX_PROGRESS: usize = 200;

/// Interval between two health checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// Time for which the cluster may not say whether a node that has exited is a member.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the time limit for a cluster to become healthy.
pub(super) fn healthy_timeout(given: Option<Duration>, has_kubernetes: bool) -> Duration {
    given.unwrap_or(if has_kubernetes { KUBERNETES_TIMEOUT } else { HEALTHY_TIMEOUT })
}

/// Starts the nodes that do not run, and waits until the cluster is healthy. Returns how many it
/// started, without those that were removed from the cluster. If it fails, it stops them again.
pub(super) async fn run_until_healthy(
    programs: &NodePrograms,
    directory: &Path,
    record: &mut ClusterRecord,
    (store, deadline): (&ContextStore, Instant),
) -> Result<usize, LocalError> {
    let (mut progress, mut started) = (ProgressDisplay::new(), Vec::new());
    let mut signals = TerminationSignals::install();
    let outcome = tokio::select! {
        biased;
        signal = signals.next() => Err(format!("interrupted by {signal}")),
        outcome = bring_up(
            programs,
            directory,
            record,
            (store, deadline),
            (&mut progress, &mut started),
        ) => outcome,
    };
    progress.finish();
    let number = started.iter().filter(|process| process.is_alive()).count();
    if let Err(why) = outcome {
        record.stop_nodes(started).await?;
        return Err(LocalError::NotHealthy {
            name: record.name.clone(),
            why,
            logs: logs(directory),
        });
    }
    Ok(number)
}

/// Log files of all nodes, as a glob pattern.
fn logs(directory: &Path) -> String {
    directory.join("*/musterd.log").display().to_string()
}

/// Starts every node that does not run, and waits until the cluster is healthy. The error is text for
/// the operator. `started` gets the processes that it started.
async fn bring_up(
    programs: &NodePrograms,
    directory: &Path,
    record: &mut ClusterRecord,
    (store, deadline): (&ContextStore, Instant),
    (progress, started): (&mut ProgressDisplay, &mut Vec<ProcessIdentity>),
) -> Result<(), String> {
    let has_run = record.nodes.iter().all(|node| node.process.is_some());
    record.start_network(directory).await.map_err(|e| chain(&e))?;
    for index in 0..record.nodes.len() {
        let node = &mut record.nodes[index];
        if node.is_running() {
            continue;
        }
        let log = files::open_log(&node.log(directory)).map_err(|e| chain(&e))?;
        let machines = record.kubernetes.as_ref();
        let process = node.start(programs, machines, directory, &log).map_err(|e| chain(&e))?;
        progress.update(
            node.name.as_str(),
            &format!("started on {} as process {}", node.address, process.pid),
        );
        started.push(process.clone());
        node.process = Some(process);
        // At once, so that `destroy` finds the process even if this program is killed.
        record.write(directory).map_err(|e| chain(&e))?;
    }
    let context = store.open(Some(&record.name)).map_err(|e| chain(&e))?;
    let mut api = ApiClient::new(context, Vec::new(), Vec::new(), CALL_TIMEOUT);
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut unanswered_since = None;
    loop {
        ticks.tick().await;
        let exited: Vec<_> = record.nodes.iter().filter(|node| !node.is_running()).collect();
        let can_answer =
            |node: &LocalClusterNode| node.role == Role::ControlPlane && node.is_running();
        let failed = if has_run && !exited.is_empty() && record.nodes.iter().any(can_answer) {
            exited_member(&mut api, &exited, &mut unanswered_since).await
        } else {
            exited.first().copied()
        };
        if let Some(node) = failed {
            let said = last_log_line(&node.log(directory)).map(|line| format!(": {line}"));
            return Err(format!("{}: musterd exited{}", node.name, said.unwrap_or_default()));
        }
        let problems = match check_cluster(&mut api, record, &exited).await {
            Ok(()) => return Ok(()),
            Err(problems) => problems,
        };
        let subjects: Vec<&str> = problems.iter().map(|p| p.subject.as_str()).collect();
        progress.keep_only(&subjects);
        for Problem { subject, change_key, text } in &problems {
            progress.update_keyed(subject, change_key, &shortened(text));
        }
        if Instant::now() > deadline {
            let all: Vec<String> =
                problems.iter().map(|m| format!("{}: {}", m.subject, m.text)).collect();
            return Err(format!("not healthy in time: {}", all.join("; ")));
        }
    }
}

fn shortened(text: &str) -> String {
    let end = if text.len() > MAX_PROGRESS { " …" } else { "" };
    sanitize_within(text, MAX_PROGRESS) + end
}

/// Returns a node that has exited although it is a member. One that was removed exits after every start.
async fn exited_member<'a>(
    api: &mut ApiClient,
    exited: &[&'a LocalClusterNode],
    unanswered_since: &mut Option<Instant>,
) -> Option<&'a LocalClusterNode> {
    let Ok(reply) = api.list_members().await else {
        let is_late = unanswered_since.get_or_insert_with(Instant::now).elapsed() > MEMBERS_TIMEOUT;
        return exited.first().copied().filter(|_| is_late);
    };
    *unanswered_since = None;
    exited.iter().copied().find(|node| find_member(&reply.members, node).is_some())
}

fn find_member<'a>(members: &'a [Member], node: &LocalClusterNode) -> Option<&'a Member> {
    members.iter().find(|member| member.name == node.name.as_str())
}

/// Returns true if the start must wait for this node: it is a member that is not alive, or it may still join.
fn is_awaited(node: &LocalClusterNode, members: &[Member], exited: &[&LocalClusterNode]) -> bool {
    find_member(members, node)
        .map_or_else(|| !exited.contains(&node), |member| member.state() != State::Alive)
}

/// One reason why the cluster is not healthy yet.
struct Problem {
    /// Node that reported it, or `cluster`.
    subject: String,
    /// Key of the reason: a plain progress line is repeated only when this changes.
    change_key: String,
    text: String,
}

impl Problem {
    fn of(subject: impl Into<String>, text: impl Into<String>) -> Self {
        let (subject, text) = (subject.into(), text.into());
        Self { subject, change_key: text.clone(), text }
    }
}

/// Checks the cluster once. The error lists all reasons why it is not healthy.
async fn check_cluster(
    api: &mut ApiClient,
    record: &ClusterRecord,
    exited: &[&LocalClusterNode],
) -> Result<(), Vec<Problem>> {
    let problems_of = |error: CallError| match error {
        CallError::NoCluster { nodes, .. } => nodes
            .into_iter()
            .map(|node| Problem::of(node.name, format!("waits for {}", node.waiting_for)))
            .collect(),
        error => {
            let change_key = error.change_key();
            vec![Problem { change_key, ..Problem::of("cluster", summary(&error)) }]
        }
    };
    let health = HealthView::from(api.check_health().await.map_err(problems_of)?);
    if !health.healthy {
        let names = record.nodes.iter().map(|node| node.name.as_str());
        let change_key = health.change_key(names);
        return Err(vec![Problem { change_key, ..Problem::of("cluster", health.failed_checks()) }]);
    }
    let reply = api.list_members().await.map_err(problems_of)?;
    let mut problems: Vec<Problem> = record
        .nodes
        .iter()
        .filter(|node| is_awaited(node, &reply.members, exited))
        .map(|node| Problem::of(node.name.to_string(), "is not an alive member yet"))
        .collect();
    if problems.is_empty() && record.kubernetes.is_some() {
        let (what, request) =
            ("ask for the Nodes of Kubernetes", KubernetesStatusRequest::default());
        let reply =
            api.call(CallIdempotency::Idempotent, what, request, async |client, request| {
                client.kubernetes_status(request).await
            });
        problems
            .extend(reply.await.map_err(problems_of)?.nodes.into_iter().filter_map(node_problem));
    }
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}

/// Returns the reason why a member is no ready Node of Kubernetes.
fn node_problem(node: KubernetesNode) -> Option<Problem> {
    let text = match node.object {
        None => "has no Node in Kubernetes yet".to_owned(),
        Some(object) => format!("its Node is not ready: {}", object.problem?),
    };
    Some(Problem::of(node.name, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: while Kubernetes started, `cluster create` printed a dozen lines of 2,000 characters.
    #[test]
    fn a_line_of_progress_is_short() {
        assert_eq!(shortened("waits"), "waits");
        assert_eq!(shortened(&"x".repeat(2000)), format!("{} …", "x".repeat(MAX_PROGRESS)));
    }

    /// The bug: `cluster start` failed, because a removed node exits and never is a member again.
    #[test]
    fn a_start_does_not_wait_for_a_node_that_was_removed() {
        let node = LocalClusterNode {
            name: "worker-1".parse().unwrap(),
            role: Role::Worker,
            address: "127.64.0.11".parse().unwrap(),
            process: None,
        };
        let silent = Member { name: "worker-1".to_owned(), ..Member::default() };
        assert!(!is_awaited(&node, &[], &[&node]));
        assert!(is_awaited(&node, &[], &[]), "it may still join");
        assert!(is_awaited(&node, &[silent], &[&node]), "it is a member");
    }
}
