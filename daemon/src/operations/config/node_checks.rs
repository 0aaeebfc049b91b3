//! Lets nodes check a version of the configuration in a dry run: floating addresses, flags of units, and DNS servers.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use muster_config::{ApiAccess, KubernetesSettings, ListRule, PodDnsConfig};
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::ClusterState;
use muster_types::ConfigFiles;
use muster_types::kubernetes::CONTAINERD;
use muster_types::text::sanitize;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tonic::Status;

use crate::kubernetes::dns_loops;
use crate::operation_error::OperationError;
use crate::operations::context::{Caller, Operations};

/// Time limit for all nodes to check a dry run, and the number that is asked at a time.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(6);
const DRY_RUNS: usize = 64;

/// Nodes with the same change that check new flags before they are applied.
const FLAG_CHECKS: usize = 3;

/// Returns the request with which the nodes check these files.
pub(super) fn request(files: &ConfigFiles, rule: ListRule) -> wire::ApplyConfigRequest {
    wire::ApplyConfigRequest {
        files: file_messages(files.clone()),
        dry_run: true,
        merges_lists: rule.merges(),
        ..Default::default()
    }
}

pub(crate) fn request_for_current(
    state: &ClusterState,
    rule: ListRule,
) -> wire::ApplyConfigRequest {
    request(&state.current_revision().map_or_default(|current| current.files.clone()), rule)
}

pub(crate) fn file_messages(files: ConfigFiles) -> Vec<wire::ConfigFile> {
    files.into_iter().map(|(name, text)| wire::ConfigFile { name, text }).collect()
}

/// Returns the refusal of a version that has a mistake.
pub(super) fn unchanged(mistake: &str) -> OperationError {
    OperationError::invalid(format!("{mistake}\nnothing was changed"))
}

impl Operations {
    /// Refuses the changes that a node could not carry out. Returns a warning for each node that has not answered. Such
    /// a node refuses nothing, because the change may be its repair.
    pub(super) async fn check_on_nodes(
        &self,
        caller: &Caller,
        changes: &[wire::ConfigChanges],
        request: &wire::ApplyConfigRequest,
    ) -> Result<Vec<wire::NodeConfigStatus>, OperationError> {
        let holders = nodes_that_set(changes, |path| path == ApiAccess::FLOATING_PATH);
        let answers = self.ask_machines(caller, holders, request).await;
        let mut warnings = verdict(&answers, "the floating address", floating_refusal)?;

        let mut flag_checkers = Vec::new();
        for group in changes.iter().filter(|group| !units_with_new_flags(group).is_empty()) {
            let names = self.by_liveness(group.nodes.clone());
            flag_checkers.extend(names.into_iter().take(FLAG_CHECKS));
        }
        let answers = self.ask_machines(caller, flag_checkers, request).await;
        warnings.extend(verdict(&answers, "the new flags", |node| flag_refusal(changes, node))?);

        // As many nodes as possible probe the servers, because a loop may exist on one machine only.
        let mut probers = self.by_liveness(nodes_that_set(changes, PodDnsConfig::has_servers));
        probers.truncate(DRY_RUNS);
        let answers = self.ask_machines(caller, probers, request).await;
        warnings.extend(verdict(&answers, "the new DNS servers", loop_refusal)?);
        Ok(warnings)
    }

    fn by_liveness(&self, mut names: Vec<String>) -> Vec<String> {
        let state = self.group.state();
        self.sort_by_liveness(&mut names, |name| state.find(name).ok().map(|member| member.id));
        names
    }

    /// Returns the answer of each node to a dry run, or the reason why it has given none in time.
    pub(crate) async fn ask_machines(
        &self,
        caller: &Caller,
        names: Vec<String>,
        request: &wire::ApplyConfigRequest,
    ) -> Vec<wire::NodeConfigStatus> {
        let begun = Instant::now();
        let asked = self.by_liveness(names).into_iter().map(|node| async move {
            let seconds_left = DRY_RUN_TIMEOUT.as_secs().saturating_sub(begun.elapsed().as_secs());
            let limit = Duration::from_secs(seconds_left);
            match self.ask_machine(caller, &node, request.clone(), limit).await {
                Ok(answer) => wire::NodeConfigStatus { node, ..answer },
                Err(status) => {
                    let unreachable = status.message().to_owned();
                    wire::NodeConfigStatus { node, unreachable, ..Default::default() }
                }
            }
        });
        let mut found: Vec<_> = stream::iter(asked).buffer_unordered(DRY_RUNS).collect().await;
        found.sort_by(|one, other| one.node.cmp(&other.node));
        found
    }

    /// Sends a worker only the settings that it may know.
    async fn ask_machine(
        &self,
        caller: &Caller,
        node: &str,
        mut request: wire::ApplyConfigRequest,
        limit: Duration,
    ) -> Result<wire::NodeConfigStatus, Status> {
        let member = self.group.state().find(node).map_err(OperationError::from)?.clone();
        if !member.is_control_plane() {
            let all = request.files.into_iter().map(|file| (file.name, file.text)).collect();
            let rule = ListRule::from_flag(request.merges_lists);
            let own =
                spawn_blocking(move || muster_config::settings_of_worker(&all, &member.name, rule));
            request.files = file_messages(own.await.map_err(OperationError::from)?);
        }
        self.call_node_within(caller, member.id, OperatorMethod::ApplyConfig, &request, limit).await
    }
}

/// Refuses the changes for the same answers for which [`Operations::check_on_nodes`] would.
pub(super) fn check_answers(
    changes: &[wire::ConfigChanges],
    answers: &[wire::NodeConfigStatus],
) -> Result<(), OperationError> {
    let refusal = answers.iter().find_map(|node| {
        floating_refusal(node)
            .or_else(|| flag_refusal(changes, node))
            .or_else(|| loop_refusal(node))
    });
    refusal.map_or(Ok(()), Err)
}

