//! The rules of the conditions about add-ons. Pure.

use muster_kubernetes::api::addons::StuckNode;
use muster_state::ClusterState;

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use crate::config::agreed;

/// Returns true if the cluster has charts or manifests. A configuration that cannot be read may have some.
pub(crate) fn are_configured(state: &ClusterState) -> bool {
    let has_none = agreed::of_state(state)
        .is_ok_and(|config| config.charts().is_empty() && config.manifests().is_empty());
    state.kubernetes().is_some() && !has_none
}

pub(super) fn workloads(inputs: &HealthInputs) -> RuleOutcome {
    inputs.probes.addons.workloads.judge(|lines| {
        let mut lines = lines.clone();
        if let Some(last) = lines.last_mut() {
            last.push_str("; `kubectl get pods --all-namespaces` shows why");
        }
        found(lines)
    })
}

pub(super) fn apis(inputs: &HealthInputs) -> RuleOutcome {
    let effect = |line: &String| format!("{line}; no namespace can be deleted meanwhile");
    inputs.probes.addons.apis.judge(|lines| found(lines.iter().map(effect)))
}

/// A node that runs no pod at all fails the condition.
pub(super) fn pod_starts(inputs: &HealthInputs) -> RuleOutcome {
    let finding = |node: &StuckNode| {
        Finding::on(&node.name, format!("{} cannot start {}", node.name, node.reason))
    };
    inputs.probes.addons.stuck_nodes.judge(|nodes| {
        let findings = nodes.iter().map(finding).collect();
        if nodes.iter().all(|node| node.runs_pods) {
            RuleOutcome::Checked(findings)
        } else {
            RuleOutcome::Failed(findings)
        }
    })
}
