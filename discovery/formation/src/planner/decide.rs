//! Decisions from the known peers: wait, join or propose.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use muster_types::{NodeId, Role};

use super::{
    ALONE_DELAY, BOUND_PEER_GRACE, FormationAction, FormationPlanner, JoinOnlyReason,
    KnownCandidate, LocalCandidate, RANK_DELAY, STABLE_TIME,
};
use crate::birth::{BirthRecord, Founder};
use crate::candidate::{CandidateCommitment, FormationCandidate};

impl FormationPlanner {
    /// Decides on the next step while nothing is promised.
    pub fn decide(&mut self, record: &BirthRecord, now: Instant) -> FormationAction {
        let decision = self.decide_inner(record, now);
        self.next_decision_at = match &decision {
            FormationAction::Wait { until, .. } => *until,
            FormationAction::Propose(_) | FormationAction::Join(_) | FormationAction::Search => {
                None
            }
        };
        decision
    }

    /// Time at which [`FormationPlanner::decide`] may return another decision without further events.
    pub fn next_decision(&self, now: Instant) -> Option<Instant> {
        self.next_decision_at.filter(|at| *at > now)
    }

    fn decide_inner(&mut self, record: &BirthRecord, now: Instant) -> FormationAction {
        let unset_clock = || self.unset_clock().filter(|_| !self.follows_cluster_time);
        if let Some(obstacle) = self.duplicate_identity(now).or_else(unset_clock) {
            return wait(obstacle, None);
        }
        let members = self.members(record, now);
        if !members.is_empty() {
            return FormationAction::Join(members);
        }
        if let Some(cluster) = record.cluster_id() {
            let reason =
                format!("a member of cluster {} to admit this node again", cluster.short());
            return wait(reason, None);
        }
        if self.own.candidate.role == Role::Worker {
            let is_created = self.own.join_only == Some(JoinOnlyReason::CreatedToken);
            let again =
                self.living_cluster(now).or_else(|| self.join_only().filter(|_| is_created));
            let cluster = || format!("a cluster to join{}", self.unreachable_addresses());
            return wait(again.unwrap_or_else(cluster), None);
        }
        if self.is_search_due(now) {
            return FormationAction::Search;
        }
        let obstacle =
            self.fault(now).or_else(|| self.join_only()).or_else(|| self.claimed_cluster(now));
        if let Some(reason) = obstacle.or_else(|| self.conflict(now)) {
            return wait(reason, None);
        }
        self.select_founders(now)
    }

    /// Returns the reason why this node takes part in no birth now, whichever node proposes it.
    pub fn birth_obstacle(&self, now: Instant) -> Option<String> {
        self.fault(now)
            .or_else(|| self.join_only())
            .or_else(|| self.claimed_cluster(now))
            .or_else(|| self.missing_permit(now))
            .or_else(|| self.other_founders())
    }

    /// Returns a reason against a birth that no permit overrules.
    pub(super) fn fault(&self, now: Instant) -> Option<String> {
        self.duplicate_identity(now)
            .or_else(|| self.living_cluster(now))
            .or_else(|| self.unset_clock())
            .or_else(|| self.clock_difference(now))
    }

    /// Describes candidates that cannot be in one cluster.
    pub(super) fn conflict(&self, now: Instant) -> Option<String> {
        self.config_difference(now)
            .or_else(|| self.name_conflict(now))
            .or_else(|| self.address_conflict(now))
    }

    /// Describes the founders if the config or the permit leaves this node out.
    fn other_founders(&self) -> Option<String> {
        let LocalCandidate { candidate: own, founders, .. } = &self.own;
        if !self.own.may_found(&own.name) {
            return Some(format!("the founders {} to found the cluster", list(founders)));
        }
        (!self.may_found(own))
            .then(|| "the machines that `musterctl` has permitted to found the cluster".to_owned())
    }

