//! Operator calls about the configuration that all nodes agree on. The state keeps its versions; here a new
//! one is checked, and compared with the current one for each node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use muster_config::{ClusterConfig, KubernetesSettings, ListRule, NodeChanges, SettingChange};
use muster_config::{Manifest, PodDnsConfig};
use muster_config::{redact, redact_changes};
use muster_messages::{OperatorMethod, operator as wire};
use muster_state::command::{ApplyConfig, ConfirmConfig};
use muster_state::{
    AuditAction, AuditActor, ClusterState, Command, CommandOutcome, ConfigRevision,
};
use muster_types::kubernetes::CONTAINERD;
use muster_types::text::{sanitize, short_lines};
use muster_types::time::whole_millis;
use muster_types::{ConfigFiles, ConfigVersion, DurationMillis, NodeName, Role, UnixMillis};
use tonic::Status;

use super::context::{CallContext, refusal_status};
use super::ownership;
use super::{OperatorContext, config_losses, floating_check};
use crate::config::agreed;
use crate::kubernetes::dns_loops;

/// Time limit for all nodes to check a dry run, and the number that is asked at a time.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(6);
const DRY_RUNS: usize = 64;

/// Nodes with the same change that check new flags before they are applied.
const FLAG_CHECKS: usize = 3;

/// Returns a dry run with only the settings that this member may know.
async fn request_for(
    member: &muster_state::Member,
    mut request: wire::ApplyConfigRequest,
) -> Result<wire::ApplyConfigRequest, Status> {
    if member.is_control_plane() {
        return Ok(request);
    }
    let name = member.name.clone();
    let filtered = tokio::task::spawn_blocking(move || {
        let all = request.files.into_iter().map(|file| (file.name, file.text)).collect();
        let rule = ListRule::from_flag(request.merges_lists);
        let own = muster_config::settings_of_worker(&all, &name, rule).into_iter();
        request.files = own.map(|(name, text)| wire::ConfigFile { name, text }).collect();
        request.message.clear();
        request
    });
    filtered.await.map_err(|error| Status::internal(error.to_string()))
}

impl OperatorContext {
    pub(super) async fn get_config(
        &self,
        caller: &CallContext,
        request: wire::GetConfigRequest,
    ) -> Result<wire::GetConfigReply, Status> {
        let state = self.current().await?;
        let revision = find(&state, ConfigVersion(request.version))?;
        let files = if request.show_secrets {
            self.allow_secrets(caller, &format!("config version {}", revision.version)).await?;
            revision.files.clone()
        } else if request.compare_with == 0 {
            redact(&revision.files)
        } else {
            let other = find(&state, ConfigVersion(request.compare_with))?;
            redact_changes(&revision.files, &other.files)
        };
        let files = files.into_iter().map(|(name, text)| wire::ConfigFile { name, text }).collect();
        Ok(wire::GetConfigReply {
            revision: Some(wire::ConfigRevision {
                files,
                ..summary(&state, &revision, self.group.deadline_time())
            }),
            is_compared: request.compare_with != 0,
        })
    }

    pub(super) async fn effective_config(
        &self,
        caller: &CallContext,
        request: wire::EffectiveConfigRequest,
    ) -> Result<wire::EffectiveConfigReply, Status> {
        let (state, node) = (self.current().await?, self.target(caller)?);
        let member = state.member(&node).ok_or_else(|| Status::not_found("no such member"))?;
        let revision = find(&state, ConfigVersion(request.version))?;
        let config = parse(&state, &revision.files)?;
        let values = if request.show_secrets {
            let subject = format!("config version {} of {}", revision.version, member.name);
            self.allow_secrets(caller, &subject).await?;
            config.values(&member.name, member.role)
        } else {
            config.redacted_values(&member.name, member.role)
        };
        let values = values.into_iter();
        Ok(wire::EffectiveConfigReply {
            node: member.name.to_string(),
            version: revision.version.0,
            values: values.map(|(path, value)| wire::ConfigValue { path, value }).collect(),
        })
    }

    /// Rejects operators that may not read the configuration's secrets, and records the others.
    async fn allow_secrets(&self, caller: &CallContext, subject: &str) -> Result<(), Status> {
        self.group
            .state()
            .authorize_secret(&caller.key, wire::Scope::Cluster, "the secrets of the configuration")
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        self.record_audit(caller, AuditAction::ReadConfig, subject).await?.finish(Ok(())).await
    }

