//! Members that have sent to this one directly. Updates go to the latest of them, because they still
//! have a session. These are mostly the members that this one probes, and those that probe it.

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

use super::probe::RINGS;
use crate::identity::{MAX_CLAIMED_RUN_NUMBER, MemberIdentity, RunNumber, gossip_to, is_gossip};
use crate::roster::MemberIndex;

/// Number of members that updates go to, in turn.
const MAX_RECENT: usize = 2 * RINGS;

#[derive(Debug, Default)]
pub(super) struct Contacts {
    last_heard: HashMap<MemberIndex, Instant>,
    /// Members whose run number was above [`MAX_CLAIMED_RUN_NUMBER`], because of false claims.
    above_claims: BTreeSet<MemberIndex>,
    /// The members that sent last, in any order.
    recent: Vec<MemberIdentity>,
    turn: usize,
}

impl Contacts {
    pub(super) fn on_datagram(&mut self, from: MemberIdentity, now: Instant) {
        self.last_heard.insert(from.index, now);
        if let Some(known) = self.recent.iter_mut().find(|contact| contact.index == from.index) {
            *known = from;
            return;
        }
        if self.recent.len() == MAX_RECENT {
            let heard = |at: &usize| self.last_heard(self.recent[*at].index);
            let oldest = (0..MAX_RECENT).min_by_key(heard).unwrap_or_default();
            self.recent.swap_remove(oldest);
        }
        self.recent.push(from);
    }

    /// Notes the run number that a member has by its own word. Returns true if it has restarted below
    /// one that no member can correct: then forget the earlier one.
    pub(super) fn on_run_number(&mut self, index: MemberIndex, run_number: RunNumber) -> bool {
        if run_number > MAX_CLAIMED_RUN_NUMBER {
            self.above_claims.insert(index);
            return false;
        }
        self.above_claims.remove(&index)
    }

    pub(super) fn last_heard(&self, index: MemberIndex) -> Option<Instant> {
        self.last_heard.get(&index).copied()
    }

    pub(super) fn forget(&mut self, index: MemberIndex) {
        self.last_heard.remove(&index);
        self.above_claims.remove(&index);
        self.on_down(index);
    }

    pub(super) fn on_down(&mut self, index: MemberIndex) {
        self.recent.retain(|contact| contact.index != index);
    }

    /// Redirects a packet that only carries updates to the next recent contact.
    pub(super) fn redirect(&mut self, to: MemberIndex, packet: Vec<u8>) -> (MemberIndex, Vec<u8>) {
        if !is_gossip(&packet) {
            return (to, packet);
        }
        match self.next_recent() {
            Some(contact) => (contact.index, gossip_to(packet, contact)),
            None => (to, packet),
        }
    }

    /// Returns the recent contacts in turn.
    pub(super) fn next_recent(&mut self) -> Option<MemberIdentity> {
        self.turn = (self.turn + 1).checked_rem(self.recent.len())?;
        Some(self.recent[self.turn])
    }
}
