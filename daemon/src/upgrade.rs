//! Upgrade of this node to a release that the cluster keeps. The release is copied into the idle slot, and
//! `muster-init` starts it after a restart. `next` decides; `muster_boot` has the slots.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use muster_boot::{BootPhase, Program, Slots, Status, TrialLimits};
use muster_release::{Architecture, Digest};
use muster_state::feature_level::SUPPORTED;
use muster_types::VERSION;
use muster_types::error::chain;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::{info, warn};

use crate::releases::Releases;

/// Name of the program that a slot starts.
const MUSTERD: &str = "musterd";

/// An order to run a release.
#[derive(Debug, Clone, Copy)]
pub struct UpgradeOrder {
    /// The rollout, and the time at which the node got the slot. Identifies the attempt.
    pub attempt: (u64, i64),
    /// Digest of the release's manifest.
    pub release: Digest,
    /// True if this `musterd` runs since before the order was given.
    pub is_new: bool,
    /// The cluster has found the node healthy: the release stays.
    pub is_accepted: bool,
    /// Running time after which the node returns to the last good release by itself.
    pub deadline: Duration,
}

/// Progress of an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    Working,
    Done,
    Failed(String),
}

/// Upgrades this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Upgrades {
    state_dir: PathBuf,
    releases: Releases,
    /// Ordered once a switch is prepared.
    restart: watch::Sender<bool>,
    attempt: Arc<Mutex<Option<Attempt>>>,
    /// The task of the last attempt.
    task: Arc<Mutex<JoinSet<()>>>,
}

/// The last preparation of a switch.
#[derive(Debug, Clone)]
struct Attempt {
    order: (u64, i64),
    /// `None` while it runs.
    failure: Option<String>,
}

/// The next action for an order.
#[derive(Debug, PartialEq, Eq)]
enum Action {
    /// Install the release and switch to it.
    Install,
    Restart,
    /// Keep the running release.
    Confirm,
    /// None: this is the result.
    Report(Progress),
}

/// Decides the next action. `status`: the slots, as they are now.
fn next(order: &UpgradeOrder, status: &Status) -> Action {
    if status.digest == Some(order.release) {
        return match status.phase {
            BootPhase::OnTrial { .. } if order.is_accepted => Action::Confirm,
            BootPhase::OnTrial { .. } | BootPhase::Good | BootPhase::WaitsForRestart { .. } => {
                Action::Report(Progress::Done)
            }
        };
    }
    if matches!(&status.phase, BootPhase::WaitsForRestart { to } if to.digest == order.release) {
        return Action::Restart;
    }
    // A failure from before the order is what the operator wants to try again.
    let failed =
        status.fallback.as_ref().filter(|fallback| fallback.release.digest == order.release);
    match failed.filter(|_| !order.is_new) {
        Some(fallback) => Action::Report(Progress::Failed(format!(
            "it returned to {}: {}",
            status.version, fallback.reason
        ))),
        None => Action::Install,
    }
}

impl Upgrades {
    pub fn new(state_dir: &Path, releases: Releases, restart: watch::Sender<bool>) -> Self {
        let (attempt, task) = (Arc::default(), Arc::default());
        Self { state_dir: state_dir.to_owned(), releases, restart, attempt, task }
    }

    /// Carries out an order as far as it is not yet, without waiting for long.
    pub async fn proceed(&self, order: UpgradeOrder) -> Progress {
        let this = self.clone();
        let looked = spawn_blocking(move || {
            let slots = this.slots()?;
            let status = slots.status().map_err(|error| chain(&error))?;
            let action = next(&order, &status);
            if action == Action::Confirm {
                slots.confirm().map_err(|error| chain(&error))?;
                info!(version = VERSION, "the cluster accepts this node with the new release");
            }
            Ok::<_, String>(action)
        });
        match looked.await {
            Ok(Ok(Action::Report(progress))) => progress,
            Ok(Ok(Action::Confirm)) => Progress::Done,
            Ok(Ok(Action::Restart)) => {
                self.restart.send_replace(true);
                Progress::Working
            }
            Ok(Ok(Action::Install)) => self.install(order),
            Ok(Err(why)) => Progress::Failed(why),
            Err(_) => Progress::Working,
        }
    }

    /// Returns true if the running release is not accepted yet: without that, the node returns to another one.
    pub async fn is_on_trial(&self) -> bool {
        let this = self.clone();
        let looked = spawn_blocking(move || {
            let status = this.slots().ok()?.status().ok()?;
            Some(matches!(status.phase, BootPhase::OnTrial { .. }))
        });
        looked.await.ok().flatten().unwrap_or_default()
    }

    fn slots(&self) -> Result<Slots, String> {
        let slots = Slots::of_this_process(&self.state_dir, VERSION, SUPPORTED);
        slots.map_err(|error| error.to_string())
    }

