//! The fields of an operator's reply that are known only once the command is applied.

use muster_messages::operator as wire;
use prost::Message as _;

use crate::command::IdentifiedCommand;
use crate::{ClusterState, Command, CommandOutcome, rollout, view};

/// Returns the proposer's part of the reply with those fields. Protobuf merges concatenated messages.
pub(super) fn complete(
    state: &ClusterState,
    once: &IdentifiedCommand,
    outcome: &CommandOutcome,
) -> Option<Vec<u8>> {
    let known = once.reply.as_deref()?;
    let token = |id| state.token(id).map(|token| view::token(id, token, state.now()));
    let applied = match &once.command {
        Command::ApplyConfig(_) => wire::ApplyConfigReply {
            version: state.config_version().0,
            changed: *outcome == CommandOutcome::Done,
            ..Default::default()
        }
        .encode_to_vec(),
        Command::CreateToken(create) => {
            wire::CreateTokenReply { token: token(&create.token) }.encode_to_vec()
        }
        Command::RevokeToken(revoke) => {
            wire::RevokeTokenReply { token: token(&revoke.token) }.encode_to_vec()
        }
        Command::PutOperator(put) => {
            let operator = state.operator(&put.public_key);
            let operator = operator.map(|operator| view::operator(operator, state.now()));
            match put.replaces {
                None => wire::AddOperatorReply { operator }.encode_to_vec(),
                Some(_) => wire::ChangeOperatorReply { operator }.encode_to_vec(),
            }
        }
        Command::ControlRollout(control) => {
            // A rotation may have begun its next phase.
            let nonce = state.rollouts().find(|found| found.id == control.rollout)?.nonce;
            let current = state.rollouts().rfind(|found| found.nonce == nonce);
            let rollout = current.map(|found| rollout::view::rollout(state, found));
            wire::ControlRolloutReply { rollout }.encode_to_vec()
        }
        Command::AddImageArchive(_) | Command::RemoveImageArchive(_) => {
            view::image_archives(state).encode_to_vec()
        }
        _ => Vec::new(),
    };
    Some([known, &applied].concat())
}
