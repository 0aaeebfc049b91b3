//! Upgrades to a release of the catalogue: which nodes may have it, which have it on their disk, and the stages of an
//! upgrade or a rollback of Kubernetes.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_release::{Digest, Version};
use muster_types::NodeId;
use muster_types::kubernetes::UpgradeStage;
use muster_types::text::short_list;

use super::{
    Disruption, NodeProgress, PauseReason, Rollout, RolloutNode, RolloutPhase, SettleTime,
};
use crate::{ApplyContext, ClusterState, CommandRefusal, Member, RefusalKind};

/// Longest settle time before the first node of an upgrade or a rollback. No new release has to prove itself yet.
const FIRST_SETTLE: Duration = Duration::from_secs(3);

impl ClusterState {
    /// Refuses an upgrade that a node must not make: from a version that the release does not follow, or to
    /// one that cannot read the cluster's data.
    pub(super) fn check_upgrade(
        &self,
        digest: &Digest,
        nodes: &[NodeId],
    ) -> Result<(), CommandRefusal> {
        let release = self.releases().iter().find(|release| release.digest == *digest);
        let release = release.ok_or_else(|| {
            let message = "the cluster keeps no such release; see `musterctl release list`";
            CommandRefusal::new(RefusalKind::Invalid, message)
        })?;
        if release.feature_level < self.feature_level() && !release.is_kubernetes_only() {
            return Err(CommandRefusal::new(
                RefusalKind::Outdated,
                format!(
                    "release {} supports feature level {}, and the cluster uses {}; choose a newer release",
                    release.version,
                    release.feature_level,
                    self.feature_level()
                ),
            ));
        }
        let members = nodes.iter().filter_map(|node| self.member(node));
        let is_blocked = |member: &&Member| {
            member.version.parse::<Version>().is_some_and(|version| !release.may_follow(&version))
        };
        let blocked = members.filter(is_blocked);
        let blocked: Vec<_> =
            blocked.map(|member| format!("{} ({})", member.name, member.version)).collect();
        if blocked.is_empty() {
            return Ok(());
        }
        Err(CommandRefusal::new(
            RefusalKind::Invalid,
            format!(
                "release {} cannot follow the version of {}: it needs at least {}, and none that it blocks; \
                 upgrade to a release in between (`musterctl release list -o yaml`)",
                release.version,
                short_list(&blocked),
                release.upgrade_from
            ),
        ))
    }

    /// Refuses a release that is older than the `musterd` of a node. A proposer asks; `apply` allows it.
    pub fn check_not_older(&self, digest: &Digest, nodes: &[NodeId]) -> Result<(), CommandRefusal> {
        let release = self.releases().iter().find(|release| release.digest == *digest);
        release.map_or(Ok(()), |release| self.check_release_not_older(release, nodes))
    }

    /// The same, also for a release that is not in the catalogue yet.
    pub fn check_release_not_older(
        &self,
        release: &crate::Release,
        nodes: &[NodeId],
    ) -> Result<(), CommandRefusal> {
        if release.is_kubernetes_only() {
            return Ok(());
        }
        let is_newer = |member: &&Member| {
            let own = member.version.parse::<Version>();
            own.is_some_and(|own| own.cmp_precedence(&release.version).is_gt())
        };
        let newer = nodes.iter().filter_map(|node| self.member(node)).find(is_newer);
        let Some(Member { name, version, .. }) = newer else { return Ok(()) };
        let message = format!(
            "release {} is older than {version}, which {name} runs; use `musterctl rollback`, or add \
             --allow-downgrade",
            release.version
        );
        Err(CommandRefusal::new(RefusalKind::Outdated, message))
    }

