//! The token of this node. A new machine needs it, a member does not: its key is in the registry.

use muster_pki::token::{Token, TokenId, TokenVerifier};
use muster_types::error::chain;
use tracing::warn;

use crate::machine::membership_file::NodeMembership;
use crate::machine::state_dir::StateDir;
use crate::membership::referral::Referral;

/// Token that this node proves to others, and the id under which it announces itself.
#[derive(Debug, Clone)]
pub struct NodeToken {
    /// On a member without a usable token: one that is valid nowhere.
    pub token: Token,
    /// Id of the token of the configuration, also if the configuration does not have it any more.
    pub id: TokenId,
    /// Proves the token when this node joins.
    pub verifier: TokenVerifier,
    /// Problems that make the token of the configuration unusable.
    pub(super) problems: Option<String>,
}

impl NodeToken {
    /// Uses the token of the configuration, and notes its id for a later start without it.
    pub(super) fn usable(token: Token, membership: Option<&mut NodeMembership>) -> Self {
        let id = token.id().clone();
        if let Some(membership) = membership {
            membership.token_id = Some(id.clone());
        }
        Self { verifier: token.verifier(), token, id, problems: None }
    }

    /// Starts a member without its token. It has no problems if it has deleted the token itself.
    pub(super) fn unusable(membership: &NodeMembership, problems: Option<String>) -> Self {
        let token = Token::generate();
        let id = membership.token_id.clone().unwrap_or_else(|| token.id().clone());
        Self { verifier: token.verifier(), token, id, problems }
    }

    /// Starts a worker that has deleted its token, and whose cluster has given way.
    pub(super) fn referred(referral: Referral) -> Self {
        let Referral { token: id, verifier, .. } = referral;
        Self { token: Token::generate(), id, verifier, problems: None }
    }

    /// Stores the id with the membership, if it differs.
    pub(super) fn store_id(membership: &NodeMembership, state: &StateDir) {
        let path = state.membership();
        let is_stored = NodeMembership::load(&path).is_ok_and(|stored| {
            stored.is_some_and(|stored| stored.token_id == membership.token_id)
        });
        if !is_stored && let Err(error) = membership.save(&path) {
            // The next change of the membership stores it.
            warn!(error = chain(&error), "cannot store the token's id");
        }
    }
}
