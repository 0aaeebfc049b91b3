//! The rules about dead machines and fences. Pure.

use muster_messages::operator as wire;
use muster_types::text::{sanitize, short_list};

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;

pub(super) fn waiting_pods(inputs: &HealthInputs) -> RuleOutcome {
    inputs.probes.addons.waiting_pods.judge(|nodes| {
        found(nodes.iter().map(|(name, pods)| {
            let text = format!(
                "the machine of {name} does not answer, and these pods wait for it: {}",
                short_list(pods)
            );
            Finding::on(name.as_str(), text)
        }))
    })
}

pub(super) fn mass_failure(inputs: &HealthInputs) -> RuleOutcome {
    // A mere suspicion keeps pods in place, but is no news for a person.
    let silent = inputs.mass_failure.intersection(&inputs.silent);
    let names: Vec<_> = silent.map(|node| inputs.state.name_or_id(node)).collect();
    found((names.len() > 1).then(|| {
        format!(
            "{} have vanished at once, so Muster moves no pod and fences no machine",
            short_list(&names)
        )
    }))
}

pub(super) fn fences(inputs: &HealthInputs) -> RuleOutcome {
    found(inputs.state.fences().iter().map(|(node, fence)| {
        let name = inputs.state.name_or_id(node);
        if fence.has_returned {
            Finding::on(
                &name,
                format!("{name} has booted again, and waits for the end of its fence"),
            )
        } else if inputs.silent.contains(node) {
            Finding::on(&name, format!("{name} is fenced until its machine boots again"))
        } else {
            let text = format!("{name} is fenced and answers, so it takes no pods until a reboot");
            Finding::on(&name, text).with_next("reboot NODE")
        }
    }))
}

pub(super) fn has_fencing(node: &wire::NodeStatusReply) -> bool {
    node.is_fencing_armed || !node.fencing_problem.is_empty()
}

pub(super) fn unarmed(inputs: &HealthInputs) -> RuleOutcome {
    inputs.each_node(|node| {
        let wire::NodeStatusReply { name, fencing_problem: why, .. } = node;
        (!why.is_empty())
            .then(|| sanitize(&format!("{name} is not fenced automatically, because {why}")))
    })
}
