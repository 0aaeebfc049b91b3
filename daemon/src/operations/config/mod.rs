//! Applies a version of the configuration: checks it, compares it with the current one for each node, and commits it.

mod bucket;
mod charts;
mod losses;
pub(crate) mod node_checks;
mod ownership;

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_config::UNIT_FILES_ADVICE;
use muster_config::{ClusterConfig, KubernetesSettings, NodeChanges, SettingChange};
use muster_messages::operator as wire;
use muster_state::command::ApplyConfig;
use muster_state::{ClusterState, Command, CommandOutcome};
use muster_types::text::short_lines;
use muster_types::{ConfigFiles, NodeName, Role};
use tokio::task::spawn_blocking;

use super::context::{Caller, Operations};
use crate::config::agreed;
use crate::operation_error::OperationError;
use crate::releases::uploads;

/// A request to check and compare a version without applying it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DryRun {
    /// It precedes the change, and fails for each problem for which the change would be refused.
    pub(crate) is_preview: bool,
    /// It asks only the nodes that the losses depend on.
    pub(crate) only_losses: bool,
    /// It returns the values of the fields that charts change.
    pub(crate) shows_secrets: bool,
}

impl Operations {
    pub(crate) async fn apply_config(
        &self,
        caller: &Caller,
        mut apply: ApplyConfig,
        dry_run: Option<DryRun>,
        consents: &[wire::ChartConsent],
    ) -> Result<wire::ApplyConfigReply, OperationError> {
        let state = self.before_change().await?;
        let ownership_notice = ownership::respect(&state, &mut apply)?;
        let override_notice = overridden(&state, &apply.files);
        // The files of an older version may have fields that this one no longer knows.
        let old = agreed::of_state(&state).unwrap_or_default();
        let new = Arc::new(parse_new(&state, &apply.files)?);
        self.check_uploads(&old, &new)?;
        let old_manifests = old.manifests();
        let new_manifests = new.manifests();
        let compared_state = Arc::clone(&state);
        let files = apply.files.clone();
        let compared = (Arc::clone(&old), Arc::clone(&new));
        let mut reply =
            spawn_blocking(move || compare(&compared_state, &compared.0, &compared.1, &files))
                .await??;
        // The caller gets the reply that is committed with the version, so nothing may be added afterwards.
        reply.problems.extend(ownership_notice.into_iter().chain(override_notice));
        if let Some(dry_run) = dry_run {
            state.check_config(&apply, self.group.deadline_time())?;
            let request = node_checks::request(&apply.files, agreed::list_rule(&state));
            let of_charts = async {
                state.kubernetes()?;
                Some(
                    self.preview_charts(
                        caller,
                        [&old, &new],
                        dry_run.only_losses,
                        dry_run.shows_secrets,
                    )
                    .await,
                )
            };
            let of_nodes = self.dry_run(caller, request, dry_run, &mut reply);
            let (losses, charts) = tokio::join!(Box::pin(of_nodes), Box::pin(of_charts));
            let mut losses = losses?;
            let charts = charts.unwrap_or_default();
            reply.charts = charts.charts;
            reply.problems.extend(charts.problems);
            let store = self.participant.releases.store().clone();
            let lost = move || losses::of_manifests(&old_manifests, &new_manifests, &store);
            losses.manifests = spawn_blocking(lost).await?;
            reply.losses = Some(losses);
        } else {
            if !consents.is_empty() {
                state.check_config(&apply, self.group.deadline_time())?;
                Box::pin(self.record_consents(&new, consents)).await?;
            }
            Box::pin(self.commit_config(caller, &state, (apply, [&old, &new]), &mut reply)).await?;
        }
        Ok(reply)
    }

    /// Lets the nodes check what only they can, commits the version, and completes the reply.
    async fn commit_config(
        &self,
        caller: &Caller,
        state: &ClusterState,
        (apply, old_and_new): (ApplyConfig, [&ClusterConfig; 2]),
        reply: &mut wire::ApplyConfigReply,
    ) -> Result<(), OperationError> {
        if state.kubernetes().is_none() {
            reply.problems.extend(without_kubernetes(&reply.changes));
        }
        let request = node_checks::request(&apply.files, agreed::list_rule(state));
        let unchecked = self.check_on_nodes(caller, &reply.changes, &request).await?;
        reply.problems.extend(unchecked);
        reply.problems.extend(Box::pin(self.test_bucket(caller, old_and_new)).await);
        let files = apply.files.clone();
        let outcome = self.commit(caller, Command::ApplyConfig(Box::new(apply)), reply).await?;
        reply.changed = outcome == CommandOutcome::Done;
        // The version of another operator may be current by now.
        if let Some(own) = self.current().await?.revisions().rfind(|one| one.files == files) {
            reply.version = own.version.0;
        }
        Ok(())
    }