    pub(super) async fn apply_config(
        &self,
        caller: &CallContext,
        mut request: wire::ApplyConfigRequest,
    ) -> Result<wire::ApplyConfigReply, Status> {
        let state = self.before_change().await?;
        request.merges_lists = agreed::list_rule(&state).merges();
        let notice = ownership::respect(&state, caller.actor, &mut request)?;
        let overridden = overridden(&state, &request);
        let mut reply = Box::pin(self.apply_files(caller, &state, request)).await?;
        reply.problems.extend(notice);
        reply.problems.extend(overridden);
        Ok(reply)
    }

    async fn apply_files(
        &self,
        caller: &CallContext,
        state: &ClusterState,
        request: wire::ApplyConfigRequest,
    ) -> Result<wire::ApplyConfigReply, Status> {
        let apply = parse_apply(caller.actor, request.clone())?;
        let before = find(state, ConfigVersion::NONE)?;
        let after = parse_new(state, &apply.files)?;
        let nodes: Vec<_> = state.members().map(|m| (m.name.clone(), m.role)).collect();
        // The files of an older version may have fields that this one no longer knows.
        let old = agreed::of_state(state).unwrap_or_default();
        let network = state.kubernetes().map(|kubernetes| &kubernetes.network);
        after.check_additions(&old, network).map_err(Status::invalid_argument)?;
        check_oversights(state, &apply.files, &after.new_blanks(&old))?;
        check_oversights(state, &apply.files, &after.new_idle_deletions(&old))?;
        self.check_uploads(&old, &after)?;
        let manifests = [&*old, &after].map(ClusterConfig::manifests);
        // A rollback must always be possible.
        let is_stored = state.revisions().any(|stored| stored.files == apply.files);
        let comparison = tokio::task::spawn_blocking(move || {
            check_merged_lists(&old, &after, &nodes)?;
            if !is_stored {
                after.check_unit_files(&old, &nodes).map_err(Status::invalid_argument)?;
            }
            Ok::<_, Status>((changes(&old, &after, &nodes), after.unused_patches(&nodes)))
        });
        let (changes, unused_patches) =
            comparison.await.map_err(|error| Status::internal(error.to_string()))??;
        let mut reply = wire::ApplyConfigReply {
            version: before.version.0,
            changes,
            unused_patches,
            ..Default::default()
        };
        if request.dry_run {
            state.check_config(&apply, self.group.deadline_time()).map_err(refusal_status)?;
            return self.dry_run(caller, &request, manifests, reply).await;
        }
        if state.kubernetes().is_none() {
            reply.problems = without_kubernetes(&reply.changes);
        }
        reply.problems.extend(self.check_floating(caller, &reply.changes, &request).await?);
        let unchecked = self.check_flags(caller, &reply.changes, &request).await?;
        reply.problems.extend(unchecked);
        reply.problems.extend(self.check_dns_servers(caller, &reply.changes, &request).await?);
        let files = apply.files.clone();
        reply.changed = self.commit(caller, Command::ApplyConfig(Box::new(apply)), &reply).await?
            == CommandOutcome::Done;
        // The version of another operator may be current by now.
        let own = self.current().await?.revisions().rfind(|revision| revision.files == files);
        reply.version = own.map_or(reply.version, |own| own.version.0);
        Ok(reply)
    }

    /// Adds the problems that the changed nodes foresee to the reply, and what the change would remove.
    async fn dry_run(
        &self,
        caller: &CallContext,
        request: &wire::ApplyConfigRequest,
        [before, after]: [Vec<Manifest>; 2],
        mut reply: wire::ApplyConfigReply,
    ) -> Result<wire::ApplyConfigReply, Status> {
        let asked = reply
            .changes
            .iter()
            .filter(|group| !request.only_losses || !config_losses::host_fields(group).is_empty());
        let names = asked.flat_map(|group| group.nodes.clone()).collect();
        let mut answers = self.ask_machines(caller, names, request).await;
        let node_files = config_losses::take_node_files(&reply.changes, &mut answers);
        answers.retain(|node| !node.problems.is_empty() || !node.unreachable.is_empty());
        if request.is_preview {
            let units: Vec<_> = reply.changes.iter().flat_map(units_with_new_flags).collect();
            floating_check::verdict(answers.clone())?;
            flag_verdict(&units, answers.clone())?;
            dns_loops::verdict(answers.clone())?;
            Box::pin(self.keep_new_problems(caller, &mut answers)).await?;
        }
        let store = self.participant.releases.store().clone();
        let compare = move || config_losses::of_manifests(&before, &after, &store);
        let manifests = tokio::task::spawn_blocking(compare).await;
        let manifests = manifests.map_err(|error| Status::internal(error.to_string()))?;
        reply.problems = answers;
        let merging_nodes = config_losses::merging_nodes(&self.group.state(), &reply.changes);
        reply.losses = Some(wire::ConfigLosses { manifests, node_files, merging_nodes });
        Ok(reply)
    }

