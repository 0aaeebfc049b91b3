//! Repair of a view that has missed a death. The news of one is passed on for about a second, and a member
//! probes only its neighbours. So members keep telling their neighbours which ones they hold down.
//!
//! Such a list may be wrong, as after a partition. The receiver therefore only probes a listed member itself.

use std::collections::BTreeSet;

use super::GossipEngine;
use crate::identity::MemberIdentity;
use crate::roster::{MemberIndex, ShortNodeId, short_id};
use crate::wire::{ControlMessage, MAX_DOWN_MEMBERS};

/// Number of probes for each list. It has no common divisor with the number of rings, so each neighbour has its turn.
const PROBES_PER_LIST: usize = 5;

#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    probes: usize,
    /// Number of members listed so far.
    listed: usize,
    /// A member that is seen here, and that a neighbour holds down.
    doubted: Option<MemberIndex>,
}

impl AntiEntropy {
    /// Counts a probe. Returns a doubted member as its target, for every second probe at most.
    pub(super) fn next_probe(&mut self) -> Option<MemberIndex> {
        self.probes = self.probes.wrapping_add(1);
        self.doubted.take_if(|_| self.probes.is_multiple_of(2))
    }
}

impl GossipEngine {
    /// Tells the target of a probe the next members that are down, if it is time for that.
    pub(super) fn send_down_members(&mut self, to: MemberIdentity) {
        let is_due = self.anti_entropy.probes.is_multiple_of(PROBES_PER_LIST);
        let misses_any = self.seen() + 1 < self.roster.len();
        if !is_due || !misses_any || !self.has_distant_members() || self.is_congested() {
            return;
        }
        let members = self.foca.iter_membership_state();
        let down = members.filter(|member| member.state() == foca::State::Down);
        let mut down: Vec<_> =
            down.filter_map(|member| self.roster.node(member.id().index)).collect();
        let Some(first) = self.anti_entropy.listed.checked_rem(down.len()) else { return };
        down.rotate_left(first);
        down.truncate(MAX_DOWN_MEMBERS);
        self.anti_entropy.listed = first + down.len();
        self.send_control_to(to, &ControlMessage::DownMembers(down.iter().map(short_id).collect()));
    }

    pub(super) fn on_down_members(&mut self, down: &[ShortNodeId]) {
        let down: BTreeSet<_> =
            down.iter().filter_map(|id| self.roster.index_of_short(id)).collect();
        let seen = self.foca.iter_members().map(|member| member.id().index);
        let doubted: Vec<_> = seen.filter(|index| down.contains(index)).collect();
        // In turn: one that answers must not hide the others.
        if let Some(turn) = self.anti_entropy.probes.checked_rem(doubted.len()) {
            self.anti_entropy.doubted = Some(doubted[turn]);
        }
    }
}