    fn join_only(&self) -> Option<String> {
        let reason = match self.own.join_only? {
            JoinOnlyReason::Reset if self.is_rebuild() => return None,
            JoinOnlyReason::Reset => {
                "this node was reset or wiped; to found a new one, run `musterctl bootstrap --again`"
            }
            JoinOnlyReason::CreatedToken => {
                "a token of `musterctl token create` founds none; a member must be on this link with mDNS, or in machine.discovery.static or .dns"
            }
        };
        Some(format!("a cluster to join: {reason}{}", self.unreachable_addresses()))
    }

    /// Members of a cluster that this node may join. Control-plane nodes come first, since workers
    /// verify no tokens; then the most recently seen.
    fn members(&self, record: &BirthRecord, now: Instant) -> Vec<NodeId> {
        let own = record.cluster_id();
        let joinable = |peer: &KnownCandidate| match peer.candidate.state {
            CandidateCommitment::Member(cluster) => own.is_none_or(|own| own == cluster),
            CandidateCommitment::Fresh | CandidateCommitment::Bound => false,
        };
        let mut members: Vec<_> = self.present(now).filter(|(_, peer)| joinable(peer)).collect();
        members.sort_by_key(|(_, peer)| (peer.candidate.role, Reverse(peer.last_seen)));
        members.into_iter().map(|(id, _)| *id).collect()
    }

    /// Differing settings that prevent a birth, with both values.
    fn config_difference(&self, now: Instant) -> Option<String> {
        let own = &self.own.candidate;
        let differing = |(_, peer): (&NodeId, &KnownCandidate)| {
            let other = &peer.candidate;
            let paths: BTreeSet<_> =
                own.birth_fields.keys().chain(other.birth_fields.keys()).collect();
            // Fields required of founders only (an initial snapshot) are not required of a worker.
            let is_asked = |path: &str| {
                other.role == Role::ControlPlane || other.birth_fields.contains_key(path)
            };
            let differ = |path: &&String| {
                let (here, there) = (own.birth_fields.get(*path), other.birth_fields.get(*path));
                here != there && is_asked(path)
            };
            let value = |fields: &BTreeMap<String, String>, path: &str| {
                fields.get(path).map_or_else(|| "unset".to_owned(), |value| format!("{value:?}"))
            };
            let described: Vec<_> = paths
                .into_iter()
                .filter(differ)
                .map(|path| {
                    let here = value(&own.birth_fields, path);
                    let there = value(&other.birth_fields, path);
                    format!("{path} is {here} on {} and {there} on {}", own.name, other.name)
                })
                .collect();
            // The versions come first, because a long reason is truncated.
            (!described.is_empty()).then(|| version_difference(own, other) + &described.join("; "))
        };
        let described: Vec<_> = self.present(now).filter_map(differing).take(4).collect();
        (!described.is_empty()).then(|| {
            format!(
                "the same config on every node, required before a birth: {}",
                described.join("; ")
            )
        })
    }

    fn name_conflict(&self, now: Instant) -> Option<String> {
        let mut names = BTreeMap::from([(&self.own.candidate.name, self.own.candidate.id())]);
        self.present(now).find_map(|(id, peer)| {
            let name = &peer.candidate.name;
            let other = names.insert(name, *id)?;
            let (a, b) = (other.short(), id.short());
            Some(format!("distinct node names: {a} and {b} are both called {name}"))
        })
    }

    /// Two machines that announce the same address first, such as that of a bridge: the others would
    /// reach one of them, and each of the two itself.
    fn address_conflict(&self, now: Instant) -> Option<String> {
        let peers = self.present(now).map(|(_, peer)| &peer.candidate);
        let mut owners = BTreeMap::new();
        std::iter::once(&self.own.candidate).chain(peers).find_map(|candidate| {
            let address = candidate.addresses.first()?;
            let other = owners.insert(address, &candidate.name)?;
            Some(format!(
                "an address each: {other} and {} both announce {address}; set machine.network.subnets \
                 on all nodes to the subnet that connects them",
                candidate.name
            ))
        })
    }

