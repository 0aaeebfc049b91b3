//! Checks of the whole cluster before a rollout changes the version of Kubernetes. Each node checks its own flags.

use std::collections::{BTreeMap, BTreeSet};

use muster_kubernetes::units::{RunningUnit, check_rollout, needs_stages, unknown_minor_warning};
use muster_messages::hello::NodeRole;
use muster_messages::operator as wire;
use muster_messages::operator::kubernetes_node::RollbackTarget;
use muster_state::command::StartRollout;
use muster_state::feature_level::UPGRADE_DRAINS;
use muster_state::rollout::Disruption;
use muster_state::{ClusterState, Release};
use muster_types::kubernetes::{API_SERVER, CONTAINERD, KUBELET, UpgradeStage};
use muster_types::text::counted;
use muster_types::wire::NOT_ASKED;
use muster_units::units::ProgramVersion;
use muster_units::units::version_rules::{containerd_warning, etcd_warning};

use crate::operation_error::OperationError;

/// Refuses a plan that would break the skew policy, and adds the stages and drains that it needs. Returns warnings.
pub(crate) fn complete_plan(
    state: &ClusterState,
    plan: &mut StartRollout,
    upgrade: &wire::disruption::Upgrade,
    nodes: &[wire::KubernetesNode],
) -> Result<Vec<String>, OperationError> {
    let target = kubernetes_of_plan(state, plan);
    let planned = plan.nodes.iter().filter_map(|node| state.member(node));
    let mut planned: BTreeSet<_> = planned.map(|member| member.name.as_str()).collect();
    for node in nodes.iter().filter(|node| keeps(state, plan, node, (KUBELET, target))) {
        planned.remove(node.name.as_str());
    }
    let checked = match target {
        Some(target) => {
            check_rollout(&running_units(nodes), &planned, target, upgrade.allows_downgrade)
                .map_err(|why| format!("cannot upgrade to Kubernetes {target}: {why}"))
        }
        None => check_rollback(nodes, &planned),
    };
    checked.map_err(OperationError::refused)?;
    let mut warnings = warnings_of(nodes);
    let Some(target) = target else {
        let order = rollback_order(nodes, &planned).map_err(OperationError::refused)?;
        if order == RollbackOrder::InStages
            && let Some(name) = left_out(nodes, &planned)
        {
            return Err(OperationError::refused(format!(
                "the controllers of {name} may be newer than the API servers after the rollback; start that \
                     node and select it; `musterctl status` has the next step if it is down"
            )));
        }
        if let RollbackOrder::Unready(name) = order {
            warnings.push(format!(
                    "the control-plane node {name} is not ready, so the rollback has no stages; until its end, \
                     controllers and kubelets are newer than an API server"
                ));
        }
        plan.stage = (order == RollbackOrder::InStages).then_some(UpgradeStage::Kubelets);
        return Ok(warnings);
    };
    let has_stages = needs_stages(&running_units(nodes), &planned, target);
    if let Some(name) = left_out(nodes, &planned).filter(|_| has_stages) {
        return Err(OperationError::refused(format!(
            "the API server of {name} may be older than the new controllers; start that node and select it, or \
                 remove it"
        )));
    }
    plan.stage = has_stages.then_some(UpgradeStage::ApiServers);
    warnings.extend(unknown_minor_warning(target));
    if !upgrade.skips_drain {
        let names = &nodes_to_drain(nodes, target) & &planned;
        warnings.extend(add_drains(state, plan, &names, "another minor version of kubelet"));
    }
    Ok(warnings)
}

/// Returns true if a node has a newer program from a Kubernetes-only release, which this upgrade leaves in place.
fn keeps(
    state: &ClusterState,
    plan: &StartRollout,
    node: &wire::KubernetesNode,
    (program, target): (&str, Option<ProgramVersion>),
) -> bool {
    let kept = node.kept_programs.get(program).and_then(|kept| kept.parse::<ProgramVersion>().ok());
    release_of_plan(state, plan).is_some_and(|release| !release.is_kubernetes_only())
        && kept.zip(target).is_some_and(|(kept, target)| kept > target)
}