    /// Adds the problems that the changed nodes foresee to the reply. Returns what these nodes would lose.
    async fn dry_run(
        &self,
        caller: &Caller,
        mut request: wire::ApplyConfigRequest,
        dry_run: DryRun,
        reply: &mut wire::ApplyConfigReply,
    ) -> Result<wire::ConfigLosses, OperationError> {
        request.only_losses = dry_run.only_losses;
        let is_asked = |group: &&_| !dry_run.only_losses || !losses::host_fields(group).is_empty();
        let names = reply.changes.iter().filter(is_asked).flat_map(|group| group.nodes.clone());
        let mut answers = self.ask_machines(caller, names.collect(), &request).await;
        let node_files = losses::take_node_files(&reply.changes, &mut answers);
        if dry_run.is_preview {
            node_checks::check_answers(&reply.changes, &answers)?;
            self.keep_new_problems(caller, &mut answers).await;
        }
        answers.retain(|node| !node.problems.is_empty() || !node.unreachable.is_empty());
        reply.problems.extend(answers);
        let merging_nodes = losses::merging_nodes(&self.group.state(), &reply.changes);
        Ok(wire::ConfigLosses { manifests: Vec::new(), node_files, merging_nodes })
    }

    /// Removes the problems that a node has with the current version too. They must not stop every other change.
    async fn keep_new_problems(&self, caller: &Caller, answers: &mut [wire::NodeConfigStatus]) {
        let state = self.group.state();
        let current = node_checks::request_for_current(&state, agreed::list_rule(&state));
        let failing = answers.iter().filter(|one| !one.problems.is_empty());
        let names = failing.map(|one| one.node.clone()).collect();
        for old in self.ask_machines(caller, names, &current).await {
            for new in answers.iter_mut().filter(|new| new.node == old.node) {
                new.problems.retain(|problem| !old.problems.contains(problem));
            }
        }
    }

    /// Refuses a new reference to an upload that this node does not have.
    fn check_uploads(
        &self,
        old: &ClusterConfig,
        new: &ClusterConfig,
    ) -> Result<(), OperationError> {
        let known: Vec<_> = uploads::of_config(old).map(|(_, digest)| digest).collect();
        let store = self.participant.releases.store();
        for (setting, digest) in uploads::of_config(new) {
            if !known.contains(&digest) && !uploads::is_held(store, &digest) {
                let reason =
                    format!("{setting}: {} has no upload with this digest", self.node.name);
                return Err(
                    OperationError::refused(reason).with_advice("musterctl config upload FILE")
                );
            }
        }
        Ok(())
    }
}

pub(crate) fn parse(
    state: &ClusterState,
    files: &ConfigFiles,
) -> Result<ClusterConfig, OperationError> {
    let config =
        ClusterConfig::parse(files).map_err(|error| OperationError::invalid(error.to_string()))?;
    Ok(config.with_rule(agreed::list_rule(state)))
}

/// Parses a new version. Refuses a field that a node of the cluster's feature level could not read.
fn parse_new(state: &ClusterState, files: &ConfigFiles) -> Result<ClusterConfig, OperationError> {
    let config = parse(state, files)?;
    state.check_feature_level(config.feature_level())?;
    Ok(config)
}

/// Refuses the mistakes that show without a call to a node, and lists the changes. It may take long.
fn compare(
    state: &ClusterState,
    old: &ClusterConfig,
    new: &ClusterConfig,
    files: &ConfigFiles,
) -> Result<wire::ApplyConfigReply, OperationError> {
    let network = state.kubernetes().map(|kubernetes| &kubernetes.network);
    new.check_additions(old, network).map_err(OperationError::invalid)?;
    let nodes: Vec<_> = state.members().map(|member| (member.name.clone(), member.role)).collect();
    // A rollback must always be possible.
    let is_stored = state.revisions().any(|stored| stored.files == *files);
    for oversights in [new.new_blanks(old), new.new_idle_deletions(old)] {
        if !is_stored && !oversights.is_empty() {
            return Err(node_checks::unchanged(&oversights.join("\n")));
        }
    }
    let known_contradictions = old.merge_problems(&nodes);
    let mut contradictions = new.merge_problems(&nodes);
    contradictions.retain(|line| !known_contradictions.contains(line));
    if !contradictions.is_empty() {
        let advice = "`$patch: delete` in the item that the node must not get";
        return Err(node_checks::unchanged(&short_lines(contradictions)).with_advice(advice));
    }
    if !is_stored && let Err(reason) = new.check_unit_files(old, &nodes) {
        return Err(OperationError::invalid(reason).with_advice(UNIT_FILES_ADVICE));
    }
    Ok(wire::ApplyConfigReply {
        version: state.config_version().0,
        changes: changes(old, new, &nodes),
        unused_patches: new.unused_patches(&nodes),
        ..Default::default()
    })
}

/// Returns a notice about the changes for all nodes that a patch keeps from some.
fn overridden(state: &ClusterState, files: &ConfigFiles) -> Option<wire::NodeConfigStatus> {
    let before = state.current_revision()?;
    let found = muster_config::overridden(&before.files, files, agreed::list_rule(state));
    let problems = agreed::problem_messages(BTreeMap::new(), found);
    let node = "cluster".to_owned();
    (!problems.is_empty()).then(|| wire::NodeConfigStatus { node, problems, ..Default::default() })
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

/// Returns the changes of settings. Nodes that have the same ones form a group.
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
        assert!(refusal.reason.contains("needs feature level 3"), "{refusal}");
        at_level(3).unwrap();
    }
}
