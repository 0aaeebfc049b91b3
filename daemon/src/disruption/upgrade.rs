//! Upgrade of this node to a release that the cluster keeps. The release is copied into the idle slot, and
//! `muster-init` starts it after a restart. `next` decides; `muster_boot` has the slots.

mod checks;
mod image;
mod rollback;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, TryLockError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_boot::{
    BootPhase, BootSlot, BootSlots, BootStatus, EarlierRelease, InstalledRelease, ReleaseProgram,
    TrialLimits,
};
use muster_messages::node::disrupt_request::Drain;
use muster_os::paths::is_muster_os;
use muster_release::{Digest, ReleaseManifest};
use muster_state::feature_level::SUPPORTED;
use muster_types::FeatureLevel;
use muster_types::error::chain;
use muster_types::kubernetes::{PROGRAMS, UpgradeStage};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::drain::DrainLatch;
use super::job::{Attempt, DisruptionProgress, Job};
use super::layer::{self, Layer};
use super::left_releases::LeftReleases;
use super::order::TrialVerdict;
use super::retry;
use crate::machine::node_paths::NodePaths;
use crate::process::clock;
use crate::process::restart::{RestartOrder, RestartScope};
use crate::process::version::VERSION;
use crate::releases::NodeReleases;

/// Name of the program that a slot starts.
const MUSTERD: &str = "musterd";

/// Name of the program that takes the place of the installed etcd, if a release has it.
const ETCD: &str = "etcd";

/// File in the state directory with the last attempt whose release was started twice. Later lines are ignored.
const SECOND_START: &str = "second-start";

/// The readiness of the nodes that a restart of a release on trial depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrialReadiness {
    Ready,
    ThisNodeWaits,
    /// Another control-plane node may be away, or this one must not restart.
    OtherNodeWaits,
}

/// An order to run a release.
#[derive(Debug, Clone)]
pub struct UpgradeOrder {
    /// The rollout, and the time at which the node got the slot. Identifies the attempt.
    pub attempt: (u64, i64),
    /// Progress of the node's drain. The node changes nothing until it is done.
    pub drain: DisruptionProgress,
    /// The permission to go down, as this repetition of the order has it.
    pub permission: Drain,
    /// Digest of the release's manifest.
    pub release: Digest,
    /// True to leave that release, for the one before it.
    pub is_rollback: bool,
    /// The releases that it leaves, if it is a rollback.
    pub left: LeftReleases,
    pub verdict: TrialVerdict,
    /// The release gets one more attempt, and spends it on a restart as soon as it is ready. Files that it has
    /// damaged show only at a start.
    pub starts_twice: bool,
    /// The release has started units from cold on some node. Otherwise it does so here.
    pub is_proven: bool,
    /// Running time after which the node returns to the last good release by itself.
    pub deadline: Duration,
    /// The last stage whose units run the programs of the release. A rollback leaves the release only with
    /// [`UpgradeStage::Kubelets`], which means no stage.
    pub stage: UpgradeStage,
}

/// Upgrades this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct NodeUpgrader {
    paths: Arc<NodePaths>,
    releases: NodeReleases,
    /// Ordered once a switch is prepared.
    restart: RestartOrder,
    steps: Arc<InstallSteps>,
}

/// The steps of an installation. Another voter may fail during the copy, so the switch needs a later order.
#[derive(Debug, Default)]
struct InstallSteps {
    /// Held from a look at the slots until its result is on the disk and its restart is ordered.
    decision: Mutex<()>,
    copy: Job,
    permission: DrainLatch,
    switch: Job,
}

/// The next action for an order.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// Install the release and switch to it.
    Install,
    Restart,
    /// Start the running release a second time.
    StartAgain,
    /// Keep the running release.
    Confirm,
    /// Give it up, for this reason.
    Reject(String),
    /// None: this is the result.
    Report(DisruptionProgress),
}

