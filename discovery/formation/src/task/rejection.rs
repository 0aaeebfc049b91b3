//! Tells a node that is rejected from one that only waits. It goes on trying either way. Pure.

use std::time::{Duration, Instant};

use muster_messages::hello::refusal::Reason;

use crate::network::PeerUnreachable;

/// Time for which a failed proof counts. The address is dialled again several times within it.
const PROOF_TTL: Duration = Duration::from_secs(30);

/// The last answers that only another token or name, or an operator, can change.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    token_refused: Option<Instant>,
    token_unknown: Option<Instant>,
    is_join_refused: bool,
}

impl Rejections {
    pub(super) fn on_dial_failed(&mut self, why: &PeerUnreachable, now: Instant) {
        match why {
            PeerUnreachable::TokenRefused(_) => self.token_refused = Some(now),
            PeerUnreachable::TokenUnknown(_) => self.token_unknown = Some(now),
            _ => {}
        }
    }

    /// Records a member's answer to a request for admission. It has accepted the proof.
    pub(super) fn on_join_reply(&mut self, refusal: Option<Reason>) {
        let is_join_refused = matches!(
            refusal,
            Some(Reason::Token | Reason::NameTaken | Reason::Removed | Reason::Invalid)
        );
        *self = Self { is_join_refused, ..Self::default() };
    }

    /// `has_control_plane_peer`: one shares the token. Then a machine with another token is only a stranger.
    pub(super) fn is_rejected(&self, has_control_plane_peer: bool, now: Instant) -> bool {
        let counts = |at: Option<Instant>| at.is_some_and(|at| now < at + PROOF_TTL);
        self.is_join_refused
            || counts(self.token_refused)
            || counts(self.token_unknown) && !has_control_plane_peer
    }
}