/// Drains the nodes that go back to an older major version of containerd, which cannot take over the containers of a
/// newer one. `target`: the containerd of an upgrade. Returns a warning if there are any.
pub(crate) fn drain_for_runtime(
    (state, plan): (&ClusterState, &mut StartRollout),
    (nodes, target): (&[wire::KubernetesNode], Option<ProgramVersion>),
    skips_drain: bool,
) -> Option<String> {
    let mut names = losing_containers(nodes, target);
    names.retain(|name| plan.nodes.iter().any(|node| state.name_or_id(node) == *name));
    for node in nodes.iter().filter(|node| keeps(state, plan, node, (CONTAINERD, target))) {
        names.remove(node.name.as_str());
    }
    let cause = "an older major version of containerd";
    // An upgrade in stages drains a node for its kubelet, and containerd changes before that.
    if skips_drain || nodes.len() < 2 || plan.stage == Some(UpgradeStage::ApiServers) {
        let nodes = counted(names.len(), "node");
        return (!names.is_empty()).then(|| format!("{cause} restarts the containers of {nodes}"));
    }
    add_drains(state, plan, &names, cause)
}

fn losing_containers(
    nodes: &[wire::KubernetesNode],
    target: Option<ProgramVersion>,
) -> BTreeSet<&str> {
    let goes_back = |node: &wire::KubernetesNode| {
        let unit = node.units.iter().find(|unit| unit.name == CONTAINERD)?;
        let next = target.or_else(|| node.rollback_runtime.parse().ok())?;
        Some(next.major < unit.version.parse::<ProgramVersion>().ok()?.major)
    };
    nodes
        .iter()
        .filter(|node| goes_back(node) == Some(true))
        .map(|node| node.name.as_str())
        .collect()
}

/// Returns a warning for each version of containerd and etcd that is too old for the target, unless the release
/// `brings` that binary.
pub(crate) fn outdated_components(
    (nodes, etcd): (&[wire::KubernetesNode], impl Iterator<Item = ProgramVersion>),
    target: ProgramVersion,
    brings: impl Fn(&str) -> bool,
) -> BTreeSet<String> {
    let units = running_units(nodes).into_iter();
    let runtimes = units.filter(|unit| unit.name == CONTAINERD && !brings(CONTAINERD));
    let runtimes = runtimes.filter_map(|unit| containerd_warning(unit.version, target));
    let etcd = etcd.filter(|_| !brings("etcd")).filter_map(|version| etcd_warning(version, true));
    runtimes.chain(etcd).collect()
}

pub(crate) fn running_units(nodes: &[wire::KubernetesNode]) -> Vec<RunningUnit<'_>> {
    let units = nodes.iter().flat_map(|node| {
        node.units.iter().filter_map(|unit| {
            let version = unit.version.parse().ok()?;
            Some(RunningUnit { node: &node.name, name: &unit.name, version })
        })
    });
    units.collect()
}

/// Refuses to go on without the versions of nodes that may run. Those that are `down` count as silent.
pub(crate) fn check_all_asked(
    nodes: &[wire::KubernetesNode],
    down: &BTreeSet<String>,
) -> Result<(), OperationError> {
    let late = nodes.iter().filter(|node| node.unreachable == NOT_ASKED);
    match late.filter(|node| !down.contains(&node.name)).count() {
        0 => Ok(()),
        count => Err(OperationError::refused(format!(
            "cannot check the version of Kubernetes on {}: {NOT_ASKED}",
            counted(count, "node")
        ))),
    }
}

/// Returns the warnings of the nodes, and one about those that could not be checked.
fn warnings_of(nodes: &[wire::KubernetesNode]) -> Vec<String> {
    let mut warnings: Vec<_> =
        nodes.iter().flat_map(|node| node.upgrade_warnings.iter().cloned()).collect();
    warnings.sort_unstable();
    warnings.dedup();
    let silent: Vec<_> = nodes.iter().filter(|node| is_unchecked(node)).collect();
    warnings.extend(silent.first().map(|node| {
        format!(
            "the versions of {} are not checked, such as {}",
            counted(silent.len(), "node"),
            node.name
        )
    }));
    warnings
}

/// Returns the nodes whose kubelet has another minor version than the target, and if there are any, those where that is
/// unknown. Kubernetes does not support that change under running pods (version skew policy, "kubelet"). The pods of an
/// only node could run nowhere else.
fn nodes_to_drain(nodes: &[wire::KubernetesNode], target: ProgramVersion) -> BTreeSet<&str> {
    let changes = |node: &wire::KubernetesNode| {
        let kubelet = node.units.iter().find(|unit| unit.name == KUBELET)?;
        Some(kubelet.version.parse::<ProgramVersion>().ok()?.minor != target.minor)
    };
    let is_needed = nodes.len() > 1 && nodes.iter().any(|node| changes(node) == Some(true));
    let drained = nodes.iter().filter(|node| is_needed && changes(node) != Some(false));
    drained.map(|node| node.name.as_str()).collect()
}

