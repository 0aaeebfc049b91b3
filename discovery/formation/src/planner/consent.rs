//! The consent that a birth needs: the window in the machine's file, or an admin's permit.

use std::time::Instant;

use muster_messages::hello::{FoundingOffer, NodeRole, Peer};
use muster_pki::leaf::BACKDATE;
use muster_transport::hello::permit::BootstrapPermit;
use muster_types::Role;

use super::search::CLUSTER_TTL;
use super::{FormationPlanner, JoinOnlyReason, LocalCandidate};
use crate::birth::BirthRecord;
use crate::candidate::{CandidateCommitment, FormationCandidate};

impl FormationPlanner {
    /// Takes a verified permit, unless it has a newer one or knows of a living cluster. Returns true then.
    pub fn on_permit(&mut self, permit: BootstrapPermit, now: Instant) -> bool {
        let is_old = self.permit.as_ref().is_some_and(|own| own.serial >= permit.serial);
        if is_old || self.living_cluster(now).is_some() {
            return false;
        }
        self.permit = Some(permit);
        self.search_again();
        // A founder that gets the proposal before the permit refuses it.
        self.greet_again(now);
        true
    }

    /// Records that a peer says, without a proof, that it is a member of a cluster of this node's token.
    pub fn on_cluster_claimed(&mut self, why: String, now: Instant) {
        self.claim = Some((why, now));
    }

    /// Describes a recent claim. Anybody can make one, so the permit of a rebuild overrules it.
    pub(super) fn claimed_cluster(&self, now: Instant) -> Option<String> {
        let (why, at) = self.claim.as_ref().filter(|_| !self.is_rebuild())?;
        (now.saturating_duration_since(*at) < CLUSTER_TTL).then(|| {
            format!("a cluster to join: {why}; if that is gone, run `musterctl bootstrap --again`")
        })
    }

    pub(super) fn is_rebuild(&self) -> bool {
        self.permit.as_ref().is_some_and(|permit| permit.is_rebuild)
    }

    /// Returns true while this node holds a permit.
    pub fn has_permit(&self) -> bool {
        self.permit.is_some()
    }

    /// Returns true if the config and the permit, if there is one, allow this machine to be a founder.
    pub(super) fn may_found(&self, candidate: &FormationCandidate) -> bool {
        candidate.role == Role::ControlPlane
            && self.own.may_found(&candidate.name)
            && self.permit.as_ref().is_none_or(|permit| permit.founders.contains(&candidate.id()))
    }

    /// Returns the reason why this node needs a permit that it does not have.
    pub(super) fn missing_permit(&self, now: Instant) -> Option<String> {
        if self.permit.is_some() {
            return None;
        }
        let why = self.closed_window().or_else(|| self.too_many_candidates(now))?;
        Some(format!("a cluster to join, or for `musterctl bootstrap` to permit a new one: {why}"))
    }

    fn closed_window(&self) -> Option<String> {
        let Some(window) = &self.own.window else {
            return Some("its file has no cluster.bootstrapWindow".to_owned());
        };
        let clock = self.clock?;
        if clock >= window.end {
            return Some(format!("the bootstrap window ended at {}", window.end.to_rfc3339()));
        }
        // The window begins by the operator's clock, and a machine's may be behind as far as certificates allow.
        (clock.saturating_add(BACKDATE) < window.start).then(|| {
            let [start, clock] = [window.start, clock].map(muster_types::UnixMillis::to_rfc3339);
            format!(
                "the bootstrap window begins at {start}, and this machine's clock shows {clock}"
            )
        })
    }

    /// With twice as many candidates as founders, two disjoint sets of them could each found a cluster.
    fn too_many_candidates(&self, now: Instant) -> Option<String> {
        let LocalCandidate { expect, founders, .. } = &self.own;
        let is_candidate = |peer: &&FormationCandidate| {
            peer.role == Role::ControlPlane && !matches!(peer.state, CandidateCommitment::Member(_))
        };
        let peers = self.present(now).map(|(_, peer)| &peer.candidate);
        let (found, limit) = (1 + peers.filter(is_candidate).count(), 2 * expect);
        (found >= limit && founders.is_empty()).then(|| {
            format!(
                "{found} control-plane machines are in sight, and {limit} or more (2 x cluster.expect) \
                 could found two clusters"
            )
        })
    }

    /// Lists the machines that a permit could name. `None` if no permit would lead to a birth.
    pub fn offer(&self, record: &BirthRecord, now: Instant) -> Option<FoundingOffer> {
        let LocalCandidate { candidate: own, expect, join_only, .. } = &self.own;
        let is_possible = record.is_uncommitted()
            && own.role == Role::ControlPlane
            && *join_only != Some(JoinOnlyReason::CreatedToken)
            && self.fault(now).or_else(|| self.conflict(now)).is_none();
        if !is_possible {
            return None;
        }
        // A permitted machine that has signed is not lost, and needs no replacement.
        let is_free = |peer: &&FormationCandidate| {
            peer.state == CandidateCommitment::Fresh || self.has_permit() && self.may_found(peer)
        };
        let machines = std::iter::once(own).chain(self.reached(now).filter(is_free));
        let machines =
            machines.filter(|one| one.role == Role::ControlPlane && self.own.may_found(&one.name));
        let peer = |one: &FormationCandidate| Peer {
            public_key: one.public_key.as_bytes().to_vec(),
            name: one.name.to_string(),
            role: NodeRole::ControlPlane.into(),
            addresses: Vec::new(),
        };
        let was_member = join_only.is_some() || self.claimed_cluster(now).is_some();
        Some(FoundingOffer {
            expect: u32::try_from(*expect).ok()?,
            candidates: machines.map(peer).collect(),
            needs_permit: was_member || self.has_permit() || self.missing_permit(now).is_some(),
            was_member,
        })
    }
}
