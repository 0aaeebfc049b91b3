//! Wrong clocks before a birth. The founders accept each other's certificates only if their clocks
//! agree, and the cluster's authorities are dated by them.

use std::time::{Duration, Instant};

use muster_pki::leaf::BACKDATE;
use muster_types::Role;

use super::{FormationPlanner, KnownCandidate};
use crate::candidate::CandidateCommitment;

impl FormationPlanner {
    /// Returns what is wrong if this machine's clock was never set. It founds no cluster then, and
    /// joins one only if it follows the cluster's time: no certificate would be valid for it.
    pub(crate) fn unset_clock(&self) -> Option<String> {
        let own = &self.own.candidate.name;
        self.clock.filter(|clock| !clock.is_plausible()).map(|_| {
            format!(
                "the right time: the clock of {own} shows a date before this version was built; set it \
                 with `date` or NTP \
                 (Muster OS: machine.time.servers, or an admin's `musterctl status`)"
            )
        })
    }

    /// Names the machine whose clock differs from the others' by more than certificates are backdated.
    pub(super) fn clock_difference(&self, now: Instant) -> Option<String> {
        if self.follows_cluster_time {
            return None;
        }
        let is_candidate = |peer: &KnownCandidate| {
            let is_member = matches!(peer.candidate.state, CandidateCommitment::Member(_));
            peer.candidate.role == Role::ControlPlane
                && !is_member
                && self.own.may_found(&peer.candidate.name)
        };
        let of_peer = |peer: &KnownCandidate| {
            let elapsed = now.saturating_duration_since(peer.last_seen);
            peer.candidate.clock.map(|clock| clock.saturating_add(elapsed))
        };
        let mut clocks = vec![(self.clock?, &self.own.candidate.name)];
        let peers = self.present(now).map(|(_, peer)| peer).filter(|peer| is_candidate(peer));
        clocks.extend(peers.filter_map(|peer| Some((of_peer(peer)?, &peer.candidate.name))));
        clocks.sort_unstable();
        let ((first, earliest), (last, latest)) = (clocks[0], clocks[clocks.len() - 1]);
        let difference = last.saturating_duration_since(first);
        if difference <= BACKDATE {
            return None;
        }
        let (median, _) = clocks[clocks.len() / 2];
        let is_behind =
            median.saturating_duration_since(first) > last.saturating_duration_since(median);
        let (wrong, side, other) =
            if is_behind { (earliest, "behind", latest) } else { (latest, "ahead of", earliest) };
        Some(format!(
            "the right time on {wrong}: its clock is {} {side} that of {other}, and certificates allow {}; \
             set it with `date` or NTP",
            in_words(difference),
            in_words(BACKDATE)
        ))
    }
}

/// To the nearest minute: the difference includes the time of a message.
fn in_words(duration: Duration) -> String {
    let minutes = (duration.as_secs() + 30) / 60;
    match (minutes / (24 * 60), minutes / 60, minutes % 60) {
        (0 | 1, hours, 0) => format!("{hours} h"),
        (0 | 1, hours, minutes) => format!("{hours} h {minutes} min"),
        (days, ..) => format!("{days} days"),
    }
}
