//! Convergence: the leader upgrades a member that lacks the [cluster's release](super::cluster_release), in a rollout of
//! that node alone. No person attends it, so it is aborted where another rollout would pause.

use std::sync::Arc;
use std::time::Duration;

use muster_release::{Digest, Version};
use muster_types::{NodeId, UnixMillis};

use super::cluster_release::{EndedSwitch, NodeRecord, ReleaseRecords};
use super::gate::{OPERATOR_PRIORITY, abort_times};
use super::{
    Disruption, DrainPolicy, NOT_DISRUPTED, NodeProgress, PauseReason, Rollout, RolloutNode,
    RolloutOptions, RolloutPhase, window,
};
use crate::command::{RolloutStep, StartRollout};
use crate::feature_level::CONVERGENCE;
use crate::{ApplyContext, AuditActor, ClusterState, Member, Release};

/// Time after the last step of any rollout, in which operators and updaters get the slot first.
const PAUSE: Duration = Duration::from_secs(5);

/// Time for the node to get the slot. The gate was open at the start, and all other rollouts wait meanwhile.
const GRANT_TIMEOUT: Duration = Duration::from_mins(2);

/// Time until the next attempt for a node that was not disrupted.
const RETRY_DELAY: Duration = Duration::from_mins(10);

/// The cluster's release, and the members that lack it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Convergence {
    pub version: String,
    /// One for each architecture.
    pub releases: Vec<Release>,
    /// Those of the upgrade that has brought it, without the risks that its operator has accepted.
    options: RolloutOptions,
    /// Not the nodes that an operator has given another release since.
    pub behind: Vec<BehindNode>,
}

/// A member that lacks the cluster's release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BehindNode {
    pub node: NodeId,
    /// The reason in the state for which it is not upgraded now. The node and the gate may have others.
    pub obstacle: Option<String>,
}

impl Convergence {
    /// Returns true if a node lacks the release, and nothing in the state holds it back.
    pub fn is_due(&self, node: NodeId) -> bool {
        self.behind.iter().any(|behind| behind.node == node && behind.obstacle.is_none())
    }

    /// Returns the command that upgrades a node to one of the releases.
    pub fn start(&self, nonce: u64, node: NodeId, release: Digest) -> StartRollout {
        let (disruption, options) = (Disruption::Upgrade { release }, self.options.clone());
        StartRollout::new(nonce, disruption, options, vec![node], AuditActor::Cluster)
    }
}

impl ClusterState {
    /// Returns one for the cluster's Kubernetes-only release, and one for its release with Muster. Omits a release that
    /// the catalogue has lost, and both while an operator is changing one.
    pub fn convergences(&self, now: UnixMillis) -> Vec<Convergence> {
        let is_changing =
            self.open_rollouts().any(|open| open.disruption.is_switch() && !open.converges);
        if self.feature_level() < CONVERGENCE || is_changing {
            return Vec::new();
        }
        let switches = self.ended_switches();
        let records = ReleaseRecords::replay(self, &switches);
        let adopted = records.of_cluster();
        let is_later = adopted[0]
            .zip(adopted[1])
            .is_some_and(|(one, other)| one.rollout.id < other.rollout.id);
        let [layer, muster] = adopted.map(|adopted| self.convergence_to(adopted?, &records, now));
        let kubernetes =
            |one: &Option<Convergence>| one.as_ref()?.releases.first()?.kubernetes.clone();
        let is_replaced = is_later && kubernetes(&muster) >= kubernetes(&layer);
        layer.filter(|_| !is_replaced).into_iter().chain(muster).collect()
    }

    fn convergence_to(
        &self,
        adopted: &EndedSwitch<'_>,
        records: &ReleaseRecords<'_>,
        now: UnixMillis,
    ) -> Option<Convergence> {
        let mut releases = self.releases().to_vec();
        releases.retain(|release| release.has_version(&adopted.version));
        let version = &releases.first()?.version;
        let control_plane = || self.members().filter(|member| member.is_control_plane());
        // Administrators have installed its successor.
        if control_plane().all(|member| is_newer(member, version)) {
            return None;
        }
        let last = |member: &Member| {
            let mut kept = records.nodes.get(&member.id)?.kept.iter().copied();
            kept.rfind(|own| own.is_kubernetes_only() == adopted.is_kubernetes_only())
        };
        let has_it =
            |member: &Member| last(member).is_some_and(|own| own.version == adopted.version);
        let has_other = |member: &Member| {
            !has_it(member) && last(member).is_some_and(|own| own.rollout.id > adopted.rollout.id)
        };
        let options = RolloutOptions {
            canaries: None,
            allow_outage: false,
            drain_policy: DrainPolicy::Pause,
            ..adopted.rollout.options.clone()
        };
        let common = control_plane()
            .find(|member| has_other(member))
            .map(|member| {
                format!(
                    "an operator has given the control-plane node {} another release",
                    member.name
                )
            })
            .or_else(|| self.slot_obstacle(now))
            .or_else(|| window::closed(&options.windows, now));
        let is_on_its_way = |member: &Member| {
            self.rollout().is_some_and(|open| open.converges && open.nodes[0].node == member.id)
        };
        let behind = self.members().filter(|member| !has_it(member) && !has_other(member));
        let behind = behind.map(|member| {
            let obstacle = is_on_its_way(member)
                .then(|| "it is being upgraded".to_owned())
                .or_else(|| earlier_refusal(member, records.nodes.get(&member.id)?, adopted, now))
                .or_else(|| self.own_obstacle(member, &releases))
                .or_else(|| common.clone());
            BehindNode { node: member.id, obstacle }
        });
        let behind = behind.collect();
        Some(Convergence { version: adopted.version.clone(), releases, options, behind })
    }

