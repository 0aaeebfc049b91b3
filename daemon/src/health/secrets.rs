//! The rules about machines that know more than they should. Pure.

use muster_state::{TokenStatus, rotation};
use muster_types::Role;
use muster_types::text::sanitize;

use super::finding::{Finding, RuleOutcome, found};
use super::inputs::HealthInputs;
use super::warnings::MAX_FINDINGS;

/// Finds the removed control-plane nodes whose keys still work.
pub(super) fn removed_key_holders(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    found(state.key_holders().filter_map(|(node, keys)| {
        if let Some(demoted) = state.member(&node) {
            return Some(format!("the demoted {} has not erased its keys yet; start it", demoted.name));
        }
        Some(format!(
            "the removed {} knows the keys of {} (if its disk is destroyed: `musterctl node destroyed {}`)",
            state.tombstone(&node)?.name,
            rotation::names(&keys).replace(' ', ", "),
            node.short()
        ))
    }))
}

/// Finds the workers with a file that they could not scrub, and those whose own token admits control-plane nodes.
pub(super) fn workers_with_secrets(inputs: &HealthInputs) -> RuleOutcome {
    let state = inputs.state;
    let files = inputs.answering().flat_map(|node| {
        let files = node.secret_files.iter().take(MAX_FINDINGS);
        files.map(|file| {
            Finding::on(&node.name, format!("{} has secrets in {}", node.name, sanitize(file)))
        })
    });
    let tokens = state.members().filter(|member| !member.is_control_plane()).filter_map(|worker| {
        let (name, id, token) = (&worker.name, &worker.token, state.token(&worker.token)?);
        let is_dangerous = !token.founding
            && token.grant.roles.contains(&Role::ControlPlane)
            && token.status(inputs.now) == TokenStatus::Valid;
        let text = || {
            format!(
                "the token of {name} admits control-plane nodes (`musterctl token revoke {id}`)"
            )
        };
        is_dangerous.then(|| Finding::on(name.as_str(), text()).with_next("token list"))
    });
    found(files.chain(tokens))
}
