//! The slots as the running `musterd` uses them. All calls block: they read and write files.

mod install;

use std::env;
use std::io;
use std::path::{Path, PathBuf};

use muster_types::{FeatureLevel, UnixMillis, VersionText};

pub use self::install::{InstallError, ReleaseProgram};
use crate::MUSTERD;
use crate::digest::Digest;
use crate::directory::{ProgramError, SlotDirectory, SlotError, check_program};
use crate::environment::InitEnvironment;
use crate::record::{
    BootRecord, BootSlot, FailedRelease, InstalledRelease, SlotContent, SwitchRefusal, TrialLimits,
};
use crate::state_format::read_feature_level;

/// Reason why this node cannot switch releases.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SlotsUnavailable {
    #[error(
        "musterd was started without muster-init, so this node cannot switch releases; begin ExecStart of \
         its service with muster-init, as deploy/musterd.service does"
    )]
    NotUnderInit,
    #[error(
        "muster-init uses {}, and musterd {}; start muster-init with --state-dir {}",
        init.display(), musterd.display(), musterd.display()
    )]
    OtherStateDir { init: PathBuf, musterd: PathBuf },
}

/// Error of a switch.
#[derive(Debug, thiserror::Error)]
pub enum SwitchError {
    #[error(transparent)]
    Refused(#[from] SwitchRefusal),
    #[error(transparent)]
    Slots(#[from] SlotError),
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Program(#[from] ProgramError),
}

/// State of the running program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootPhase {
    /// It is the last good one, and no switch is requested.
    Good,
    /// It must be confirmed. `attempts_left`: without the present one.
    OnTrial { attempts_left: u32 },
    /// It has been asked to switch to this release, which a restart does.
    WaitsForRestart { to: InstalledRelease },
}

/// The running release, and the end of the last switch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootStatus {
    pub slot: BootSlot,
    /// The last good one. Another one runs on trial, or if `muster-init` could not read the record.
    pub good: BootSlot,
    /// The running release. Of an installed program, the digest is that of `musterd`, and absent until a
    /// release was switched to.
    pub version: VersionText,
    pub digest: Option<Digest>,
    pub phase: BootPhase,
    /// The release that this node has given up since the last requested switch.
    pub fallback: Option<FailedRelease>,
    /// Only `musterd` has fallen back. The other programs are still those of the release.
    pub runs_earlier_musterd: bool,
    /// Releases that [`BootSlots::switch`] accepts without an installation.
    pub others: Vec<InstalledRelease>,
    /// The release before the last good one, unless another has taken its slot.
    pub previous: Option<(BootSlot, InstalledRelease)>,
}

/// A release that this node has run before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EarlierRelease {
    InSlot(BootSlot, InstalledRelease),
    /// Another release has taken its slot.
    Evicted(Digest),
}

/// The direction of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SwitchKind {
    Upgrade,
    Rollback,
}

/// The slots of this node.
#[derive(Debug, Clone)]
pub struct BootSlots {
    directory: SlotDirectory,
    environment: InitEnvironment,
    version: VersionText,
    feature_level: FeatureLevel,
}

impl BootSlots {
    /// Opens the slots that the `muster-init` of this process has named. `version` and `feature_level` are
    /// those of this program.
    pub fn of_this_process(
        state_dir: &Path,
        version: &str,
        feature_level: FeatureLevel,
    ) -> Result<Self, SlotsUnavailable> {
        let environment = InitEnvironment::read(env::var_os);
        Self::open(
            environment.ok_or(SlotsUnavailable::NotUnderInit)?,
            state_dir,
            version,
            feature_level,
        )
    }

    /// Opens the slots that `environment` describes.
    pub fn open(
        environment: InitEnvironment,
        state_dir: &Path,
        version: &str,
        feature_level: FeatureLevel,
    ) -> Result<Self, SlotsUnavailable> {
        let is_same = |other: &Path| match (other.canonicalize(), state_dir.canonicalize()) {
            (Ok(other), Ok(ours)) => other == ours,
            _ => other == state_dir,
        };
        if !is_same(&environment.state_dir) {
            let (init, musterd) = (environment.state_dir, state_dir.to_owned());
            return Err(SlotsUnavailable::OtherStateDir { init, musterd });
        }
        let directory = SlotDirectory::of(&environment.state_dir);
        Ok(Self { directory, environment, version: version.into(), feature_level })
    }

    /// Returns what runs, and how the last switch has ended.
    pub fn status(&self) -> Result<BootStatus, SlotError> {
        let record = self.directory.read()?;
        let running = self.environment.slot;
        let phase = match &record.trial {
            None => BootPhase::Good,
            Some(trial) if trial.slot == running => {
                BootPhase::OnTrial { attempts_left: trial.attempts_left }
            }
            Some(trial) => {
                BootPhase::WaitsForRestart { to: record.content[&trial.slot].release.clone() }
            }
        };
        let others = record.content.iter().filter(|(slot, _)| **slot != running);
        let previous = record.previous.and_then(|digest| record.find(&digest));
        let content = record.content.get(&running);
        Ok(BootStatus {
            slot: running,
            good: record.good,
            version: content.map_or(&self.version, |content| &content.release.version).clone(),
            digest: content.map(|content| content.release.digest),
            phase,
            others: others.map(|(_, content)| content.release.clone()).collect(),
            previous: previous.map(|slot| (slot, record.content[&slot].release.clone())),
            runs_earlier_musterd: record.earlier_musterd(running).is_some(),
            fallback: record.fallback,
        })
    }

