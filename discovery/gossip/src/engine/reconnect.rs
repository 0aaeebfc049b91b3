//! Reconnects to members of the roster that are not seen, a few at a time in round-robin order. The
//! search is fast after a start, after a change and while it finds members; otherwise it slows
//! down. Members that see each other share it: else ten thousand would dial one that joins or
//! returns, in the same second.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_types::backoff::Backoff;
use rand::RngExt;
use rand::rngs::StdRng;

use super::GossipEngine;
use super::probe::first_targets;
use crate::identity::MemberIdentity;
use crate::outbox::Task;
use crate::roster::{GossipDirectory, MemberIndex};
use crate::settings::GossipSettings;

/// Number of members that search at the full rate. In a larger group each searches less often.
const SEARCHERS: usize = 32;

#[derive(Debug)]
pub(super) struct Reconnect {
    missing: BTreeSet<MemberIndex>,
    /// Members to ask first, the last one before the others: those that this one will probe. It needs
    /// a session with them anyway.
    first: Vec<MemberIndex>,
    /// Last index asked. Starts at random, so that not all members ask the same one first.
    cursor: MemberIndex,
    pause: Duration,
    /// Factor on a shared pause, 0 to 2, so that not all search at the same moment.
    phase: f64,
    /// True if a member was found since the last round.
    found_any: bool,
    /// Time of the next round.
    next_round: Option<Instant>,
}

impl Reconnect {
    pub(super) fn new(
        roster: &GossipDirectory,
        me: MemberIndex,
        settings: &GossipSettings,
        rng: &mut StdRng,
    ) -> Self {
        let missing: BTreeSet<_> =
            roster.iter().map(|(index, _)| index).filter(|index| *index != me).collect();
        let last = missing.last().copied().unwrap_or_default();
        let cursor = rng.random_range(0..=last);
        Self {
            missing,
            first: first_targets(roster, me),
            cursor,
            pause: settings.reconnect_min_interval,
            phase: rng.random_range(0.0..2.0),
            found_any: false,
            next_round: None,
        }
    }

    pub(super) fn found(&mut self, index: MemberIndex) {
        self.found_any |= self.missing.remove(&index);
    }

    pub(super) fn lost(&mut self, index: MemberIndex) {
        self.missing.insert(index);
    }

    pub(super) fn reset_backoff(&mut self, settings: &GossipSettings) {
        self.pause = settings.reconnect_min_interval;
    }

    fn next(&mut self) -> Option<MemberIndex> {
        while let Some(index) = self.first.pop() {
            if self.missing.contains(&index) {
                return Some(index);
            }
        }
        let after = self.missing.range(self.cursor.saturating_add(1)..).next();
        let next = after.or_else(|| self.missing.first()).copied()?;
        self.cursor = next;
        Some(next)
    }
}

impl GossipEngine {
    /// Asks the next missing members for an answer and for the members that they see. Replaces a
    /// round that is already scheduled: two scheduled rounds would both repeat indefinitely.
    pub(super) fn reconnect(&mut self, now: Instant) {
        self.timers.remove_reconnect();
        self.reconnect.next_round = None;
        for _ in 0..self.settings.reconnect_fanout.min(self.reconnect.missing.len()) {
            if !self.try_search(now) {
                break;
            }
            let Some(index) = self.reconnect.next() else { break };
            let target = self.known(index).unwrap_or(MemberIdentity { index, run_number: 0 });
            self.call_foca(now, |foca, out| foca.announce(target, out));
        }
        self.schedule_reconnect(now);
    }

    /// Asks a recent contact for the members that it sees, while missing ones cannot be dialled freely.
    pub(super) fn ask_contact(&mut self, now: Instant) {
        if self.is_congested()
            && !self.reconnect.missing.is_empty()
            && let Some(contact) = self.contacts.next_recent()
        {
            self.call_foca(now, |foca, out| foca.announce(contact, out));
        }
    }

    pub(super) fn schedule_reconnect(&mut self, now: Instant) {
        if self.reconnect.missing.is_empty() {
            self.reconnect.pause = self.settings.reconnect_min_interval;
            self.reconnect.found_any = false;
        } else if self.reconnect.next_round.is_none() {
            let mut pause = self.reconnect.pause;
            if std::mem::take(&mut self.reconnect.found_any) {
                self.reconnect.reset_backoff(&self.settings);
                pause = self.reconnect.pause;
            } else if self.seen() > SEARCHERS {
                let share = u32::try_from(self.seen() / SEARCHERS).unwrap_or(u32::MAX);
                pause = pause.max(pause.saturating_mul(share).mul_f64(self.reconnect.phase));
            }
            self.reconnect.next_round = Some(now + pause);
            self.timers.add(now + pause, Task::Reconnect);
            let backoff = Backoff::new(
                self.settings.reconnect_min_interval,
                self.settings.reconnect_max_interval,
            );
            self.reconnect.pause = backoff.after(self.reconnect.pause);
        }
    }

    /// Searches for members that are new in the roster. In a large group they come by themselves.
    pub(super) fn search_new_members(&mut self, now: Instant) {
        if self.seen() > SEARCHERS {
            self.schedule_reconnect(now);
        } else {
            self.reconnect(now);
        }
    }

    /// Continues the search soon if many are missing and one was found: a partition has healed.
    pub(super) fn hasten_reconnect(&mut self, now: Instant) {
        let soon = now + self.settings.reconnect_max_interval;
        let is_late = self.reconnect.next_round.is_some_and(|at| at > soon);
        if is_late && self.reconnect.missing.len() > SEARCHERS {
            self.timers.remove_reconnect();
            self.reconnect.next_round = None;
            self.schedule_reconnect(now);
        }
    }
}