/// Lets a plan drain those of its nodes that have these names. Returns a warning if there are any.
fn add_drains(
    state: &ClusterState,
    plan: &mut StartRollout,
    names: &BTreeSet<&str>,
    cause: &str,
) -> Option<String> {
    let is_named = |node| names.contains(state.name_or_id(node).as_str());
    let drains: Vec<_> = plan.nodes.iter().map(is_named).collect();
    let nodes = match drains.iter().filter(|is_drained| **is_drained).count() {
        0 => return None,
        count => counted(count, "node"),
    };
    if state.feature_level() < UPGRADE_DRAINS {
        return Some(format!(
            "{cause} may restart the containers of {nodes}: a drain needs feature level {UPGRADE_DRAINS}; \
             `musterctl upgrade finish` raises it"
        ));
    }
    let earlier = plan.drains.iter().chain(std::iter::repeat(&false));
    plan.drains = drains.iter().zip(earlier).map(|(now, before)| *now || *before).collect();
    Some(format!("{nodes} will be drained for {cause}; --no-drain keeps the pods"))
}

/// Returns true if a version of the node is unknown.
fn is_unchecked(node: &wire::KubernetesNode) -> bool {
    !node.unreachable.is_empty()
        || is_rollback_unknown(node)
        || node.units.iter().any(|unit| unit.version.is_empty())
}

/// Returns a control-plane node with an unknown version that is not in the plan. Stages cannot keep the order for it.
fn left_out<'a>(nodes: &'a [wire::KubernetesNode], planned: &BTreeSet<&str>) -> Option<&'a str> {
    let unchecked =
        nodes.iter().filter(|node| node.role() == NodeRole::ControlPlane && is_unchecked(node));
    unchecked.map(|node| node.name.as_str()).find(|name| !planned.contains(name))
}

/// Returns true if a rollback takes the node to a version that cannot be checked.
fn is_rollback_unknown(node: &wire::KubernetesNode) -> bool {
    let has_version = node.rollback_version.parse::<ProgramVersion>().is_ok();
    match RollbackTarget::try_from(node.rollback_target) {
        Ok(RollbackTarget::Unchanged | RollbackTarget::Unspecified) => false,
        Ok(RollbackTarget::Known) => !has_version,
        Ok(RollbackTarget::Unknown) | Err(_) => true,
    }
}

/// Applies the rules of a downgrade to the planned nodes. Each returns to a version of its own.
fn check_rollback(nodes: &[wire::KubernetesNode], planned: &BTreeSet<&str>) -> Result<(), String> {
    let mut by_target = BTreeMap::<ProgramVersion, BTreeSet<&str>>::new();
    for node in nodes.iter().filter(|node| planned.contains(node.name.as_str())) {
        if let Ok(target) = node.rollback_version.parse::<ProgramVersion>() {
            by_target.entry(target).or_default().insert(node.name.as_str());
        }
    }
    let units = running_units(nodes);
    by_target.into_iter().try_for_each(|(target, names)| {
        let first = names.first().copied().unwrap_or_default();
        check_rollout(&units, &names, target, true)
            .map_err(|why| format!("cannot roll {first} back to Kubernetes {target}: {why}"))
    })
}

/// The way in which a rollback passes the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RollbackOrder<'a> {
    /// No unit becomes newer than an API server.
    AtOnce,
    InStages,
    /// At once, because this node would not become ready in the first stage.
    Unready(&'a str),
}

/// Decides whether a rollback needs stages. Refuses one that leaves a unit of the control plane newer than an API server.
fn rollback_order<'a>(
    nodes: &'a [wire::KubernetesNode],
    planned: &BTreeSet<&str>,
) -> Result<RollbackOrder<'a>, String> {
    let control_plane = || nodes.iter().filter(|node| node.role() == NodeRole::ControlPlane);
    let selected = || control_plane().filter(|node| planned.contains(node.name.as_str()));
    let mut units = running_units(nodes);
    units.retain(|unit| control_plane().any(|node| node.name == unit.node));
    let lowered = units.iter().filter(|unit| unit.name == API_SERVER).filter_map(|server| {
        let node = selected().find(|node| node.name == server.node)?;
        let target = node.rollback_version.parse::<ProgramVersion>().ok()?;
        (target.minor < server.version.minor).then_some(target)
    });
    let Some(oldest) = lowered.min() else { return Ok(RollbackOrder::AtOnce) };
    units.retain(|unit| {
        UpgradeStage::of_unit(unit.name) > UpgradeStage::ApiServers
            && unit.version.minor > oldest.minor
    });
    if units.is_empty() {
        return Ok(RollbackOrder::AtOnce);
    }
    // The first two stages keep the new `musterd`, which may be the fault.
    let is_unready = |node: &&wire::KubernetesNode| {
        node.units.is_empty()
            || !node.waiting_for.is_empty()
            || node.units.iter().any(|unit| !unit.waiting_for.is_empty())
    };
    if let Some(node) = selected().find(is_unready) {
        return Ok(RollbackOrder::Unready(&node.name));
    }
    if let Some(unit) = units.iter().find(|unit| !planned.contains(unit.node)) {
        return Err(format!(
            "cannot roll back to Kubernetes {oldest}: then {} {} of {} is newer than an API server; select all \
             control-plane nodes",
            unit.name, unit.version, unit.node
        ));
    }
    Ok(RollbackOrder::InStages)
}

