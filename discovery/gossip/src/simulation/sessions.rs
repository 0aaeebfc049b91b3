//! Sessions between the simulated members, bounded as the endpoint bounds those between workers.

use std::collections::HashMap;
use std::time::Instant;

use muster_transport::endpoint::MAX_DATAGRAM_SESSIONS;

/// The peers of each member, with the time of their latest datagram.
#[derive(Debug)]
pub(super) struct Sessions(Vec<HashMap<usize, Instant>>);

impl Sessions {
    pub(super) fn new(members: usize) -> Self {
        Self(vec![HashMap::new(); members])
    }

    pub(super) fn count(&self, member: usize) -> usize {
        self.0[member].len()
    }

    /// Notes a datagram. Returns true if it needs a new session.
    pub(super) fn use_one(&mut self, from: usize, to: usize, now: Instant) -> bool {
        let is_new = self.0[from].insert(to, now).is_none();
        self.0[to].insert(from, now);
        for member in [from, to] {
            while self.0[member].len() > MAX_DATAGRAM_SESSIONS {
                // Of equally old ones the lowest number, so that a seed always gives the same run.
                let idle = self.0[member].iter().min_by_key(|(peer, used)| (**used, **peer));
                let Some(idle) = idle.map(|(peer, _)| *peer) else { break };
                self.0[member].remove(&idle);
                self.0[idle].remove(&member);
            }
        }
        is_new
    }

    /// Ends all sessions of a member.
    pub(super) fn end(&mut self, member: usize) {
        for peer in std::mem::take(&mut self.0[member]).into_keys() {
            self.0[peer].remove(&member);
        }
    }
}