/// The state of a release on trial, apart from its slot.
#[derive(Debug, Clone, Copy)]
struct TrialState {
    readiness: TrialReadiness,
    /// It was restarted after it had been ready. A start after a crash does not count.
    has_started_twice: bool,
    /// The last fallback has followed the switch of this order. An older one is what the operator wants to try again.
    has_fallen_back: bool,
}

/// Decides the next action. `status`: the slots, as they are now.
fn next(order: &UpgradeOrder, status: &BootStatus, trial: TrialState) -> Action {
    let is_target = |digest: Option<Digest>| {
        if order.is_rollback { !order.left.contains(digest) } else { digest == Some(order.release) }
    };
    let lacks_musterd = status.runs_earlier_musterd && !order.is_rollback;
    if is_target(status.digest) && !lacks_musterd {
        let BootPhase::OnTrial { attempts_left } = status.phase else {
            return Action::Report(DisruptionProgress::Done);
        };
        let is_deferred = trial.readiness == TrialReadiness::OtherNodeWaits;
        // To wait for another node would let the trial expire, and that is a restart too.
        let starts_again =
            order.starts_twice && !trial.has_started_twice && !is_deferred && attempts_left > 0;
        return match &order.verdict {
            TrialVerdict::Rejected(_) if is_deferred => Action::Report(DisruptionProgress::Working),
            TrialVerdict::Rejected(reason) => Action::Reject(reason.clone()),
            _ if starts_again && trial.readiness == TrialReadiness::Ready => Action::StartAgain,
            _ if starts_again => Action::Report(DisruptionProgress::Working),
            TrialVerdict::Accepted => Action::Confirm,
            TrialVerdict::Open => Action::Report(DisruptionProgress::Done),
        };
    }
    if matches!(&status.phase, BootPhase::WaitsForRestart { to } if is_target(Some(to.digest))) {
        return Action::Restart;
    }
    let failed =
        status.fallback.as_ref().filter(|fallback| is_target(Some(fallback.release.digest)));
    match failed.filter(|_| trial.has_fallen_back) {
        Some(fallback) if status.digest == Some(fallback.release.digest) => {
            Action::Report(DisruptionProgress::Failed(fallback.reason.clone()))
        }
        Some(fallback) => Action::Report(DisruptionProgress::Failed(format!(
            "it returned to {}: {}",
            status.version, fallback.reason
        ))),
        None if order.drain != DisruptionProgress::Done => Action::Report(order.drain.clone()),
        None if order.is_rollback && matches!(status.phase, BootPhase::OnTrial { .. }) => {
            Action::Reject("an operator has rolled it back".to_owned())
        }
        None => Action::Install,
    }
}

/// Decides whether the units end with the restart for an action. `has_inherited`: this `musterd` has not started them.
fn restart_scope(action: &Action, order: &UpgradeOrder, has_inherited: bool) -> RestartScope {
    let keeps_units = match action {
        Action::Install | Action::Restart => order.is_proven,
        Action::StartAgain => order.is_proven || !has_inherited,
        Action::Reject(_) | Action::Confirm | Action::Report(_) => false,
    };
    if keeps_units { RestartScope::Musterd } else { RestartScope::WithUnits }
}

impl NodeUpgrader {
    pub fn new(paths: Arc<NodePaths>, releases: NodeReleases, restart: RestartOrder) -> Self {
        Self { paths, releases, restart, steps: Arc::default() }
    }

    /// Carries out an order as far as it is not yet, without waiting for long.
    pub async fn proceed(
        &self,
        order: UpgradeOrder,
        readiness: TrialReadiness,
    ) -> DisruptionProgress {
        let (this, copy) = (self.clone(), order.clone());
        let looked =
            spawn_blocking(move || this.decide_and_record(&this.slots()?, &copy, readiness));
        match looked.await {
            Ok(Ok(Action::Report(progress))) => progress,
            Ok(Ok(Action::Confirm)) => DisruptionProgress::Done,
            Ok(Ok(Action::Install)) => self.install(order),
            Ok(Err(why)) => why.into(),
            Ok(Ok(Action::Restart | Action::StartAgain | Action::Reject(_))) | Err(_) => {
                DisruptionProgress::Working
            }
        }
    }

