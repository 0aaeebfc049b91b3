//! The rules about what the cluster does by itself: healing, and changes from its object in Kubernetes. Pure.

use muster_state::ClusterState;
use muster_state::feature_level::NODE_FILES;
use muster_state::gitops::ObjectPhase;
use muster_types::text::sanitize;

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use crate::config::agreed;
use crate::config::role_settings::{NodeFileSummary, healing_obstacle};

fn heals(state: &ClusterState) -> Option<bool> {
    agreed::of_state(state).ok().map(|config| config.healing_grace_period().is_some())
}

/// A configuration that cannot be read may enable healing.
pub(super) fn uses_standbys(state: &ClusterState) -> bool {
    heals(state) != Some(false) || state.standbys().next().is_some()
}

pub(super) fn standby(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    let answers = |id| !inputs.silent.contains(id);
    let finding = match (heals(state), state.standbys().next()) {
        (Some(false), Some(_)) => Some(
            Finding::from(
                "no standby is used, because cluster.healing.gracePeriod is not set".to_owned(),
            )
            .with_next("config patch -p 'cluster: {healing: {gracePeriod: 15m}}'"),
        ),
        (Some(true), None) => {
            let finding = Finding::from("no standby is left".to_owned());
            let workers = state.members().filter(|one| !one.is_control_plane() && answers(&one.id));
            Some(match workers.map(|one| &one.name).min() {
                Some(name) => finding.with_next(&format!("node standby {name}")),
                None => finding,
            })
        }
        (Some(true), Some(first)) if !state.standbys().any(|one| answers(&one.id)) => Some(
            Finding::on(first.name.as_str(), "no standby answers".to_owned())
                .with_next("describe NODE"),
        ),
        _ => None,
    };
    found(finding.into_iter().chain(held_back_by_devices(state)))
}

/// Finds the standbys and control-plane nodes whose role healing would not change.
fn held_back_by_devices(state: &ClusterState) -> impl Iterator<Item = Finding> {
    let can_heal = heals(state) == Some(true) && state.standbys().next().is_some();
    let members = state
        .members()
        .filter(move |one| can_heal && (one.is_control_plane() || state.is_standby(&one.id)));
    members.filter_map(|member| {
        let file = NodeFileSummary::recorded(state, &member.id);
        let why = healing_obstacle(state, member, file.as_ref())?;
        let change = if member.is_control_plane() { "replace" } else { "promote" };
        let name = member.name.as_str();
        let text = sanitize(&format!("healing does not {change} {name}, because {why}"));
        let is_unfinished = file.is_none() && state.feature_level() < NODE_FILES;
        let next = if is_unfinished { "upgrade finish" } else { "config get -n NODE" };
        Some(Finding::on(name, text).with_next(next))
    })
}

/// A configuration that cannot be read may enable the object.
pub(super) fn follows_object(state: &ClusterState) -> bool {
    state.object_change().is_some() && !agreed::of_state(state).is_ok_and(|it| !it.has_gitops())
}

pub(super) fn object(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    let Some(change) = state.object_change() else { return RuleOutcome::Checked(Vec::new()) };
    if state.has_foreign_object() {
        return found(
            ["etcd has the data of another cluster, so no object is followed".to_owned()],
        );
    }
    if change.history != state.etcd_history() {
        return found(["etcd was restored, and the object may be an old one".to_owned()]);
    }
    let failure = change.failure.clone().filter(|_| change.phase != ObjectPhase::Done);
    found(failure.map(|why| {
        // `config resume` would try the failed change again.
        if change.is_taken_back() {
            Finding::from(format!("{why}; the change is being taken back"))
                .with_next("rollout list")
        } else {
            Finding::from(why)
        }
    }))
}
