//! The probes of the paths of pods, Services and DNS: a node's results, and the rules that read them.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_kubernetes::network::{BrokenPaths, NetworkPaths};
use muster_messages::operator as wire;
use muster_types::kubernetes::KUBELET;
use muster_types::text::sanitize;

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;

/// Sends this node's probes.
pub(super) async fn probe(paths: Option<Arc<NetworkPaths>>) -> Option<wire::TrafficProbes> {
    let BrokenPaths { pods, services, dns, unsent } = paths?.probe().await;
    Some(wire::TrafficProbes {
        pods: pods
            .into_iter()
            .map(|(node, problem)| wire::PodPathProblem { node, problem })
            .collect(),
        services: services.unwrap_or_default(),
        dns: dns.unwrap_or_default(),
        unsent: unsent.unwrap_or_default(),
    })
}

/// Another condition names a node that is not ready.
pub(super) fn pods(inputs: &HealthInputs) -> RuleOutcome {
    if !inputs.state.kubernetes().is_some_and(|kubernetes| kubernetes.network.has_bridge) {
        return inputs.probes.other_network.judge(|findings| found(findings.clone()));
    }
    let targets = inputs.answering().filter(|node| node.ready);
    let targets: BTreeSet<_> = targets.map(|node| node.name.as_str()).collect();
    each_prober(inputs, |from, probes| {
        (probes.pods.iter().filter(|path| targets.contains(path.node.as_str())))
            .map(|path| format!("from {from} to {}: {}", path.node, sanitize(&path.problem)))
            .collect()
    })
}

pub(super) fn services(inputs: &HealthInputs) -> RuleOutcome {
    each_prober(inputs, |from, probes| missed(from, &probes.services))
}

pub(super) fn dns(inputs: &HealthInputs) -> RuleOutcome {
    each_prober(inputs, |from, probes| missed(from, &probes.dns))
}

fn missed(from: &str, problem: &str) -> Vec<String> {
    Vec::from_iter((!problem.is_empty()).then(|| format!("{from} asked {}", sanitize(problem))))
}

/// Applies a rule to the probes of each ready node.
fn each_prober(
    inputs: &HealthInputs,
    rule: impl Fn(&str, &wire::TrafficProbes) -> Vec<String>,
) -> RuleOutcome {
    let mut nodes = inputs.probes.ports.iter().chain(&inputs.probes.workers);
    let probers = nodes.clone().filter(|node| node.ready);
    let probers = probers.filter_map(|node| Some((&node.name, node.traffic_probes.as_ref()?)));
    let findings = probers.flat_map(|(name, probes)| {
        rule(name, probes).into_iter().map(move |text| Finding::on(name, text))
    });
    found(findings).unless(nodes.find_map(unsent))
}

/// Returns the reason why the probes of a node say nothing about its pods.
fn unsent(node: &wire::NodeStatusReply) -> Option<String> {
    let name = &node.name;
    match &node.traffic_probes {
        _ if !node.ready => Some(format!("{name} is not ready, so its probes do not count")),
        Some(probes) if probes.unsent.is_empty() => None,
        Some(probes) => Some(format!("{name} has sent no probes: {}", sanitize(&probes.unsent))),
        // A node without kubelet has no pods.
        None => (node.units.iter().any(|unit| unit.name == KUBELET))
            .then(|| format!("{name} has sent no probes: it has no routes for pods yet")),
    }
}