    /// Decides the next action, writes its part on disk, and orders its restart. Blocks.
    fn decide_and_record(
        &self,
        slots: &BootSlots,
        order: &UpgradeOrder,
        readiness: TrialReadiness,
    ) -> Result<Action> {
        // An order is repeated while an earlier repetition still waits for the disk, and would find half of its work.
        let turn = self.steps.decision.try_lock();
        if matches!(turn, Err(TryLockError::WouldBlock)) || self.restart.get().is_some() {
            return Ok(Action::Report(DisruptionProgress::Working));
        }
        let status = slots.status()?;
        let path = self.paths.state_dir.join(SECOND_START);
        let attempt = encode_second_start(order.attempt);
        let has_started_twice =
            std::fs::read_to_string(&path).is_ok_and(|last| last.starts_with(&attempt));
        let has_fallen_back = status.fallback.as_ref().is_some_and(|fallback| {
            retry::has_caused(&self.paths.state_dir, order.attempt, fallback.at)
        });
        let action =
            next(order, &status, TrialState { readiness, has_started_twice, has_fallen_back });
        match &action {
            Action::StartAgain => {
                muster_files::replace(&path, attempt.as_bytes(), muster_files::PRIVATE_MODE)?;
                info!("the new release starts a second time, to read what it has written");
            }
            Action::Reject(reason) => {
                slots.reject(reason.clone())?;
                warn!(reason, "the cluster rejects the new release");
            }
            Action::Confirm => {
                slots.confirm()?;
                super::kubernetes::record_good(&self.paths.state_dir, slots, &status);
                info!(version = VERSION, "the cluster accepts this node with the new release");
            }
            // A fallback may have done the work of the rollback.
            Action::Report(DisruptionProgress::Done) if order.is_rollback => {
                slots.keep_fallback()?;
            }
            Action::Install | Action::Restart | Action::Report(_) => {}
        }
        // Not left to the caller, whose call may have ended during the write.
        if matches!(action, Action::Restart | Action::StartAgain | Action::Reject(_)) {
            self.order_restart(&action, order);
        }
        Ok(action)
    }

    fn order_restart(&self, action: &Action, order: &UpgradeOrder) {
        let scope = restart_scope(action, order, muster_boot::keeper::has_inherited_units());
        // Muster OS stops its pods for every switch, because it may have to boot.
        let is_going_down = is_muster_os() && *action != Action::StartAgain;
        self.restart.give(if is_going_down { RestartScope::WithUnits } else { scope });
    }

    /// Returns the state of the slots; `None` if there are none, or they cannot be read.
    pub async fn status(&self) -> Option<BootStatus> {
        let this = self.clone();
        spawn_blocking(move || this.slots().ok()?.status().ok()).await.ok().flatten()
    }

    /// Returns the failure of a release on this node: a fallback, or a crash loop that has not led to one yet.
    pub async fn failure_of(&self, release: Digest) -> Option<String> {
        let this = self.clone();
        let read = move || {
            let slots = this.slots().ok()?;
            let status = slots.status().ok()?;
            if status.digest == Some(release) && !status.runs_earlier_musterd {
                let crashes = slots.crashes_in_a_row(clock::now_millis()).ok()?;
                return (crashes > 1).then(|| format!("it has crashed {crashes} times in a row"));
            }
            let failed = status.fallback?;
            (failed.is_denied && failed.release.digest == release).then_some(failed.reason)
        };
        spawn_blocking(read).await.ok().flatten()
    }

    pub(super) fn slots(&self) -> Result<BootSlots> {
        let slots = BootSlots::of_this_process(&self.paths.state_dir, VERSION, SUPPORTED);
        slots.map_err(Into::into)
    }

