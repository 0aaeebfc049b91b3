//! The rule of the condition that network policies are in force. Pure.

use std::collections::BTreeSet;

use muster_messages::operator as wire;
use muster_types::kubernetes::KUBELET;
use muster_types::text::{sanitize, short_list};

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use super::warnings::MAX_FINDINGS;

/// Omits the condition with another pod network, which may enforce them itself.
pub(super) fn unenforced(inputs: &HealthInputs) -> RuleOutcome {
    if !inputs.state.kubernetes().is_some_and(|kubernetes| kubernetes.network.has_bridge) {
        return RuleOutcome::Omitted;
    }
    found(findings(&inputs.answering().collect::<Vec<_>>()))
}

fn findings(nodes: &[&wire::NodeStatusReply]) -> Vec<Finding> {
    let reports =
        || nodes.iter().filter_map(|node| Some((&node.name, node.network_policy.as_ref()?)));
    let mut findings = Vec::new();
    if reports().any(|(_, report)| report.policies > 0) {
        let without = nodes.iter().filter(|node| {
            node.units.iter().any(|unit| unit.name == KUBELET)
                && !node.network_policy.as_ref().is_some_and(|report| report.enabled)
        });
        let without: Vec<_> = without.map(|node| node.name.clone()).collect();
        if reports().all(|(_, report)| !report.enabled) {
            let text = "policies exist, but nothing enforces them; set cluster.networkPolicy.enabled: true";
            findings.push(Finding::from(text.to_owned()).with_next("config edit"));
        } else if !without.is_empty() {
            let text =
                format!("not on {}: an older musterd or configuration", short_list(&without));
            findings.push(Finding::from(text).with_next("members"));
        }
    }
    // All nodes report a policy that cannot be read.
    let mut seen = BTreeSet::new();
    for (node, report) in reports() {
        let new = report.problems.iter().take(MAX_FINDINGS).filter(|text| seen.insert(*text));
        findings.extend(new.map(|text| Finding::on(node, sanitize(text))));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies_that_a_node_does_not_enforce_are_reported_once() {
        let texts = |reports: [Option<(u64, bool, &str)>; 2]| {
            let nodes = [("a", reports[0]), ("b", reports[1])].map(|(name, report)| {
                wire::NodeStatusReply {
                    name: name.to_owned(),
                    units: vec![wire::Unit { name: KUBELET.to_owned(), ..Default::default() }],
                    network_policy: report.map(|(policies, enabled, problem)| {
                        wire::NetworkPolicyStatus {
                            policies,
                            enabled,
                            problems: problem.lines().map(str::to_owned).collect(),
                        }
                    }),
                    ..Default::default()
                }
            });
            let all = findings(&nodes.each_ref()).into_iter();
            all.map(|finding| finding.text).collect::<Vec<_>>().join("|")
        };
        assert_eq!(texts([Some((0, false, "")), None]), "");
        assert_eq!(texts([Some((2, true, "")); 2]), "");
        assert!(texts([Some((2, false, "")), Some((0, false, ""))]).ends_with("enabled: true"));
        assert!(texts([Some((2, true, "")), None]).starts_with("not on b:"));
        assert_eq!(texts([Some((2, true, "bad")); 2]), "bad");
    }
}
