//! The boot record: the content of the slots, the last good one, and the switch that is being tried.

#[cfg(test)]
mod compat;
#[cfg(test)]
mod fuzz;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use muster_types::time::whole_millis;
use muster_types::{DurationMillis, FeatureLevel, UnixMillis, VersionText};
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::lineage::Lineage;
use crate::{EARLIER_MUSTERD, MUSTERD};

/// Format of the record that this build writes, and the newest it reads.
pub(crate) const FORMAT: u32 = 1;

/// Longest time between two crashes that count as in a row.
pub(crate) const CRASH_INTERVAL: Duration = Duration::from_mins(15);

/// Place of a `musterd` that can run.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub enum BootSlot {
    /// The program that a package or an administrator has installed.
    #[default]
    Installed,
    A,
    B,
}

impl BootSlot {
    /// Slots that releases are installed into.
    pub(crate) const FOR_RELEASES: [Self; 2] = [Self::A, Self::B];

    /// Name of the slot, and of its directory.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Installed => "installed",
            Self::A => "a",
            Self::B => "b",
        }
    }
}

impl fmt::Display for BootSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Error of parsing the name of a [`BootSlot`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a slot is installed, a or b")]
pub struct SlotNameError;

impl FromStr for BootSlot {
    type Err = SlotNameError;

    fn from_str(text: &str) -> Result<Self, SlotNameError> {
        let mut all = [Self::Installed, Self::A, Self::B].into_iter();
        all.find(|slot| slot.as_str() == text).ok_or(SlotNameError)
    }
}

/// A release of Muster, as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstalledRelease {
    pub version: VersionText,
    /// Identifies the release. Of an installed program: the digest of `musterd`.
    pub digest: Digest,
    /// Highest feature level that it supports.
    pub feature_level: FeatureLevel,
}

/// Content of a slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SlotContent {
    pub(crate) release: InstalledRelease,
    /// Digest of each program.
    pub(crate) programs: BTreeMap<String, Digest>,
    /// The cluster has once confirmed it on this node.
    pub(crate) is_proven: bool,
    /// On Muster OS: the partitions that it boots, unless they are those of its own name. A Kubernetes-only release
    /// shares them with the release before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) image: Option<BootSlot>,
}

impl SlotContent {
    /// Returns the name and the digest of the `musterd` that runs. `None` on Muster OS, where it is part of the image.
    pub(crate) fn musterd(&self) -> Option<(&'static str, Digest)> {
        let mut names = [EARLIER_MUSTERD, MUSTERD].into_iter();
        names.find_map(|name| Some((name, *self.programs.get(name)?)))
    }
}

/// A switch that is not confirmed yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BootTrial {
    pub(crate) slot: BootSlot,
    pub(crate) attempts_left: u32,
    /// Running time that is left for the confirmation. Time while the machine is off does not count.
    #[serde(rename = "leftMs")]
    pub(crate) left: DurationMillis,
    pub(crate) last_failure: Option<String>,
}

/// Ends in a row of an accepted release, none of which was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Crashes {
    /// Not the last good slot once the node has fallen back.
    pub(crate) slot: BootSlot,
    /// 0 once the earlier image has crashed too.
    pub(crate) count: u32,
    /// Time of the last one.
    #[serde(rename = "atMs")]
    pub(crate) at: UnixMillis,
}

/// A release that this node has given up, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedRelease {
    pub release: InstalledRelease,
    pub reason: String,
    #[serde(rename = "atMs")]
    pub at: UnixMillis,
    /// The release is not tried again until an operator allows it, or another release was tried.
    pub is_denied: bool,
}

/// Limits of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrialLimits {
    /// Number of starts. Every start counts, also one after a power cut.
    pub attempts: u32,
    /// Running time until the cluster must have confirmed the node.
    pub deadline: Duration,
}

impl Default for TrialLimits {
    fn default() -> Self {
        Self { attempts: 3, deadline: Duration::from_mins(5) }
    }
}

/// Reason for refusing a switch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SwitchRefusal {
    #[error("release {} is not installed on this node", .0.short())]
    NotInstalled(Digest),
    #[error("release {0} runs already")]
    Current(VersionText),
    #[error("release {0}, which runs, is not confirmed yet")]
    OnTrial(VersionText),
    #[error(
        "release {version} has failed on this node: {reason}; it is tried again only if that is allowed"
    )]
    Denied { version: VersionText, reason: String },
    #[error(
        "release {version} supports feature level {supported}, and this node's data needs {needed}; \
         switch to a newer release"
    )]
    TooOld { version: VersionText, supported: FeatureLevel, needed: FeatureLevel },
}