    /// Begins the next step of the installation, unless it has begun. Returns the failure of the last one.
    fn install(&self, order: UpgradeOrder) -> DisruptionProgress {
        let (this, copy) = (self.clone(), order.clone());
        let mut progress = self.steps.copy.poll(order.attempt, async move {
            let copied = this.copy(copy).await;
            copied
                .inspect_err(|why| warn!(why = chain(&**why), "cannot install the release"))
                .into()
        });
        if progress == DisruptionProgress::Done {
            progress = self.steps.permission.update(order.attempt, order.permission);
        }
        if progress != DisruptionProgress::Done {
            return progress;
        }
        let this = self.clone();
        self.steps.switch.poll(order.attempt, async move {
            match this.switch(order.clone()).await {
                Ok((version, level)) => {
                    info!(version, "the release is installed; musterd restarts with it");
                    // `muster-init` would stop them too, without handing over leases.
                    if !takes_over_units(level) {
                        this.restart.give(RestartScope::WithUnits);
                    }
                    this.order_restart(&Action::Install, &order);
                    DisruptionProgress::Working
                }
                Err(why) => {
                    warn!(why = chain(&*why), "cannot switch to the release");
                    why.into()
                }
            }
        })
    }

    /// Returns the programs of a release that this node installs. An image has its own.
    fn programs(&self, release: &ReleaseManifest) -> Vec<&'static str> {
        let kubernetes = self.paths.kubernetes.as_ref().map(|_| PROGRAMS);
        let all = [MUSTERD, ETCD].into_iter().chain(kubernetes.into_iter().flatten());
        all.filter(|name| release.has_program(name) && !(release.is_image() && is_muster_os()))
            .collect()
    }

    /// Returns the programs that the slot of a release takes over from the running one.
    async fn inherited(
        &self,
        release: &ReleaseManifest,
        is_return: bool,
    ) -> Result<Vec<ReleaseProgram>> {
        let (this, release) = (self.clone(), release.clone());
        let found = spawn_blocking(move || {
            let slots = this.slots()?;
            let in_use = super::kubernetes::slot_in_use(&slots, &this.paths.state_dir)?;
            layer::inherited((&slots, in_use), &release, is_return)
        });
        found.await?
    }

    /// Returns the versions of the programs that a release with Muster does not replace by older ones.
    pub async fn kept_programs(&self) -> Vec<(String, String)> {
        let this = self.clone();
        let read = move || {
            let slots = this.slots().ok()?;
            let in_use = super::kubernetes::peek_slot_in_use(&slots, &this.paths.state_dir);
            Some(layer::running(&slots, in_use).ok()??.versions().collect())
        };
        spawn_blocking(read).await.ok().flatten().unwrap_or_default()
    }

    /// Asks `muster-init` to start the release, or the one before it. Returns its version and its feature level.
    async fn switch(&self, order: UpgradeOrder) -> Result<(String, FeatureLevel)> {
        let (slots, paths) = (self.slots()?, Arc::clone(&self.paths));
        let switched = spawn_blocking(move || {
            let status = slots.status()?;
            let before = status.fallback.as_ref().map(|fallback| fallback.at);
            retry::begin(&paths.state_dir, order.attempt, before)?;
            let is_own = status.runs_earlier_musterd && status.digest == Some(order.release);
            let release = if order.is_rollback {
                match order.left.target(&slots)? {
                    Some(EarlierRelease::InSlot(_, release)) => Some(release),
                    Some(EarlierRelease::Evicted(_)) | None => None,
                }
            } else {
                status.others.into_iter().find(|other| other.digest == order.release)
            };
            // Only `musterd` has fallen back, and the copy has found the release's own intact.
            if release.is_none() && !order.is_rollback && is_own {
                slots.reinstate()?;
                return Ok((status.version.to_string(), SUPPORTED));
            }
            let release = release.context("the release is no longer in its slot")?;
            request_switch(&slots, &release, &order)?;
            Ok((release.version.to_string(), release.feature_level))
        });
        switched.await?
    }

    /// Provides the release that an order switches to.
    async fn copy(&self, order: UpgradeOrder) -> Result<()> {
        if order.is_rollback {
            return self.reinstall(&order.left).await;
        }
        self.copy_release((order.release, false), Some(order.stage)).await
    }

    /// Copies a release into the idle slot. `is_return`: for a rollback. `stage`: that of an upgrade.
    async fn copy_release(
        &self,
        (digest, is_return): (Digest, bool),
        stage: Option<UpgradeStage>,
    ) -> Result<()> {
        let stored = self.releases.staged(&digest).await.context("the release was removed")?;
        let mut programs = self.inherited(stored.manifest(), is_return).await?;
        for name in self.programs(stored.manifest()) {
            let is_inherited = programs.iter().any(|program| program.name == name);
            let Some(component) = stored.manifest().component(name).filter(|_| !is_inherited)
            else {
                continue;
            };
            let path = self.releases.program(&digest, name).await?;
            programs.push(ReleaseProgram { name: name.to_owned(), path, digest: component.digest });
        }
        let image = self.staged_image(&digest, stored.manifest()).await?;
        let this = self.clone();
        let copied = spawn_blocking(move || {
            let manifest = stored.manifest();
            let release = InstalledRelease {
                version: manifest.version.to_string().into(),
                digest,
                feature_level: if manifest.is_kubernetes_only() {
                    SUPPORTED
                } else {
                    manifest.feature_level
                },
            };
            let slots = this.slots()?;
            let is_running = image.as_ref().is_some_and(image::StagedImage::is_running);
            if is_running && layer::running(&slots, None)?.is_none() {
                return slots.adopt(release).map_err(Into::into);
            }
            let image = image.filter(|_| !is_running);
            if manifest.is_kubernetes_only() {
                programs.push(layer::head_of(&stored, this.releases.trusted())?);
            }
            let mut in_use = None;
            if this.paths.kubernetes.is_some() {
                if image.is_some() {
                    image::keep_kubernetes(&slots)?;
                }
                if let Some(stage) = stage {
                    super::kubernetes::hold_back(&this.paths, stage)?;
                }
                in_use = super::kubernetes::slot_in_use(&slots, &this.paths.state_dir)?;
            }
            info!(version = %release.version, "copying the release into its slot");
            if is_muster_os() {
                return image::install(&slots, (&release, &programs), image.as_ref());
            }
            slots.install(&release, &programs, in_use).map_err(Into::into)
        });
        copied.await?
    }
}