    /// Removes the problems that a node has with the current version too. They must not stop every other change.
    async fn keep_new_problems(
        &self,
        caller: &CallContext,
        answers: &mut Vec<wire::NodeConfigStatus>,
    ) -> Result<(), Status> {
        let state = self.group.state();
        let current = dry_run_of_current(&state, agreed::list_rule(&state))?;
        let failing = answers.iter().filter(|one| !one.problems.is_empty());
        let names = failing.map(|one| one.node.clone()).collect();
        for old in self.ask_machines(caller, names, &current).await {
            for new in answers.iter_mut().filter(|new| new.node == old.node) {
                new.problems.retain(|problem| !old.problems.contains(problem));
            }
        }
        answers.retain(|node| !node.problems.is_empty() || !node.unreachable.is_empty());
        Ok(())
    }

    /// Lets the nodes that get new floating addresses check them.
    async fn check_floating(
        &self,
        caller: &CallContext,
        changes: &[wire::ConfigChanges],
        request: &wire::ApplyConfigRequest,
    ) -> Result<Vec<wire::NodeConfigStatus>, Status> {
        let request = wire::ApplyConfigRequest { dry_run: true, ..request.clone() };
        let names = floating_check::nodes_to_ask(changes);
        floating_check::verdict(self.ask_machines(caller, names, &request).await)
    }

    /// Lets some nodes try new flags. See [`flag_verdict`] for the result.
    async fn check_flags(
        &self,
        caller: &CallContext,
        changes: &[wire::ConfigChanges],
        request: &wire::ApplyConfigRequest,
    ) -> Result<Vec<wire::NodeConfigStatus>, Status> {
        let (mut units, mut names) = (Vec::new(), Vec::new());
        for group in changes {
            let own = units_with_new_flags(group);
            if !own.is_empty() {
                names.extend(self.by_liveness(group.nodes.clone()).into_iter().take(FLAG_CHECKS));
            }
            units.extend(own);
        }
        let request = wire::ApplyConfigRequest { dry_run: true, ..request.clone() };
        flag_verdict(&units, self.ask_machines(caller, names, &request).await)
    }

    /// Lets nodes probe new DNS servers. As many as possible do: a loop may exist on one machine only.
    async fn check_dns_servers(
        &self,
        caller: &CallContext,
        changes: &[wire::ConfigChanges],
        request: &wire::ApplyConfigRequest,
    ) -> Result<Vec<wire::NodeConfigStatus>, Status> {
        let has_servers =
            |one: &wire::ConfigChange| one.after.is_some() && PodDnsConfig::has_servers(&one.path);
        let groups = changes.iter().filter(|group| group.changes.iter().any(has_servers));
        let mut names = self.by_liveness(groups.flat_map(|group| group.nodes.clone()).collect());
        names.truncate(DRY_RUNS);
        let request = wire::ApplyConfigRequest { dry_run: true, ..request.clone() };
        dns_loops::verdict(self.ask_machines(caller, names, &request).await)
    }

    fn by_liveness(&self, mut names: Vec<String>) -> Vec<String> {
        let state = self.group.state();
        self.sort_by_liveness(&mut names, |name| state.find(name).ok().map(|member| member.id));
        names
    }