    /// Returns the newest release that has led to the running one, apart from those in `left`.
    pub fn release_before(&self, left: &[Digest]) -> Result<Option<EarlierRelease>, SlotError> {
        let record = self.directory.read()?;
        let earlier = record.lineage_of(self.environment.slot).without(left).next();
        Ok(earlier.map(|digest| match record.find(&digest) {
            Some(slot) => EarlierRelease::InSlot(slot, record.content[&slot].release.clone()),
            None => EarlierRelease::Evicted(digest),
        }))
    }

    /// Returns the number of recent crashes of the running release since it was accepted.
    pub fn crashes_in_a_row(&self, now: UnixMillis) -> Result<u32, SlotError> {
        Ok(self.directory.read()?.crashes_in_a_row(self.environment.slot, now))
    }

    /// Returns the path of a program of the release in a slot; `None` if it has no such program.
    pub fn program(&self, slot: BootSlot, name: &str) -> Option<PathBuf> {
        (slot != BootSlot::Installed)
            .then(|| self.directory.program(slot, name))
            .filter(|path| path.exists())
    }

    /// Returns the programs of the release in a slot, with their recorded digests.
    pub fn programs(&self, slot: BootSlot) -> Result<Vec<ReleaseProgram>, SwitchError> {
        let mut record = self.directory.read()?;
        if slot == BootSlot::Installed {
            self.note_installed(&mut record)?;
        }
        let programs =
            record.content.remove(&slot).into_iter().flat_map(|content| content.programs);
        let program = |(name, digest): (String, Digest)| ReleaseProgram {
            path: self.path_of(slot, &name),
            name,
            digest,
        };
        Ok(programs.map(program).collect())
    }

    fn path_of(&self, slot: BootSlot, name: &str) -> PathBuf {
        match slot {
            BootSlot::Installed => self.environment.installed.clone(),
            slot => self.directory.program(slot, name),
        }
    }

    /// Returns the partitions of Muster OS that the release in a slot runs on.
    pub fn image_of(&self, slot: BootSlot) -> Result<BootSlot, SlotError> {
        Ok(self.directory.read()?.image_of(slot))
    }

    /// Asks for a switch to an installed release. It happens at the next start of `musterd`, for which it
    /// ends with [`crate::PLANNED_RESTART`].
    pub fn switch(&self, release: &Digest, limits: TrialLimits) -> Result<(), SwitchError> {
        self.request_switch(release, limits, SwitchKind::Upgrade)
    }

    /// Like [`Self::switch`], for an earlier release. Neither a rollback nor a fallback returns to the running one then.
    pub fn switch_back(&self, release: &Digest, limits: TrialLimits) -> Result<(), SwitchError> {
        self.request_switch(release, limits, SwitchKind::Rollback)
    }

    fn request_switch(
        &self,
        release: &Digest,
        limits: TrialLimits,
        kind: SwitchKind,
    ) -> Result<(), SwitchError> {
        let lock = self.directory.lock()?;
        let mut record = self.directory.read()?;
        let data_level = read_feature_level(&self.environment.state_dir)?;
        let running = self.environment.slot;
        record.switch(release, limits, (running, data_level))?;
        self.verify(&record)?;
        if running == BootSlot::Installed {
            self.note_installed(&mut record)?;
        }
        record.lineage = record.lineage_of(record.good);
        if kind == SwitchKind::Upgrade {
            record.lineage.push(*release);
        }
        Ok(self.directory.write(&record, &lock)?)
    }

    /// Confirms that the cluster accepts this node with the running release, which is the last good one
    /// from now on.
    pub fn confirm(&self) -> Result<(), SlotError> {
        self.directory.update(|record| record.confirm(self.environment.slot))
    }

    /// Gives up the running release at the next start, unless it is confirmed.
    pub fn reject(&self, reason: String) -> Result<(), SlotError> {
        self.directory.update(|record| record.reject(self.environment.slot, reason))
    }

    /// Lets the next start run the release's own `musterd` again, in place of an earlier one.
    pub fn reinstate(&self) -> Result<(), SlotError> {
        self.directory.update(|record| {
            record.reinstate(self.environment.slot);
            (record.fallback, record.crashes) = (None, None);
        })
    }

    /// Makes a fallback final: no crash leads back to the release that has failed.
    pub fn keep_fallback(&self) -> Result<(), SlotError> {
        self.directory.update(|record| {
            record.crashes.take_if(|row| row.slot != record.good);
        })
    }

    /// Withdraws a switch that waits for its restart.
    pub fn cancel_switch(&self) -> Result<(), SlotError> {
        self.directory.update(|record| record.cancel_switch(self.environment.slot))
    }

    /// Allows the release that has failed on this node to be tried again.
    pub fn clear_denied(&self) -> Result<(), SlotError> {
        self.directory.update(BootRecord::clear_denied)
    }

    /// Checks the programs that a switch was requested to: the disk may have damaged them since their
    /// installation.
    fn verify(&self, record: &BootRecord) -> Result<(), ProgramError> {
        let Some(trial) = &record.trial else { return Ok(()) };
        for (name, digest) in &record.content[&trial.slot].programs {
            check_program(self.path_of(trial.slot, name), digest)?;
        }
        Ok(())
    }

    /// Records the installed program, which runs. If it changes, an administrator has replaced it.
    fn note_installed(&self, record: &mut BootRecord) -> Result<(), SwitchError> {
        let path = &self.environment.installed;
        let digest = Digest::of_file(path)
            .map_err(|source| SwitchError::Read { path: path.clone(), source })?;
        let (version, feature_level) = (self.version.clone(), self.feature_level);
        let release = InstalledRelease { version, digest, feature_level };
        let programs = [(MUSTERD.to_owned(), digest)].into();
        record.content.insert(
            BootSlot::Installed,
            SlotContent { release, programs, is_proven: true, image: None },
        );
        Ok(())
    }
}
