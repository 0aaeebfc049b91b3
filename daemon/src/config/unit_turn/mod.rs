//! A unit takes new settings only in its turn: when a rollout or an operator restarts it. The turn lasts until the unit
//! works. `step` decides, and [`KeptSettings`] has the result.

mod step;

use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_kubernetes::spec::{SpecReceiver, UnitSettings, UnitSettingsSource};
use muster_units::units::{UnitName, UnitStatus};
use tracing::{info, warn};

use self::step::{TurnAction, TurnState, UnitObservation};
use crate::machine::kept_settings::KeptSettings;
use crate::status::StatusReader;
use crate::status::unit_orders::UnitOrder;

/// Longest wait of a start for the unit's files. The controller that writes them may be unable to run.
const FILES_TIMEOUT: Duration = Duration::from_secs(10);
const FILES_INTERVAL: Duration = Duration::from_millis(20);

/// Keeps and releases the settings of one unit.
#[derive(Debug)]
pub struct UnitTurn {
    unit: UnitName,
    kept: KeptSettings,
    status: StatusReader,
    /// Number of turns that it has been given.
    turns: u64,
    state: TurnState,
}

impl UnitTurn {
    pub fn new(unit: UnitName, kept: KeptSettings, status: StatusReader) -> Self {
        Self { unit, kept, status, turns: 0, state: TurnState::default() }
    }

    /// Returns the settings that the unit starts with, unless it has its turn.
    pub fn kept(&self) -> Option<Arc<UnitSettings>> {
        self.kept.get(self.unit.as_str())
    }

    /// Call it before the order is carried out, and before the status is published. Returns true if the unit should restart,
    /// because it does not work and the configuration has changed.
    pub async fn follow(
        &mut self,
        order: UnitOrder,
        status: &UnitStatus,
        started: Option<UnitSettings>,
    ) -> bool {
        let unit = self.unit.as_str();
        if std::mem::replace(&mut self.turns, order.turns) != order.turns {
            self.state.begin(status.pid);
            self.kept.release(unit).await;
        }
        let (desired, before_trial) = self.status.get(|node| {
            (node.config.unit_settings(unit), node.config.before_trial.get(unit).cloned())
        });
        let (Some(started), Some(desired)) = (started, desired) else { return false };
        let seen = UnitObservation {
            status,
            is_kept: self.kept().is_some(),
            started: &started,
            desired: &desired,
            before_trial: before_trial.as_deref(),
        };
        match self.state.step(&seen, Instant::now()) {
            None => false,
            Some(TurnAction::Keep(settings)) => {
                self.kept.keep(unit, *settings).await;
                false
            }
            Some(TurnAction::Repair) => {
                info!(unit, "a unit that does not work takes the new configuration");
                self.kept.release(unit).await;
                true
            }
        }
    }

    /// Returns what chooses the settings at each start of this unit of Kubernetes.
    pub fn source(&self, specs: SpecReceiver) -> Arc<dyn UnitSettingsSource> {
        let Self { unit, kept, status, .. } = self;
        Arc::new(KeptOrCurrent { unit: *unit, kept: kept.clone(), specs, status: status.clone() })
    }
}

#[derive(Debug)]
struct KeptOrCurrent {
    unit: UnitName,
    kept: KeptSettings,
    specs: SpecReceiver,
    status: StatusReader,
}

impl UnitSettingsSource for KeptOrCurrent {
    fn for_next_start(&self) -> UnitSettings {
        let unit = self.unit.as_str();
        let deadline = Instant::now() + FILES_TIMEOUT;
        loop {
            let current = || self.specs.borrow().settings_of(unit);
            let settings = self.kept.get(unit).map_or_else(current, Arc::unwrap_or_clone);
            let files = settings.documents.files_of(unit);
            if self.status.get(|node| node.config.written_files.get(unit) == Some(files)) {
                return settings;
            }
            if Instant::now() >= deadline {
                warn!(unit, "a unit starts although its files may not be written yet");
                // With the files that it really reads, its restart stays pending, and the new ones count as untried.
                let written = self.status.get(|node| node.config.written_files.get(unit).cloned());
                let mut settings = settings;
                match written {
                    Some(files) if files.is_empty() => drop(settings.documents.files.remove(unit)),
                    Some(files) => drop(settings.documents.files.insert(unit.to_owned(), files)),
                    None => {}
                }
                return settings;
            }
            std::thread::sleep(FILES_INTERVAL);
        }
    }
}
