//! The rules of the conditions that network policies and Pod Security are in force. Pure.

use std::collections::BTreeSet;

use muster_messages::operator as wire;
use muster_state::ClusterState;
use muster_types::kubernetes::KUBELET;
use muster_types::text::{sanitize, short_list};

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use super::warnings::MAX_FINDINGS;

/// Returns the names of the nodes whose API server still admits pods without the default of Pod Security.
pub(crate) fn without_pod_security<'a>(
    state: &ClusterState,
    nodes: impl Iterator<Item = &'a wire::NodeStatusReply>,
) -> Vec<String> {
    let is_server = |name: &str| state.find(name).is_ok_and(muster_state::Member::is_control_plane);
    let nodes = nodes.filter(|node| node.lacks_pod_security && is_server(&node.name));
    nodes.map(|node| node.name.clone()).collect()
}

pub(super) fn pod_security(inputs: &HealthInputs) -> RuleOutcome {
    found(without_pod_security(inputs.state, inputs.answering()).iter().map(|name| {
        let text = format!(
            "the API server of {name} admits any pod until its restart, which waits for another ready API server \
             and for the end of other disruptions"
        );
        Finding::on(name, text)
    }))
}

pub(super) fn unenforced(inputs: &HealthInputs) -> RuleOutcome {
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
            let text = format!("not on {}: an older configuration", short_list(&without));
            findings.push(Finding::from(text).with_next("config status"));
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