/// Returns the text of [`SECOND_START`]. A reader compares the start of the file with it.
fn encode_second_start((rollout, granted): Attempt) -> String {
    format!("{rollout} {granted}\n")
}

fn request_switch(
    slots: &BootSlots,
    release: &InstalledRelease,
    order: &UpgradeOrder,
) -> Result<()> {
    // An operator has ordered this attempt.
    slots.clear_denied()?;
    let attempts = TrialLimits::default().attempts + u32::from(order.starts_twice);
    let switch = if order.is_rollback { BootSlots::switch_back } else { BootSlots::switch };
    switch(slots, &release.digest, TrialLimits { attempts, deadline: order.deadline })?;
    Ok(())
}

/// Returns true if the `musterd` of a release that supports this level can take over units.
pub(super) fn takes_over_units(level: FeatureLevel) -> bool {
    level >= FeatureLevel(7)
}

/// Returns the etcd of the running release, and those of both slots.
pub fn etcd_of_releases(state_dir: &Path) -> (Option<PathBuf>, Vec<PathBuf>) {
    let Ok(slots) = BootSlots::of_this_process(state_dir, VERSION, SUPPORTED) else {
        return (None, Vec::new());
    };
    let is_signed =
        |layer: Layer| layer.check_signatures().and_then(|()| layer.check_file(ETCD)).is_ok();
    let etcd_in = |slot| {
        let may_run = || Layer::in_slot(&slots, slot).ok().flatten().is_some_and(is_signed);
        slots.program(slot, ETCD).filter(|_| !is_muster_os() || may_run())
    };
    let running = slots.status().ok().and_then(|status| etcd_in(status.slot));
    (running, [BootSlot::A, BootSlot::B].into_iter().filter_map(etcd_in).collect())
}

#[cfg(test)]
mod tests;
