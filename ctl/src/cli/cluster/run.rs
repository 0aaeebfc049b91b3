//! Runs the nodes of a local cluster until it is healthy or a new one has joined, with a line of progress for each.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_messages::operator::{KubernetesStatusRequest, StatusRequest};
use muster_types::error::chain;
use muster_types::{NodeName, Role};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::readiness::{NodeReports, Problem};
use crate::cli::config::{give_first_settings, has_first_settings, unapplied};
use crate::cli::failure::summary;
use crate::cli::health::HealthView;
use crate::client::{ApiClient, CallError, UnformedNode};
use crate::context::ContextStore;
use crate::local::{ClusterRecord, LocalCluster, LocalClusterNode, Provider, has_kvm};
use crate::output::{ProgressDisplay, print_notices};
use crate::signals::TerminationSignals;

/// The times of a start.
struct Pace {
    /// Default time limit for the cluster to become healthy; `--timeout` overrides it.
    limit: Duration,
    /// Time for which a healthy cluster may work on its first settings. A chart's pods may never become ready.
    settings: Duration,
    /// Timeout of one health check. Short, so that a node that exited is noticed soon.
    call: Duration,
    /// Interval between two health checks.
    interval: Duration,
}

impl Pace {
    /// A boot and the start of Kubernetes take minutes on few processors, and checks must leave them the CPU.
    fn of(record: &ClusterRecord) -> Self {
        let is_vm = matches!(record.provider(), Provider::Qemu(_));
        let (minutes, seconds, milliseconds) = if is_vm && !has_kvm() {
            (40, 30, 3000)
        } else if is_vm || record.has_kubernetes() {
            (10, 3, 1000)
        } else {
            (3, 3, 300)
        };
        Self {
            limit: Duration::from_mins(minutes),
            settings: Duration::from_mins(minutes) / 5,
            call: Duration::from_secs(seconds),
            interval: Duration::from_millis(milliseconds),
        }
    }
}

/// Time after which a step's line shows its reason.
const SLOW_STEP: Duration = Duration::from_secs(30);

/// Time for which the cluster may not say whether a node that has exited is a member.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(20);

/// Subject of a problem of no single node.
const CLUSTER: &str = "cluster";

/// Id of the condition about charts. A cluster is of use without them, and is needed to repair them.
const CHARTS: &str = "charts";

/// Id of the condition that fails while a cluster waits for its backup.
const REBUILD: &str = "rebuild";

/// The end of a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Started {
    Healthy,
    /// All nodes have joined. The cluster cannot be healthy before it has its backup.
    AwaitsRestore,
}

/// Step of a node about which nothing is known yet.
const STARTING: &str = "starting";

/// Returns the time limit for a cluster to become healthy.
pub(super) fn healthy_timeout(given: Option<Duration>, record: &ClusterRecord) -> Duration {
    given.unwrap_or_else(|| Pace::of(record).limit)
}

/// Starts the nodes that do not run, and waits until the cluster is healthy or a signal arrives. `started` gets the
/// nodes that it has tried to start. The error is text for the operator.
pub(super) async fn run_until_healthy(
    cluster: &mut LocalCluster,
    (store, timeout): (&ContextStore, Duration),
    started: &mut Vec<NodeName>,
) -> Result<Started, String> {
    let mut lines = NodeLines { display: ProgressDisplay::new(), steps: BTreeMap::new() };
    let mut signals = TerminationSignals::install();
    let deadline = Instant::now() + timeout;
    let outcome = tokio::select! {
        biased;
        signal = signals.next() => Err(format!("interrupted by {signal}")),
        outcome = async {
            let has_run = cluster.has_run();
            start_nodes(cluster, &mut lines, started).await?;
            wait(cluster, has_run, (store, deadline), &mut lines).await
        } => outcome,
    };
    lines.display.finish();
    outcome
}