/// Returns the version of Kubernetes that an upgrade brings to this cluster, if any.
pub(crate) fn kubernetes_of_plan(
    state: &ClusterState,
    plan: &StartRollout,
) -> Option<ProgramVersion> {
    state.kubernetes()?;
    release_of_plan(state, plan)?.kubernetes.as_ref().map(ProgramVersion::from)
}

fn release_of_plan<'a>(state: &'a ClusterState, plan: &StartRollout) -> Option<&'a Release> {
    let Disruption::Upgrade { release } = &plan.disruption else { return None };
    state.releases().iter().find(|known| known.digest == *release)
}

#[cfg(test)]
mod tests {
    use muster_types::kubernetes::SCHEDULER;

    use super::*;

    fn node(name: &str, unit: &str, version: &str, after: &str) -> wire::KubernetesNode {
        let unit = wire::KubernetesUnit {
            name: unit.to_owned(),
            version: version.to_owned(),
            ..wire::KubernetesUnit::default()
        };
        wire::KubernetesNode {
            name: name.to_owned(),
            units: vec![unit],
            rollback_version: after.to_owned(),
            ..wire::KubernetesNode::default()
        }
    }

    #[test]
    fn a_plan_names_the_components_that_stay_too_old_for_its_kubernetes() {
        let version = |text: &str| text.parse::<ProgramVersion>().unwrap();
        let nodes = ["a", "b"].map(|name| node(name, CONTAINERD, "2.1.9", ""));
        let count = |etcd, target, brought: &str| {
            let running = (&nodes[..], [version(etcd)].into_iter());
            outdated_components(running, version(target), |name| name == brought).len()
        };
        assert_eq!(count("3.5.30", "1.35.0", ""), 0);
        assert_eq!(count("3.4.23", "1.36.0", ""), 2);
        assert_eq!(count("3.4.23", "1.35.0", "etcd"), 0);
        assert_eq!(count("3.5.30", "1.36.0", CONTAINERD), 0);
    }

    #[test]
    fn a_node_is_drained_unless_its_kubelet_has_the_minor_version_or_it_is_alone() {
        let nodes = [("older", "1.34.2"), ("newer", "1.36.0"), ("patch", "1.35.0"), ("silent", "")]
            .map(|(name, version)| node(name, KUBELET, version, ""));
        let target = "1.35.1".parse().unwrap();
        assert_eq!(nodes_to_drain(&nodes, target), ["older", "newer", "silent"].into());
        assert_eq!(nodes_to_drain(&nodes[..1], target), [].into());
        assert_eq!(nodes_to_drain(&nodes[2..], target), [].into(), "a patch release");
    }

    #[test]
    fn only_an_older_major_version_of_containerd_ends_containers() {
        let mut nodes = [("new", "2.1.9"), ("old", "1.7.0"), ("silent", "")]
            .map(|(name, version)| node(name, CONTAINERD, version, ""));
        assert_eq!(losing_containers(&nodes, "1.6.20".parse().ok()), ["new"].into());
        assert_eq!(losing_containers(&nodes, "2.0.0".parse().ok()), [].into());
        assert_eq!(losing_containers(&nodes, None), [].into());
        nodes[0].rollback_runtime = "1.6.20".to_owned();
        assert_eq!(losing_containers(&nodes, None), ["new"].into());
    }