    /// Selects the founders to propose, or returns what is missing.
    fn select_founders(&mut self, now: Instant) -> FormationAction {
        let LocalCandidate { candidate: own, expect, founders, .. } = &self.own;
        if let Some(reason) = self.other_founders() {
            return wait(reason, None);
        }
        let fits = |peer: &&FormationCandidate| {
            peer.state == CandidateCommitment::Fresh && self.may_found(peer)
        };
        let mut candidates: Vec<_> =
            std::iter::once(own).chain(self.reached(now).filter(fits)).collect();
        let missing_permit = self.missing_permit(now);
        if candidates.len() < *expect {
            let here: Vec<_> = candidates.iter().map(|candidate| &candidate.name).collect();
            let absent: Vec<_> = founders.iter().filter(|name| !here.contains(name)).collect();
            let missing =
                if absent.is_empty() { String::new() } else { format!(": {}", list(absent)) };
            let reason = format!(
                "{} more of {expect} founders{missing}; reached so far: {}{}",
                expect - candidates.len(),
                list(here),
                self.unreachable_addresses()
            );
            let first = missing_permit.map(|permit| format!("{permit}; a new one also needs "));
            return wait(first.unwrap_or_default() + &reason, None);
        }
        if let Some(reason) = missing_permit {
            return wait(reason, None);
        }
        candidates.sort_by_key(|candidate| candidate.id());
        candidates.truncate(*expect);
        let founders: Vec<_> = candidates.into_iter().map(FormationCandidate::founder).collect();
        self.propose_when_stable(founders, now)
    }

    /// Decides if these founders are to be proposed now or later.
    fn propose_when_stable(&mut self, founders: Vec<Founder>, now: Instant) -> FormationAction {
        let selection: Vec<_> = founders.iter().map(|f| (f.id(), f.epoch)).collect();
        if self.selection.0 != selection {
            self.selection = (selection, now);
        }
        let me = self.own.candidate.id();
        let names = list(founders.iter().map(|founder| &founder.name));
        let Some(rank) = founders.iter().position(|founder| founder.id() == me) else {
            return wait(format!("the cluster that {names} are founding"), None);
        };
        let is_named = !self.own.founders.is_empty() || self.has_permit();
        let alone_delay =
            if self.own.expect == 1 && !is_named { ALONE_DELAY } else { Duration::ZERO };
        let rank = u32::try_from(rank).unwrap_or(u32::MAX);
        let mut until = (self.started + alone_delay)
            .max(self.selection.1 + STABLE_TIME)
            .max(self.search_ended(now).unwrap_or(now))
            .max(self.not_before);
        let as_founders = if founders.len() == 1 { "the founder" } else { "founders" };
        let mut reason = format!("{} to propose {names} as {as_founders}", founders[0].name);
        if let Some((pending, at)) = self.pending_search(now) {
            (reason, until) = (pending, until.max(at));
        }
        let bound = self.present(now).filter_map(|(_, peer)| Some((peer, peer.bound_since?)));
        if !is_named
            && let Some((peer, since)) = bound.max_by_key(|(_, since)| *since)
            && until < since + BOUND_PEER_GRACE
        {
            until = since + BOUND_PEER_GRACE;
            reason = format!("the birth that {} takes part in", peer.candidate.name);
        }
        until += RANK_DELAY * rank;
        if now < until { wait(reason, Some(until)) } else { FormationAction::Propose(founders) }
    }
}

/// Names the versions of two candidates whose birth fields differ. Empty if they run the same one.
fn version_difference(own: &FormationCandidate, other: &FormationCandidate) -> String {
    if own.version == other.version {
        return String::new();
    }
    format!(
        "{} runs musterd {} and {} runs {} (if their files are equal, install one version on both); ",
        own.name, own.version, other.name, other.version
    )
}

fn wait(reason: String, until: Option<Instant>) -> FormationAction {
    FormationAction::Wait { reason, until }
}

fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