/// Starts the node at this index of the record, and waits until it has joined or a signal arrives. The other nodes
/// may be off. The error is text for the operator.
pub(super) async fn run_until_joined(
    cluster: &mut LocalCluster,
    index: usize,
    (store, timeout): (&ContextStore, Duration),
) -> Result<(), String> {
    let mut lines = NodeLines { display: ProgressDisplay::new(), steps: BTreeMap::new() };
    let mut signals = TerminationSignals::install();
    let deadline = Instant::now() + timeout;
    let outcome = tokio::select! {
        biased;
        signal = signals.next() => Err(format!("interrupted by {signal}")),
        outcome = async {
            cluster.start_node(index).map_err(|e| chain(&e))?;
            let node = &cluster.record.nodes[index];
            wait_for_join(cluster, node, (store, deadline), &mut lines).await
        } => outcome,
    };
    lines.display.finish();
    outcome
}

async fn wait_for_join(
    cluster: &LocalCluster,
    node: &LocalClusterNode,
    (store, deadline): (&ContextStore, Instant),
    lines: &mut NodeLines,
) -> Result<(), String> {
    let (record, name) = (&cluster.record, node.name.as_str());
    let context = store.open(Some(&record.name)).map_err(|e| chain(&e))?;
    let pace = Pace::of(record);
    let mut api = ApiClient::new(context, Vec::new(), Vec::new(), pace.call);
    loop {
        if cluster.running().map_err(|e| chain(&e))?.1.contains(&node.name) {
            return Err(describe_exit(cluster, node));
        }
        let problem = match ask_about_nodes(&mut api, record).await {
            Ok(reports) => reports.problem(&node.name, false),
            Err(error) => Some(Problem::new(name, "joining", summary(&error))),
        };
        let Some(problem) = problem else {
            lines.show(&Problem::new(name, "ready", ""));
            return Ok(());
        };
        if Instant::now() > deadline {
            let said = cluster.last_log_line(node).map_or_default(|line| format!("\n{line}"));
            return Err(format!("not joined in time: {}{said}", problem.describe()));
        }
        lines.show(&problem);
        sleep(pace.interval).await;
    }
}

/// The progress of a start.
struct NodeLines {
    display: ProgressDisplay,
    /// The step of each subject, and its begin.
    steps: BTreeMap<String, (String, Instant)>,
}

impl NodeLines {
    fn show(&mut self, problem: &Problem) {
        let Problem { subject, step, .. } = problem;
        let known = self.steps.get(subject).filter(|(known, _)| known == step);
        let since = known.map_or_else(Instant::now, |(_, since)| *since);
        self.steps.insert(subject.clone(), (step.clone(), since));
        self.display.update_keyed(subject, step, &problem.line(since.elapsed() > SLOW_STEP));
    }

    /// Shows the outcome of a check in which the nodes have answered.
    fn show_all(&mut self, record: &ClusterRecord, exited: &[NodeName], problems: &[Problem]) {
        for LocalClusterNode { name, .. } in &record.nodes {
            if problems.iter().all(|problem| problem.subject != name.as_str()) {
                let step = if exited.contains(name) { "removed" } else { "ready" };
                self.show(&Problem::new(name.as_str(), step, ""));
            }
        }
        self.show_problems(record, problems);
    }

    /// Shows these problems. The other nodes keep their lines.
    fn show_problems(&mut self, record: &ClusterRecord, problems: &[Problem]) {
        for problem in problems {
            self.show(problem);
        }
        let nodes = record.nodes.iter().map(|node| node.name.as_str());
        let subjects: Vec<_> = nodes.chain(problems.iter().map(|one| &*one.subject)).collect();
        self.display.keep_only(&subjects);
    }
}