    /// Begins the installation, unless it has begun. Returns the failure of the last one.
    fn install(&self, order: UpgradeOrder) -> Progress {
        let mut attempt = self.attempt.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(attempt) = attempt.as_ref().filter(|attempt| attempt.order == order.attempt) {
            return attempt.failure.clone().map_or(Progress::Working, Progress::Failed);
        }
        *attempt = Some(Attempt { order: order.attempt, failure: None });
        let this = self.clone();
        let mut task = self.task.lock().unwrap_or_else(PoisonError::into_inner);
        task.spawn(async move {
            match this.switch(order).await {
                Ok(version) => {
                    info!(version, "the release is installed; musterd restarts with it");
                    this.restart.send_replace(true);
                }
                Err(why) => {
                    warn!(why, "cannot switch to the release");
                    let mut attempt = this.attempt.lock().unwrap_or_else(PoisonError::into_inner);
                    *attempt = Some(Attempt { order: order.attempt, failure: Some(why) });
                }
            }
        });
        Progress::Working
    }

    /// Installs a release into the idle slot and asks `muster-init` to start it. Returns its version.
    async fn switch(&self, order: UpgradeOrder) -> Result<String, String> {
        let path = self.releases.program(&order.release, MUSTERD).await;
        let path = path.map_err(|error| chain(&error))?;
        let stored = self.releases.store().get(&order.release).ok_or("the release was removed")?;
        let this = self.clone();
        let switched = spawn_blocking(move || {
            let manifest = stored.signed().manifest();
            if Architecture::of_this_build() != Some(manifest.architecture) {
                return Err("the release is for another processor architecture".to_owned());
            }
            let digest = manifest.component(MUSTERD).ok_or("the release has no musterd")?.digest;
            let release = muster_boot::InstalledRelease {
                version: manifest.version.to_string(),
                digest: order.release,
                feature_level: manifest.feature_level,
            };
            let program = Program { name: MUSTERD.to_owned(), path, digest };
            let slots = this.slots()?;
            slots.install(&release, &[program]).map_err(|error| chain(&error))?;
            // An operator has ordered this attempt.
            slots.clear_denied().map_err(|error| chain(&error))?;
            let limits = TrialLimits { deadline: order.deadline, ..TrialLimits::default() };
            slots.switch(&order.release, limits).map_err(|error| chain(&error))?;
            Ok::<_, String>(release.version)
        });
        switched.await.map_err(|error| error.to_string())?
    }
}

#[cfg(test)]
mod tests {
    use muster_boot::{FailedRelease, InstalledRelease, Slot};
    use muster_types::{FeatureLevel, UnixMillis};

    use super::*;

    fn release(number: u8) -> InstalledRelease {
        let (version, digest) = (format!("0.{number}.0"), Digest::from_bytes([number; 32]));
        InstalledRelease { version, digest, feature_level: FeatureLevel::FIRST }
    }

    fn status(running: u8, phase: BootPhase, failed: Option<u8>) -> Status {
        let fallback = failed.map(|number| FailedRelease {
            release: release(number),
            reason: "it ended 3 times".to_owned(),
            at: UnixMillis::from_millis(1),
            is_denied: true,
        });
        let InstalledRelease { version, digest, .. } = release(running);
        Status { slot: Slot::A, version, digest: Some(digest), phase, fallback, others: Vec::new() }
    }

    fn order(is_new: bool, is_accepted: bool) -> UpgradeOrder {
        let deadline = Duration::from_mins(5);
        UpgradeOrder { attempt: (1, 1), release: release(2).digest, is_new, is_accepted, deadline }
    }

    #[test]
    fn a_release_is_tried_once_for_each_order_and_kept_once_the_cluster_accepts_it() {
        let (new, old, accepted) = (order(true, false), order(false, false), order(false, true));
        assert_eq!(next(&new, &status(1, BootPhase::Good, None)), Action::Install);
        let waits = BootPhase::WaitsForRestart { to: release(2) };
        assert_eq!(next(&new, &status(1, waits, None)), Action::Restart);
        let trial = status(2, BootPhase::OnTrial { attempts_left: 2 }, None);
        assert_eq!(next(&old, &trial), Action::Report(Progress::Done));
        assert_eq!(next(&accepted, &trial), Action::Confirm);
        assert_eq!(
            next(&accepted, &status(2, BootPhase::Good, None)),
            Action::Report(Progress::Done)
        );

        let failed = status(1, BootPhase::Good, Some(2));
        let reason = "it returned to 0.1.0: it ended 3 times".to_owned();
        assert_eq!(next(&old, &failed), Action::Report(Progress::Failed(reason)));
        assert_eq!(next(&new, &failed), Action::Install, "an operator tries it again");
        let other = status(1, BootPhase::Good, Some(3));
        assert_eq!(next(&old, &other), Action::Install, "another release has failed");
    }
}