    /// Returns the answer of each node to a dry run, or the reason why it has given none in time.
    pub(super) async fn ask_machines(
        &self,
        caller: &CallContext,
        names: Vec<String>,
        request: &wire::ApplyConfigRequest,
    ) -> Vec<wire::NodeConfigStatus> {
        let (state, begun) = (&self.group.state(), tokio::time::Instant::now());
        let asked = self.by_liveness(names).into_iter().map(|node| async move {
            let answer = async {
                let (member, left) = (
                    state.find(&node).map_err(refusal_status)?,
                    DRY_RUN_TIMEOUT.as_secs().saturating_sub(begun.elapsed().as_secs()),
                );
                self.call_node_within(
                    Duration::from_secs(left),
                    &caller.key,
                    member.id,
                    (OperatorMethod::ApplyConfig, &request_for(member, request.clone()).await?),
                )
                .await
            };
            match answer.await {
                Ok(answer) => wire::NodeConfigStatus { node, ..answer },
                Err(status) => wire::NodeConfigStatus {
                    node,
                    unreachable: status.message().to_owned(),
                    ..Default::default()
                },
            }
        });
        let mut found: Vec<_> = stream::iter(asked).buffer_unordered(DRY_RUNS).collect().await;
        found.sort_by(|one, other| one.node.cmp(&other.node));
        found
    }

    pub(super) async fn confirm_config(
        &self,
        caller: &CallContext,
        request: wire::ConfirmConfigRequest,
    ) -> Result<wire::ConfirmConfigReply, Status> {
        let version = ConfigVersion(request.version);
        let confirm = ConfirmConfig { version, by: caller.actor };
        self.commit(caller, Command::ConfirmConfig(confirm), &()).await?;
        Ok(wire::ConfirmConfigReply {})
    }

    pub(super) async fn config_history(
        &self,
        _: &CallContext,
        _: wire::ConfigHistoryRequest,
    ) -> Result<wire::ConfigHistoryReply, Status> {
        let state = self.current().await?;
        let revisions = state
            .revisions()
            .map(|revision| summary(&state, &revision, self.group.deadline_time()))
            .collect();
        Ok(wire::ConfigHistoryReply { revisions })
    }

    pub(super) async fn config_status(
        &self,
        caller: &CallContext,
        _: wire::ConfigStatusRequest,
    ) -> Result<wire::ConfigStatusReply, Status> {
        // The caller may just have applied a version at another node. Without a leader the reply is still of use.
        self.group.catch_up_within(Duration::from_secs(1)).await.ok();
        let nodes = self.status(caller, wire::StatusRequest {}).await?.nodes;
        let state = self.group.state();
        Ok(wire::ConfigStatusReply {
            version: state.config_version().0,
            trial: trial(&state, self.group.deadline_time()),
            nodes: nodes.into_iter().map(config_status_of).collect(),
        })
    }
}

pub(super) fn config_status_of(node: wire::NodeStatusReply) -> wire::NodeConfigStatus {
    let (name, unreachable) = (node.name, node.unreachable);
    wire::NodeConfigStatus { node: name, unreachable, ..node.config.unwrap_or_default() }
}

fn units_with_new_flags(group: &wire::ConfigChanges) -> Vec<&'static str> {
    let set = group.changes.iter().filter(|change| change.after.is_some());
    // Of the files that units read, only containerd's drop-ins can be checked before a start.
    let of_file =
        |change: &wire::ConfigChange| (change.restarts == CONTAINERD).then_some(CONTAINERD);
    set.filter_map(|change| KubernetesSettings::unit_of(&change.path).or_else(|| of_file(change)))
        .collect()
}

/// Returns the request with which the nodes check the current version.
pub(super) fn dry_run_of_current(
    state: &ClusterState,
    rule: ListRule,
) -> Result<wire::ApplyConfigRequest, Status> {
    let files = find(state, ConfigVersion::NONE)?.files.clone();
    let files = files.into_iter().map(|(name, text)| wire::ConfigFile { name, text }).collect();
    let merges_lists = rule.merges();
    Ok(wire::ApplyConfigRequest { files, dry_run: true, merges_lists, ..Default::default() })
}

/// Returns a notice about the changes for all nodes that a patch keeps from some.
fn overridden(
    state: &ClusterState,
    request: &wire::ApplyConfigRequest,
) -> Option<wire::NodeConfigStatus> {
    let before = state.current_revision()?;
    let after = request.files.iter().map(|file| (file.name.clone(), file.text.clone())).collect();
    let found = muster_config::overridden(&before.files, &after, agreed::list_rule(state));
    let problems = agreed::problem_messages(BTreeMap::new(), found);
    let node = "cluster".to_owned();
    (!problems.is_empty()).then(|| wire::NodeConfigStatus { node, problems, ..Default::default() })
}