async fn start_nodes(
    cluster: &mut LocalCluster,
    lines: &mut NodeLines,
    started: &mut Vec<NodeName>,
) -> Result<(), String> {
    cluster.start_network().await.map_err(|e| chain(&e))?;
    let (_, stopped) = cluster.running().map_err(|e| chain(&e))?;
    for index in 0..cluster.record.nodes.len() {
        let name = cluster.record.nodes[index].name.clone();
        if stopped.contains(&name) {
            lines.show(&Problem::new(name.as_str(), STARTING, ""));
            started.push(name);
            cluster.start_node(index).map_err(|e| chain(&e))?;
            // A start blocks. This lets a signal through.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

async fn wait(
    cluster: &LocalCluster,
    has_run: bool,
    (store, deadline): (&ContextStore, Instant),
    lines: &mut NodeLines,
) -> Result<Started, String> {
    let record = &cluster.record;
    let context = store.open(Some(&record.name)).map_err(|e| chain(&e))?;
    let pace = Pace::of(record);
    let mut api = ApiClient::new(context, Vec::new(), Vec::new(), pace.call);
    let mut ticks = interval(pace.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut unanswered_since, mut answered) = (None, Instant::now());
    let has_settings = has_first_settings(&api);
    let (mut healthy_since, mut outcome) = (None, Started::Healthy);
    loop {
        ticks.tick().await;
        let is_late = Instant::now() > deadline;
        let (running, exited) = cluster.running().map_err(|e| chain(&e))?;
        let can_answer = |node: &LocalClusterNode| {
            node.role == Role::ControlPlane && running.contains(&node.name)
        };
        let failed = if has_run && !exited.is_empty() && record.nodes.iter().any(can_answer) {
            exited_member(&mut api, &exited, &mut unanswered_since).await
        } else {
            exited.first()
        };
        if let Some(node) = record.nodes.iter().find(|node| Some(&node.name) == failed) {
            return Err(describe_exit(cluster, node));
        }
        let problems = match check(&mut api, record, &exited, &mut outcome).await {
            Ok(mut problems) => {
                if problems.is_empty() {
                    healthy_since.get_or_insert_with(Instant::now);
                }
                if has_settings {
                    let is_slow =
                        healthy_since.is_some_and(|since| since.elapsed() > pace.settings);
                    Box::pin(check_settings(&mut api, &mut problems, is_late || is_slow)).await?;
                }
                answered = Instant::now();
                lines.show_all(record, &exited, &problems);
                problems
            }
            Err(CallError::NoCluster { nodes, .. }) => {
                answered = Instant::now();
                let problems: Vec<_> = nodes.iter().map(forming).collect();
                lines.show_problems(record, &problems);
                problems
            }
            // Usual while nodes start, so their lines stay.
            Err(error) => {
                let problem = Problem::new(CLUSTER, "no answer", summary(&error));
                if answered.elapsed() > SLOW_STEP {
                    lines.show(&problem);
                }
                vec![problem]
            }
        };
        if problems.is_empty() {
            if !has_settings && record.has_kubernetes() && outcome == Started::Healthy {
                report_failed_settings(&mut api).await;
            }
            return Ok(outcome);
        }
        if is_late {
            let all: Vec<String> = problems.iter().map(Problem::describe).collect();
            return Err(format!("not healthy in time: {}", all.join("; ")));
        }
    }
}

fn forming(node: &UnformedNode) -> Problem {
    Problem::new(&node.name, "forming the cluster", format!("waits for {}", node.waiting_for))
}

fn describe_exit(cluster: &LocalCluster, node: &LocalClusterNode) -> String {
    let said = cluster.last_log_line(node).map_or_default(|line| format!(": {line}"));
    format!("{}: {} exited{said}", node.name, cluster.program())
}

/// Gives the cluster its first settings, and adds what it still does for them. A healthy cluster stays also if one fails,
/// or if it is unfinished when their time is over.
async fn check_settings(
    api: &mut ApiClient,
    problems: &mut Vec<Problem>,
    is_over: bool,
) -> Result<(), String> {
    if has_first_settings(api) {
        give_first_settings(api).await.map_err(|error| chain(&error))?;
    }
    let left = unapplied(api).await.unwrap_or_else(|error| vec![(summary(&error), false)]);
    let has_failed = left.iter().all(|(_, has_failed)| *has_failed);
    let lines = left.into_iter().map(|(line, _)| line);
    if problems.is_empty() && has_failed {
        print_notices(lines);
    } else if problems.is_empty() && is_over {
        let advice = "the cluster goes on with its settings; see `musterctl config status`";
        print_notices(lines.chain([advice.to_owned()]));
    } else {
        problems.extend(lines.take(1).map(|line| Problem::new("settings", "being applied", line)));
    }
    Ok(())
}

/// A start does not wait for charts, so it names those for which `health` will keep failing.
async fn report_failed_settings(api: &mut ApiClient) {
    let left = unapplied(api).await.unwrap_or_else(|error| vec![(summary(&error), true)]);
    print_notices(left.into_iter().filter_map(|(line, has_failed)| has_failed.then_some(line)));
}

/// Returns a node that has exited although it is a member. One that was removed exits after every start.
async fn exited_member<'a>(
    api: &mut ApiClient,
    exited: &'a [NodeName],
    unanswered_since: &mut Option<Instant>,
) -> Option<&'a NodeName> {
    let Ok(reply) = api.list_members().await else {
        let is_late = unanswered_since.get_or_insert_with(Instant::now).elapsed() > MEMBERS_TIMEOUT;
        return exited.first().filter(|_| is_late);
    };
    *unanswered_since = None;
    exited.iter().find(|node| reply.members.iter().any(|member| member.name == node.as_str()))
}

/// Like [`check_cluster`], but of a cluster that waits for its backup it asks only that all nodes are members.
async fn check(
    api: &mut ApiClient,
    record: &ClusterRecord,
    exited: &[NodeName],
    outcome: &mut Started,
) -> Result<Vec<Problem>, CallError> {
    let awaits_restore = api.context().description.rebuild.is_some()
        && api.check_health().await?.checks.iter().any(|it| it.id == REBUILD && !it.passed);
    if !awaits_restore {
        *outcome = Started::Healthy;
        return check_cluster(api, record, exited).await;
    }
    *outcome = Started::AwaitsRestore;
    let members = api.list_members().await?.members;
    let reports = NodeReports { members, ..NodeReports::default() };
    let names = record.nodes.iter().map(|node| &node.name);
    Ok(names.filter_map(|name| reports.problem(name, exited.contains(name))).collect())
}

/// Asks for the members, and for their Nodes in Kubernetes.
async fn ask_about_nodes(
    api: &mut ApiClient,
    record: &ClusterRecord,
) -> Result<NodeReports, CallError> {
    let members = api.list_members().await?.members;
    let mut reports = NodeReports { members, ..NodeReports::default() };
    if record.has_kubernetes() {
        let request = KubernetesStatusRequest::default();
        let reply = api.kubernetes_status("ask for the Nodes of Kubernetes", request).await?;
        reports.kubernetes = reply.nodes;
    }
    Ok(reports)
}

/// Checks the cluster once. Returns all reasons why it is not healthy.
async fn check_cluster(
    api: &mut ApiClient,
    record: &ClusterRecord,
    exited: &[NodeName],
) -> Result<Vec<Problem>, CallError> {
    let mut reports = ask_about_nodes(api, record).await?;
    let of_nodes = |reports: &NodeReports| -> Vec<_> {
        let names = record.nodes.iter().map(|node| &node.name);
        names.filter_map(|name| reports.problem(name, exited.contains(name))).collect()
    };
    let mut of_cluster = None;
    if of_nodes(&reports).is_empty() {
        let mut reply = api.check_health().await?;
        reply.checks.retain(|check| check.id != CHARTS);
        let health = HealthView::from(reply);
        if health.healthy {
            return Ok(Vec::new());
        }
        of_cluster = Some(Problem::new(CLUSTER, "checking its health", health.failed_checks()));
    }
    let what = "ask the nodes for their status";
    let reply = api.status(what, StatusRequest {}).await;
    // Only for the reasons.
    reports.statuses = reply.map_or_default(|reply| reply.nodes);
    let problems = of_nodes(&reports);
    Ok(if problems.is_empty() { Vec::from_iter(of_cluster) } else { problems })
}