    /// Lets the control plane wait again, once it is through a stage that is not the last. So no worker gets the slot
    /// before the last one. `before`: the phase before the present command.
    pub(super) fn begin_next_stage(
        &self,
        at: ApplyContext,
        rollout: &mut Rollout,
        before: &RolloutPhase,
    ) {
        let Some(stage) = rollout.stage.filter(|_| rollout.has_stages_left()) else { return };
        if rollout.has_returning() {
            return;
        }
        let (first, last) = rollout.outer_stages();
        let nodes = rollout.nodes.iter_mut().filter(|node| self.is_control_plane(&node.node));
        let (done, left): (Vec<_>, Vec<_>) =
            nodes.partition(|node| node.progress == NodeProgress::Done);
        let is_paused = rollout.phase != RolloutPhase::Running;
        let is_open = left.iter().any(|node| match node.progress {
            NodeProgress::Waiting | NodeProgress::Disrupted { .. } => true,
            // An operator may still try it again in this stage.
            _ => is_paused,
        });
        if is_open {
            return;
        }
        let next =
            if stage == first && !done.is_empty() { UpgradeStage::Controllers } else { last };
        // A node that is left out breaks the skew policy only between the API servers and the other units.
        if let Some(old) =
            left.first().filter(|_| [stage, next].contains(&UpgradeStage::ApiServers))
            && !matches!(before, RolloutPhase::Paused(PauseReason::OldApiServer { .. }))
        {
            rollout.phase = RolloutPhase::Paused(PauseReason::OldApiServer { node: old.node });
            return;
        }
        // The canaries pause the rollout once.
        let count = u32::try_from(done.len()).unwrap_or(u32::MAX);
        rollout.options.canaries.take_if(|canaries| *canaries <= count);
        rollout.stage = Some(next);
        for node in done {
            node.set(at, NodeProgress::Waiting);
        }
    }

    /// Returns why no node may be upgraded yet: some do not have the release on their disk.
    pub(super) fn missing_release(&self, rollout: &Rollout) -> Option<String> {
        let Disruption::Upgrade { release } = &rollout.disruption else { return None };
        let waiting = rollout.nodes.iter().filter(|node| node.progress == NodeProgress::Waiting);
        let waiting: BTreeSet<_> = waiting.map(|node| node.node).collect();
        let missing = self.members_without(release).filter(|node| waiting.contains(node));
        let missing: Vec<_> = missing.map(|node| self.name_or_id(&node)).collect();
        (!missing.is_empty()).then(|| {
            format!(
                "{} must fetch the release first (`musterctl release list`)",
                short_list(&missing)
            )
        })
    }
}

impl Rollout {
    /// Returns the time for which the other control-plane nodes must be ready before the next grant.
    pub(super) fn settle_before_grant(&self) -> SettleTime {
        let settle = self.options.settle.as_duration();
        let is_first = self.disruption.is_switch() && !self.has_upgraded_a_node();
        SettleTime(if is_first { settle.min(FIRST_SETTLE) } else { settle })
    }

    /// Returns the first stage and the last one. A rollback passes those of an upgrade backwards.
    const fn outer_stages(&self) -> (UpgradeStage, UpgradeStage) {
        if matches!(self.disruption, Disruption::Rollback { .. }) {
            (UpgradeStage::Kubelets, UpgradeStage::ApiServers)
        } else {
            (UpgradeStage::ApiServers, UpgradeStage::Kubelets)
        }
    }

    /// Returns true if it has stages, and the first one is over.
    pub fn is_past_first_stage(&self) -> bool {
        self.stage.is_some_and(|stage| stage != self.outer_stages().0)
    }

    /// Returns true if a later stage has a node to change.
    pub(super) fn has_stages_left(&self) -> bool {
        let continues = |node: &RolloutNode| {
            matches!(node.progress, NodeProgress::Waiting | NodeProgress::Done)
        };
        self.stage.is_some_and(|stage| stage != self.outer_stages().1)
            && self.phase != RolloutPhase::Aborted
            && self.nodes.iter().any(continues)
    }

    /// Returns true if a node has kept the release of this upgrade, in this stage or an earlier one.
    pub fn has_upgraded_a_node(&self) -> bool {
        self.is_past_first_stage()
            || self.nodes.iter().any(|node| node.progress == NodeProgress::Done)
    }
}