/// Refuses lists that begin to contradict each other on a node.
fn check_merged_lists(
    old: &ClusterConfig,
    new: &ClusterConfig,
    nodes: &[(NodeName, Role)],
) -> Result<(), Status> {
    let known = old.merge_problems(nodes);
    let mut lines = new.merge_problems(nodes);
    lines.retain(|line| !known.contains(line));
    if lines.is_empty() {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "{}
nothing was changed
try: `$patch: delete` in the item that the node must not get",
        short_lines(lines)
    )))
}

/// Refuses new blanks or deletions without an item, unless the files are those of a stored version.
fn check_oversights(
    state: &ClusterState,
    files: &ConfigFiles,
    new: &[String],
) -> Result<(), Status> {
    if new.is_empty() || state.revisions().any(|stored| stored.files == *files) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("{}\nnothing was changed", new.join("\n"))))
}

/// Refuses new flags that the program of their unit rejects. Returns the nodes that have not checked them, for a
/// warning. These refuse nothing: the change may be their repair.
fn flag_verdict(
    units: &[&str],
    mut nodes: Vec<wire::NodeConfigStatus>,
) -> Result<Vec<wire::NodeConfigStatus>, Status> {
    if let Some(refusal) = nodes.iter().find_map(|node| flag_refusal(units, node)) {
        return Err(refusal);
    }
    nodes.retain(|node| !node.unreachable.is_empty());
    for node in &mut nodes {
        node.unreachable = format!("the new flags on {}: {}", node.node, node.unreachable);
    }
    Ok(nodes)
}

/// Returns the refusal for a node's first problem with one of these units. Its path is the unit, or the unit and a flag
/// or a setting.
fn flag_refusal(units: &[&str], node: &wire::NodeConfigStatus) -> Option<Status> {
    node.problems.iter().find_map(|problem| {
        let unit = problem.path.split(' ').next().filter(|unit| units.contains(unit))?;
        let setting = problem.path.split(' ').nth(1).filter(|word| !word.starts_with("--"));
        let (verdict, wrong) = match setting {
            Some(setting) => ("rejects the configuration", sanitize(setting)),
            None => ("would not start", format!("its extraArgs; `{unit} --help` lists its flags")),
        };
        Some(Status::invalid_argument(format!(
            "{unit} on {} {verdict}: {}\nnothing was changed\ntry: correct {wrong}",
            node.node,
            sanitize(&problem.message)
        )))
    })
}

/// Reports new settings of Kubernetes in a cluster that has none, once for each group of nodes.
fn without_kubernetes(groups: &[wire::ConfigChanges]) -> Vec<wire::NodeConfigStatus> {
    let of_group = |group: &wire::ConfigChanges| {
        let new = group
            .changes
            .iter()
            .filter(|change| change.after.is_some() && KubernetesSettings::has(&change.path));
        let message = "has no effect: the cluster runs no Kubernetes";
        let problems: Vec<_> = new
            .map(|change| wire::ConfigProblem {
                path: change.path.clone(),
                message: message.to_owned(),
                harmless: true,
            })
            .collect();
        let node = group.nodes.first().filter(|_| !problems.is_empty())?.clone();
        Some(wire::NodeConfigStatus { node, problems, ..Default::default() })
    };
    groups.iter().filter_map(of_group).collect()
}

/// Finds a version; [`ConfigVersion::NONE`] for the current one.
pub(super) fn find(
    state: &ClusterState,
    version: ConfigVersion,
) -> Result<std::sync::Arc<ConfigRevision>, Status> {
    let mut kept = state.revisions();
    let found = match version {
        ConfigVersion::NONE => kept.next_back(),
        version => kept.find(|revision| revision.version == version),
    };
    found.ok_or_else(|| {
        Status::not_found(format!(
            "there is no version {version} of the configuration, or it is no longer kept; see \
             `musterctl config history`"
        ))
    })
}

fn parse(state: &ClusterState, files: &ConfigFiles) -> Result<ClusterConfig, Status> {
    let config =
        ClusterConfig::parse(files).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(config.with_rule(agreed::list_rule(state)))
}

/// Parses a new version. Refuses a field that a node of the cluster's feature level could not read.
fn parse_new(state: &ClusterState, files: &ConfigFiles) -> Result<ClusterConfig, Status> {
    let config = parse(state, files)?;
    state.check_feature_level(config.feature_level()).map_err(refusal_status)?;
    Ok(config)
}