    #[test]
    fn an_unknown_version_after_a_rollback_is_recognised_from_every_sender() {
        let is_unknown = |rollback_target: i32, after: &str| {
            let sent = node("worker", KUBELET, "1.35.0", after);
            is_rollback_unknown(&wire::KubernetesNode { rollback_target, ..sent })
        };
        assert!(is_unknown(RollbackTarget::Unknown.into(), ""));
        assert!(!is_unknown(RollbackTarget::Unchanged.into(), ""));
        assert!(!is_unknown(RollbackTarget::Known.into(), "1.34.2"));
        assert!(is_unknown(RollbackTarget::Known.into(), ""));
        assert!(!is_unknown(RollbackTarget::Unspecified.into(), ""));
        assert!(is_unknown(99, ""), "a value of a newer version");
    }

    /// The bug: the API servers went back first, and the kubelets were newer than they.
    #[test]
    fn a_rollback_of_a_minor_version_must_begin_with_the_workers() {
        let server = node("cp", API_SERVER, "1.35.0", "1.34.2");
        let all = BTreeSet::from(["cp", "worker"]);
        let upgraded = [server.clone(), node("worker", KUBELET, "1.35.0", "1.34.2")];
        let refusal = check_rollback(&upgraded, &all).unwrap_err();
        assert!(refusal.contains("the workers first"), "{refusal}");
        assert_eq!(check_rollback(&upgraded, &BTreeSet::from(["worker"])), Ok(()));
        assert_eq!(check_rollback(&[server, node("worker", KUBELET, "1.34.2", "")], &all), Ok(()));
    }

    #[test]
    fn a_rollback_has_stages_if_a_controller_would_be_newer_than_an_api_server() {
        let control_plane = |name: &str, scheduler: &str, after: &str| {
            let mut found = node(name, API_SERVER, "1.35.1", after);
            found.units.extend(node(name, SCHEDULER, scheduler, after).units);
            found.set_role(NodeRole::ControlPlane);
            found
        };
        let both = |scheduler: &str, after: &str| {
            ["a", "b"].map(|name| control_plane(name, scheduler, after))
        };
        let (all, one) = (BTreeSet::from(["a", "b"]), BTreeSet::from(["a"]));
        assert_eq!(rollback_order(&both("1.35.1", "1.35.0"), &all), Ok(RollbackOrder::AtOnce));
        assert_eq!(rollback_order(&both("1.34.2", "1.34.2"), &one), Ok(RollbackOrder::AtOnce));
        let mut upgraded = both("1.35.1", "1.34.2");
        assert_eq!(rollback_order(&upgraded, &all), Ok(RollbackOrder::InStages));
        let refusal = rollback_order(&upgraded, &one).unwrap_err();
        assert!(refusal.contains("kube-scheduler 1.35.1 of b is newer"), "{refusal}");
        let faults: [fn(&mut wire::KubernetesNode); 3] = [
            |found| found.waiting_for.push_str("the pod network"),
            |found| found.units.clear(),
            |found| {
                found.units.extend(node("b", KUBELET, "1.35.1", "").units);
                found.units[2].waiting_for.push_str("its lease");
            },
        ];
        for fault in faults {
            let mut broken = upgraded.clone();
            fault(&mut broken[1]);
            assert_eq!(rollback_order(&broken, &all), Ok(RollbackOrder::Unready("b")));
        }
        upgraded[0].units[0].waiting_for.push_str("it has crashed");
        assert_eq!(rollback_order(&upgraded, &one), Ok(RollbackOrder::Unready("a")));
    }

    #[test]
    fn a_silent_control_plane_node_must_be_in_a_plan_with_stages() {
        let silent = |name: &str, role: NodeRole| wire::KubernetesNode {
            name: name.to_owned(),
            role: role.into(),
            unreachable: "no answer".to_owned(),
            ..wire::KubernetesNode::default()
        };
        let nodes = [silent("worker", NodeRole::Worker), silent("b", NodeRole::ControlPlane)];
        assert_eq!(left_out(&nodes, &BTreeSet::from(["a"])), Some("b"));
        assert_eq!(left_out(&nodes, &BTreeSet::from(["a", "b"])), None);
    }

    #[test]
    fn a_node_that_was_not_asked_passes_as_a_silent_one_only_if_it_is_down() {
        let nodes = [("a", ""), ("b", "no answer"), ("c", NOT_ASKED), ("d", NOT_ASKED)].map(
            |(name, why)| wire::KubernetesNode {
                name: name.into(),
                unreachable: why.into(),
                ..Default::default()
            },
        );
        let down = BTreeSet::from(["c".to_owned()]);
        check_all_asked(&nodes[..3], &down).unwrap();
        let refusal = check_all_asked(&nodes, &down).unwrap_err();
        assert!(refusal.reason.contains("on 1 node: not asked"), "{refusal}");
    }
}