/// Returns the first refusal, or else a warning for each node that has not checked the `subject`.
fn verdict(
    answers: &[wire::NodeConfigStatus],
    subject: &str,
    refusal: impl Fn(&wire::NodeConfigStatus) -> Option<OperationError>,
) -> Result<Vec<wire::NodeConfigStatus>, OperationError> {
    if let Some(refusal) = answers.iter().find_map(refusal) {
        return Err(refusal);
    }
    let silent = answers.iter().filter(|node| !node.unreachable.is_empty());
    let warnings = silent.map(|node| wire::NodeConfigStatus {
        unreachable: format!("{subject} on {}: {}", node.node, node.unreachable),
        ..node.clone()
    });
    Ok(warnings.collect())
}

/// Returns the nodes that get a new value for one of the chosen paths.
fn nodes_that_set(
    changes: &[wire::ConfigChanges],
    is_chosen: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_set = |change: &wire::ConfigChange| change.after.is_some() && is_chosen(&change.path);
    let groups = changes.iter().filter(|group| group.changes.iter().any(is_set));
    groups.flat_map(|group| group.nodes.clone()).collect()
}

fn units_with_new_flags(group: &wire::ConfigChanges) -> Vec<&'static str> {
    let set = group.changes.iter().filter(|change| change.after.is_some());
    // Of the files that units read, only containerd's drop-ins can be checked before a start.
    let of_file =
        |change: &wire::ConfigChange| (change.restarts == CONTAINERD).then_some(CONTAINERD);
    set.filter_map(|change| KubernetesSettings::unit_of(&change.path).or_else(|| of_file(change)))
        .collect()
}

fn floating_refusal(node: &wire::NodeConfigStatus) -> Option<OperationError> {
    // The path is followed by the address.
    let prefix = format!("{} ", ApiAccess::FLOATING_PATH);
    let problem = node.problems.iter().find(|problem| problem.path.starts_with(&prefix))?;
    let why = sanitize(&problem.message);
    let refusal = unchanged(&format!("{} cannot hold the floating address: {why}", node.node));
    Some(refusal.with_advice(format!("musterctl interfaces -n {}", node.node)))
}

/// Returns the refusal for a node's first problem with a unit that gets new flags. The path of such a problem is the
/// unit, or the unit and a flag or a setting.
fn flag_refusal(
    changes: &[wire::ConfigChanges],
    node: &wire::NodeConfigStatus,
) -> Option<OperationError> {
    node.problems.iter().find_map(|problem| {
        let mut words = problem.path.split(' ');
        let unit = words.next()?;
        changes.iter().flat_map(units_with_new_flags).find(|changed| *changed == unit)?;
        let (verdict, wrong) = match words.next().filter(|word| !word.starts_with("--")) {
            Some(setting) => ("rejects the configuration", sanitize(setting)),
            None => ("would not start", format!("its extraArgs; `{unit} --help` lists its flags")),
        };
        let why = sanitize(&problem.message);
        let refusal = unchanged(&format!("{unit} on {} {verdict}: {why}", node.node));
        Some(refusal.with_advice(format!("correct {wrong}")))
    })
}

fn loop_refusal(node: &wire::NodeConfigStatus) -> Option<OperationError> {
    let problem = node.problems.iter().find(|problem| dns_loops::is_loop(problem))?;
    let path = sanitize(&problem.path);
    let why = sanitize(&problem.message);
    let refusal = unchanged(&format!("{path} on {} would be {why}", node.node));
    Some(refusal.with_advice("name another server, or give that one another upstream"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_kubelet_flag() -> [wire::ConfigChanges; 1] {
        let change = wire::ConfigChange {
            path: "machine.kubelet.extraArgs.read-only-port".to_owned(),
            after: Some("80".to_owned()),
            ..Default::default()
        };
        [wire::ConfigChanges { nodes: Vec::new(), changes: vec![change] }]
    }

    fn with_problem(path: &str) -> wire::NodeConfigStatus {
        let problem = wire::ConfigProblem { path: path.to_owned(), ..Default::default() };
        wire::NodeConfigStatus { problems: vec![problem], ..Default::default() }
    }

    /// The bug: only a dry run reported a busy port, because the path of that problem has the flag too.
    #[test]
    fn any_problem_of_a_unit_with_new_flags_is_a_refusal() {
        for (path, is_refused) in [
            ("kubelet", true),
            ("kubelet --read-only-port", true),
            ("kube-proxy --metrics-port", false),
            ("machine.files", false),
        ] {
            let checked = check_answers(&new_kubelet_flag(), &[with_problem(path)]);
            assert_eq!(checked.is_err(), is_refused, "{path}");
        }
    }

    /// The bug: a node that needed more than 6 s checked nothing, and the reply did not say so.
    #[test]
    fn a_node_that_has_not_checked_new_flags_is_named_in_the_reply() {
        let slow = wire::NodeConfigStatus {
            node: "cp-1".to_owned(),
            unreachable: "no answer".to_owned(),
            ..Default::default()
        };
        let refusal = |node: &_| flag_refusal(&new_kubelet_flag(), node);
        let judge = |path| verdict(&[slow.clone(), with_problem(path)], "the new flags", refusal);
        let unchecked = judge("machine.files").unwrap();
        let warnings: Vec<_> = unchecked.into_iter().map(|node| node.unreachable).collect();
        assert_eq!(warnings, ["the new flags on cp-1: no answer"]);
        judge("kubelet").unwrap_err();
    }
}