/// Converts a request to the command. The state checks its bounds.
pub(super) fn parse_apply(
    by: AuditActor,
    request: wire::ApplyConfigRequest,
) -> Result<ApplyConfig, Status> {
    let mut files = ConfigFiles::new();
    for wire::ConfigFile { name, text } in request.files {
        if files.insert(name.clone(), text).is_some() {
            return Err(Status::invalid_argument(format!("two files have the name {name:?}")));
        }
    }
    Ok(ApplyConfig {
        files,
        base: (request.if_version != 0).then_some(ConfigVersion(request.if_version)),
        trial: (request.trial_ms != 0).then_some(DurationMillis::from_millis(request.trial_ms)),
        message: request.message,
        by,
    })
}

fn summary(
    state: &ClusterState,
    revision: &ConfigRevision,
    now: UnixMillis,
) -> wire::ConfigRevision {
    let is_current = revision.version == state.config_version();
    wire::ConfigRevision {
        version: revision.version.0,
        created_ms: UnixMillis::as_millis(revision.created_at),
        created_by: revision.created_by.clone(),
        message: revision.message.clone(),
        files: Vec::new(),
        trial: trial(state, now).filter(|_| is_current),
        merges_lists: agreed::list_rule(state).merges(),
    }
}

fn trial(state: &ClusterState, now: UnixMillis) -> Option<wire::ConfigTrial> {
    state.config_trial().map(|trial| wire::ConfigTrial {
        previous: trial.previous.0,
        left_ms: whole_millis(trial.ends_at.saturating_duration_since(now)),
    })
}

/// The changes of settings, together for nodes that have the same ones.
fn changes(
    old: &ClusterConfig,
    new: &ClusterConfig,
    nodes: &[(NodeName, Role)],
) -> Vec<wire::ConfigChanges> {
    let change = |SettingChange { path, before, after, restarts }| wire::ConfigChange {
        path,
        before,
        after,
        restarts: restarts.unwrap_or_default().to_owned(),
    };
    let group = |NodeChanges { nodes, changes }| wire::ConfigChanges {
        nodes: nodes.iter().map(ToString::to_string).collect(),
        changes: changes.into_iter().map(change).collect(),
    };
    muster_config::plan(old, new, nodes).into_iter().map(group).collect()
}

#[cfg(test)]
mod tests {
    use muster_state::MemberReport;
    use muster_state::fixtures::{TestReplica, report};
    use muster_types::FeatureLevel;

    use super::*;

    #[test]
    fn changed_nodes_are_ordered_by_name() {
        let file = ("a.yaml".to_owned(), "machine: {sysctls: {vm.swappiness: 10}}".to_owned());
        let new = ClusterConfig::parse(&[file].into()).unwrap();
        let nodes = ["b", "a"].map(|name| (name.parse().unwrap(), Role::Worker));
        assert_eq!(changes(&ClusterConfig::default(), &new, &nodes)[0].nodes, ["a", "b"]);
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
            let problem = wire::ConfigProblem { path: path.to_owned(), ..Default::default() };
            let node = wire::NodeConfigStatus { problems: vec![problem], ..Default::default() };
            assert_eq!(flag_refusal(&["kubelet"], &node).is_some(), is_refused, "{path}");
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
        let with_problem = |path: &str| wire::NodeConfigStatus {
            problems: vec![wire::ConfigProblem { path: path.to_owned(), ..Default::default() }],
            ..Default::default()
        };
        let verdict = |path| flag_verdict(&["kubelet"], vec![slow.clone(), with_problem(path)]);
        let unchecked = verdict("machine.files").unwrap();
        let warnings: Vec<_> = unchecked.into_iter().map(|node| node.unreachable).collect();
        assert_eq!(warnings, ["the new flags on cp-1: no answer"]);
        verdict("kubelet").unwrap_err();
    }

    #[test]
    fn a_newer_field_is_refused_until_the_cluster_has_its_feature_level() {
        let text = "machine: {install: {disk: /dev/sda}}".to_owned();
        let files = ConfigFiles::from([("a.yaml".to_owned(), text)]);
        let at_level = |level| {
            let mut replica = TestReplica::founded(1);
            let feature_level = Some(FeatureLevel(level));
            replica.done(Command::Report(MemberReport { feature_level, ..report(1) }));
            parse_new(&replica.state, &files)
        };
        let refusal = at_level(2).unwrap_err();
        assert!(refusal.message().contains("needs feature level 3"), "{refusal}");
        at_level(3).unwrap();
    }
}