/// The durable state of the slots of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BootRecord {
    pub(crate) format: u32,
    /// The last good slot. It runs unless another is on trial, and is never written.
    pub(crate) good: BootSlot,
    /// Of the installed program: as it was when a release was switched to.
    pub(crate) content: BTreeMap<BootSlot, SlotContent>,
    pub(crate) trial: Option<BootTrial>,
    pub(crate) fallback: Option<FailedRelease>,
    /// The release that was good before the last good one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) previous: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) crashes: Option<Crashes>,
    /// Stored in a file of its own, because an older `muster-init` drops unknown fields at each switch.
    #[serde(skip)]
    pub(crate) lineage: Lineage,
}

impl Default for BootRecord {
    fn default() -> Self {
        let (good, content) = (BootSlot::default(), BTreeMap::new());
        Self {
            format: FORMAT,
            good,
            content,
            trial: None,
            fallback: None,
            previous: None,
            crashes: None,
            lineage: Lineage::default(),
        }
    }
}

impl BootRecord {
    /// Returns the last good slot.
    pub const fn good(&self) -> BootSlot {
        self.good
    }

    /// Returns true if the slot is not confirmed yet.
    pub fn is_on_trial(&self, slot: BootSlot) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.slot == slot)
    }

    /// Returns the partitions of Muster OS that the release in a slot runs on.
    pub fn image_of(&self, slot: BootSlot) -> BootSlot {
        self.content.get(&slot).and_then(|content| content.image).unwrap_or(slot)
    }

    /// Returns true if the release on trial boots these partitions, and the last good one does not.
    pub fn is_image_on_trial(&self, image: BootSlot) -> bool {
        let tried = self.trial.as_ref().map(|trial| self.image_of(trial.slot));
        tried == Some(image) && self.image_of(self.good) != image
    }

    /// Returns the slot of the release that the next start runs; `None` for the installed program.
    pub fn next(&self) -> Option<BootSlot> {
        let next = self.trial.as_ref().map_or(self.good, |trial| trial.slot);
        (next != BootSlot::Installed).then_some(next)
    }

    /// Returns the slot to fall back to from [`Self::next`]: it was good once, has not failed, and can read the data.
    pub fn spare(&self, data_level: FeatureLevel) -> Option<BootSlot> {
        let failed = self.fallback.as_ref().map(|fallback| fallback.release.digest);
        BootSlot::FOR_RELEASES.into_iter().find(|slot| {
            let content = self.content.get(slot).filter(|_| Some(*slot) != self.next());
            content.is_some_and(|one| one.is_proven && Some(one.release.digest) != failed)
                && self.supports(*slot, data_level)
        })
    }

    /// Returns the digest of the earlier `musterd` that runs in this slot, in place of its own.
    pub fn earlier_musterd(&self, slot: BootSlot) -> Option<Digest> {
        self.content.get(&slot)?.programs.get(EARLIER_MUSTERD).copied()
    }

    /// Returns the slot that has lent its `musterd` to this one.
    pub fn lender_of(&self, slot: BootSlot) -> Option<BootSlot> {
        let lent = self.earlier_musterd(slot)?;
        let mut others = self.content.iter().filter(|(other, _)| **other != slot);
        let lender = others.find(|(_, one)| one.musterd().is_some_and(|(_, own)| own == lent));
        lender.map(|(other, _)| *other)
    }

    /// Lets a slot run its own `musterd` again.
    pub(crate) fn reinstate(&mut self, slot: BootSlot) {
        if let Some(content) = self.content.get_mut(&slot) {
            content.programs.remove(EARLIER_MUSTERD);
        }
    }

    /// Makes a booted image the last good release, under this name.
    pub(crate) fn adopt(&mut self, slot: BootSlot, release: InstalledRelease) {
        let before = self.content.remove(&slot);
        let (programs, image) = before.map_or_default(|one| (one.programs, one.image));
        self.content.insert(slot, SlotContent { release, programs, is_proven: true, image });
        (self.good, self.trial) = (slot, None);
    }

    /// Returns true if a changed installed program would be noticed.
    pub fn knows_installed(&self) -> bool {
        self.content.contains_key(&BootSlot::Installed)
    }

    /// Returns the slot for the next release: neither the last good one nor the one on trial. An empty one
    /// is preferred, and `in_use` is the last choice.
    pub(crate) fn idle(&self, in_use: Option<BootSlot>) -> Option<BootSlot> {
        let idle = BootSlot::FOR_RELEASES.into_iter().filter(|slot| self.is_idle(*slot));
        idle.min_by_key(|slot| (Some(*slot) == in_use, self.content.contains_key(slot)))
    }

    /// Returns true if a release may be written into the slot.
    pub(crate) fn is_idle(&self, slot: BootSlot) -> bool {
        BootSlot::FOR_RELEASES.contains(&slot) && slot != self.good && !self.is_on_trial(slot)
    }

    /// Returns the slot with this release. A copy of the last good one, made to repair it, is preferred.
    pub(crate) fn find(&self, digest: &Digest) -> Option<BootSlot> {
        let has = |slot: &BootSlot| self.content[slot].release.digest == *digest;
        self.content.keys().copied().filter(has).max_by_key(|slot| *slot != self.good)
    }

    /// Returns true if the program in the slot can read data of this level. Unknown programs are assumed to.
    pub(crate) fn supports(&self, slot: BootSlot, level: FeatureLevel) -> bool {
        self.content.get(&slot).is_none_or(|content| content.release.feature_level >= level)
    }

    /// Returns the number of recent crashes of the accepted release in this slot.
    pub(crate) fn crashes_in_a_row(&self, slot: BootSlot, now: UnixMillis) -> u32 {
        let is_recent =
            |last: &Crashes| last.slot == slot && now.abs_diff(last.at) < CRASH_INTERVAL;
        self.crashes.filter(is_recent).map_or(0, |last| last.count)
    }

    /// Returns the releases up to the one in the last good slot, or in that on trial.
    pub(crate) fn lineage_of(&self, slot: BootSlot) -> Lineage {
        let digest = |slot| self.content.get(&slot).map(|content| content.release.digest);
        let mut lineage = Lineage::default();
        let Some(own) = digest(slot) else { return lineage };
        if slot != BootSlot::Installed {
            let before = if slot == self.good { self.previous } else { digest(self.good) };
            // An older `musterd` switches without the lineage. The installed program always begins a new one.
            let is_first = before == digest(BootSlot::Installed);
            match (self.lineage.up_to(&own).filter(|_| !is_first), before) {
                (Some(recorded), _) => return recorded,
                (None, Some(before)) => lineage.push(before),
                (None, None) => {}
            }
        }
        lineage.push(own);
        lineage
    }

    /// Asks for a switch to a release at the next start. `running`: the slot of the caller.
    pub(crate) fn switch(
        &mut self,
        digest: &Digest,
        limits: TrialLimits,
        (running, data_level): (BootSlot, FeatureLevel),
    ) -> Result<(), SwitchRefusal> {
        let slot = self.find(digest).ok_or(SwitchRefusal::NotInstalled(*digest))?;
        let release = &self.content[&slot].release;
        let version = release.version.clone();
        if self.is_on_trial(running) {
            let running = self.content[&running].release.version.clone();
            return Err(SwitchRefusal::OnTrial(running));
        }
        if slot == self.good {
            return Err(SwitchRefusal::Current(version));
        }
        if let Some(fallback) = &self.fallback
            && fallback.is_denied
            && fallback.release.digest == *digest
        {
            return Err(SwitchRefusal::Denied { version, reason: fallback.reason.clone() });
        }
        if release.feature_level < data_level {
            let (supported, needed) = (release.feature_level, data_level);
            return Err(SwitchRefusal::TooOld { version, supported, needed });
        }
        (self.fallback, self.crashes) = (None, None);
        self.trial = Some(BootTrial {
            slot,
            attempts_left: limits.attempts,
            left: DurationMillis::from_millis(whole_millis(limits.deadline)),
            last_failure: None,
        });
        Ok(())
    }

    /// Makes the running slot the last good one. A switch that waits for its restart is not confirmed.
    pub(crate) fn confirm(&mut self, running: BootSlot) {
        if self.is_on_trial(running) {
            self.trial = None;
            self.previous = self.content.get(&self.good).map(|content| content.release.digest);
            self.good = running;
            if let Some(content) = self.content.get_mut(&running) {
                content.is_proven = true;
            }
        }
    }

    /// Lets the next start fall back, if the running slot is on trial.
    pub(crate) fn reject(&mut self, running: BootSlot, reason: String) {
        if let Some(trial) = self.trial.as_mut().filter(|trial| trial.slot == running) {
            (trial.attempts_left, trial.last_failure) = (0, Some(reason));
        }
    }

    /// Withdraws a switch that waits for its restart.
    pub(crate) fn cancel_switch(&mut self, running: BootSlot) {
        if !self.is_on_trial(running) {
            self.trial = None;
        }
    }

    /// Allows the release that has failed to be tried again.
    pub(crate) fn clear_denied(&mut self) {
        if let Some(fallback) = &mut self.fallback {
            fallback.is_denied = false;
        }
    }

    /// Returns true if every slot that the record names has content.
    pub(crate) fn is_consistent(&self) -> bool {
        let has_program = |slot| slot == BootSlot::Installed || self.content.contains_key(&slot);
        let trial = self.trial.as_ref().map(|trial| trial.slot);
        has_program(self.good)
            && trial.is_none_or(|slot| slot != self.good && self.content.contains_key(&slot))
    }
}
