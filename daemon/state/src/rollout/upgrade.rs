//! Upgrades to a release of the catalogue: which nodes may have it, and which have it on their disk.

use std::collections::BTreeSet;

use muster_release::{Digest, Version};
use muster_types::NodeId;

use super::{Disruption, NodeProgress, Rollout};
use crate::{ClusterState, Member, Refusal, RefusalKind};

impl ClusterState {
    /// Refuses an upgrade that a node must not make: from a version that the release does not follow, or to
    /// one that cannot read the cluster's data.
    pub(super) fn check_upgrade(&self, digest: &Digest, nodes: &[NodeId]) -> Result<(), Refusal> {
        let release = self.releases().iter().find(|release| release.digest == *digest);
        let release = release.ok_or_else(|| {
            let message = "the cluster keeps no such release; see `musterctl release list`";
            Refusal::new(RefusalKind::Invalid, message)
        })?;
        if release.feature_level < self.feature_level() {
            return Err(Refusal::new(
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
        let is_blocked = |version: &str| {
            version.parse::<Version>().is_ok_and(|version| !release.may_follow(&version))
        };
        let blocked = members.filter(|member| is_blocked(&member.version));
        let blocked: Vec<_> =
            blocked.map(|member| format!("{} ({})", member.name, member.version)).collect();
        if blocked.is_empty() {
            return Ok(());
        }
        Err(Refusal::new(
            RefusalKind::Invalid,
            format!(
                "release {} cannot follow the version of {}: it needs at least {}, and none that it blocks; \
                 upgrade to a release in between (`musterctl release list -o yaml`)",
                release.version,
                blocked.join(", "),
                release.upgrade_from
            ),
        ))
    }

    /// Refuses a release that is older than the `musterd` of a node. A proposer asks; `apply` allows it.
    pub fn check_not_older(&self, digest: &Digest, nodes: &[NodeId]) -> Result<(), Refusal> {
        let release = self.releases().iter().find(|release| release.digest == *digest);
        let Some(release) = release else { return Ok(()) };
        let is_newer = |member: &&Member| {
            let own = member.version.parse::<Version>();
            own.is_ok_and(|own| own.cmp_precedence(&release.version).is_gt())
        };
        let newer = nodes.iter().filter_map(|node| self.member(node)).find(is_newer);
        let Some(Member { name, version, .. }) = newer else { return Ok(()) };
        let message = format!(
            "release {} is older than {version}, which {name} runs; use `musterctl rollback`, or add \
             --allow-downgrade",
            release.version
        );
        Err(Refusal::new(RefusalKind::Outdated, message))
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
                missing.join(", ")
            )
        })
    }
}