    fn slot_obstacle(&self, now: UnixMillis) -> Option<String> {
        if let Some(open) = self.rollout() {
            return Some(format!("rollout {} is not over", open.id));
        }
        let last = self.rollouts.ended.back()?;
        if last.converges
            && last.phase == RolloutPhase::Aborted
            && abort_times(self).any(|at| now.abs_diff(at) < OPERATOR_PRIORITY)
        {
            return Some(format!(
                "an operator has aborted rollout {} within the last minutes",
                last.id
            ));
        }
        let is_recent = last.nodes.iter().any(|node| now.abs_diff(node.since) < PAUSE);
        is_recent.then(|| format!("rollout {} has just ended", last.id))
    }

    fn own_obstacle(&self, member: &Member, releases: &[Release]) -> Option<String> {
        let release = releases.first()?;
        if is_newer(member, &release.version) {
            return Some(format!("its musterd {} is newer", member.version));
        }
        if let Err(refusal) = self.check_upgrade(&release.digest, &[member.id]) {
            return Some(refusal.message);
        }
        let is_stored = releases.iter().any(|release| member.releases.contains(&release.digest));
        (!is_stored)
            .then(|| "it must fetch the release first (`musterctl release list`)".to_owned())
    }

    /// Returns true if the command starts a convergence.
    pub(super) fn is_convergence(&self, start: &StartRollout) -> bool {
        self.feature_level() >= CONVERGENCE
            && start.by == AuditActor::Cluster
            && matches!(start.disruption, Disruption::Upgrade { .. })
    }

    /// Takes the nodes of the last convergence to the same release into one that ends, and drops that one. Otherwise
    /// new nodes would displace the upgrades from which rollbacks and the cluster's release are derived.
    pub(super) fn absorb_convergence(&mut self, ending: &mut Rollout) {
        let ended = self.rollouts.ended.iter().enumerate().rev();
        let switches = ended.filter(|(_, rollout)| rollout.disruption.is_switch());
        let mut recent = switches.take_while(|(_, rollout)| ending.converges && rollout.converges);
        let at =
            recent.find(|(_, rollout)| rollout.disruption == ending.disruption).map(|(at, _)| at);
        let Some(earlier) = at.and_then(|at| self.rollouts.ended.remove(at)) else { return };
        let mut nodes = Arc::unwrap_or_clone(earlier).nodes;
        nodes.retain(|one| {
            self.member(&one.node).is_some() && ending.nodes.iter().all(|own| own.node != one.node)
        });
        nodes.append(&mut ending.nodes);
        ending.nodes = nodes;
    }
}

fn is_newer(member: &Member, release: &Version) -> bool {
    let own =
        member.version.parse::<Version>().filter(|_| !muster_release::is_kubernetes_only(release));
    own.is_some_and(|own| own.cmp_precedence(release).is_gt())
}

/// Describes the end of an earlier attempt, if it forbids another.
fn earlier_refusal(
    member: &Member,
    record: &NodeRecord<'_>,
    adopted: &EndedSwitch<'_>,
    now: UnixMillis,
) -> Option<String> {
    let (switch, RolloutNode { progress, since, .. }) =
        record.refused.filter(|(switch, _)| switch.version == adopted.version)?;
    let by_hand = format!(
        "upgrade it with `musterctl upgrade --release {} -n {}`",
        switch.version, member.name
    );
    match progress {
        NodeProgress::Failed { reason } if reason.starts_with(NOT_DISRUPTED) => {
            let left = RETRY_DELAY.checked_sub(now.abs_diff(*since))?;
            Some(format!("{reason}; the next attempt is in {} s", left.as_secs()))
        }
        NodeProgress::Failed { reason } => {
            Some(format!("its upgrade has failed: {reason}; {by_hand} and --retry-failed"))
        }
        _ => Some(format!("an operator has ended its upgrade; {by_hand}")),
    }
}

/// Ends a convergence whose node does not get the slot, or has reported a newer `musterd` since the start.
pub(super) fn halt(
    state: &ClusterState,
    rollout: &Rollout,
    now: UnixMillis,
) -> Option<RolloutStep> {
    let Disruption::Upgrade { release } = &rollout.disruption else { return None };
    let node = rollout
        .nodes
        .iter()
        .find(|node| rollout.converges && node.progress == NodeProgress::Waiting)?;
    let is_late = now.saturating_duration_since(node.since) > GRANT_TIMEOUT;
    let reason = state.check_not_older(release, &[node.node]).err().map(|refusal| refusal.message);
    let reason =
        reason.or_else(|| is_late.then(|| "it has not got the slot in time".to_owned()))?;
    Some(RolloutStep::Halt { reason })
}

impl Rollout {
    /// Aborts a convergence that a step has paused.
    pub(super) fn end_unattended(&mut self, at: ApplyContext) {
        let reason = match &self.phase {
            _ if !self.converges => return,
            RolloutPhase::Paused(PauseReason::ByLeader { reason }) => reason.as_str(),
            RolloutPhase::Paused(PauseReason::Failed { .. }) => "",
            _ => return,
        };
        for node in self.nodes.iter_mut().filter(|node| node.progress == NodeProgress::Waiting) {
            node.set(at, NodeProgress::Failed { reason: format!("{NOT_DISRUPTED}: {reason}") });
        }
        self.phase = RolloutPhase::Aborted;
    }
}
