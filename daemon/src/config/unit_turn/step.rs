//! Decides when the settings of a unit count as working, and when a unit that does not work takes new ones. No I/O.

use std::time::{Duration, Instant};

use muster_kubernetes::spec::UnitSettings;
use muster_units::supervisor::ProcessExit;
use muster_units::units::UnitStatus;

/// Time that a process gets to become healthy, once the configuration has other settings for it.
const START_PATIENCE: Duration = Duration::from_secs(30);

/// Failures in a row from which a unit does not work. A controller fails once whenever the API has been away.
const FAILURES: u32 = 3;

/// Time for which a unit must be healthy to end a row of failures.
const RECOVERY_TIME: Duration = Duration::from_mins(1);

/// What is known of a unit that has been started.
pub(super) struct UnitObservation<'a> {
    pub(super) status: &'a UnitStatus,
    /// It has settings that it starts with, whatever the configuration says.
    pub(super) is_kept: bool,
    pub(super) started: &'a UnitSettings,
    /// Those of the current version.
    pub(super) desired: &'a UnitSettings,
    /// Those that return, while the current version is on trial.
    pub(super) before_trial: Option<&'a UnitSettings>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TurnAction {
    /// End the turn: every later start has these settings.
    Keep(Box<UnitSettings>),
    /// Begin a turn, and restart the unit.
    Repair,
}

#[derive(Debug, Default)]
pub(super) struct TurnState {
    /// The process from before the turn. Its health says nothing about new settings.
    former_pid: Option<u32>,
    /// Since then the process has been unhealthy, with other settings than the desired ones.
    outdated_since: Option<Instant>,
    /// The settings from before a trial whose settings the unit runs with.
    before_trial: Option<UnitSettings>,
    unplanned_restarts: u64,
    /// The number of failures in a row, and the desired settings at the first one.
    failures: Option<(u32, UnitSettings)>,
    healthy_since: Option<Instant>,
}

impl TurnState {
    /// Notes the begin of a turn. `pid`: the process that is about to be replaced.
    pub(super) fn begin(&mut self, pid: Option<u32>) {
        let unplanned_restarts = self.unplanned_restarts;
        *self = Self { former_pid: pid, unplanned_restarts, ..Self::default() };
    }

    pub(super) fn step(&mut self, seen: &UnitObservation<'_>, now: Instant) -> Option<TurnAction> {
        let restarts = seen.status.unplanned_restarts;
        let has_restarted = std::mem::replace(&mut self.unplanned_restarts, restarts) != restarts;
        let needs_repair = if seen.is_kept {
            self.has_failed_since_a_change(seen, has_restarted, now)
        } else if seen.status.pid.is_none() || seen.status.pid == self.former_pid {
            self.outdated_since = None;
            false
        } else if seen.status.health.is_healthy() {
            self.outdated_since = None;
            return self.settings_to_keep(seen).map(Box::new).map(TurnAction::Keep);
        } else {
            let since = self.outdated_since.unwrap_or(now);
            self.outdated_since = (seen.started != seen.desired).then_some(since);
            self.outdated_since.is_some_and(|since| now.duration_since(since) >= START_PATIENCE)
        };
        if needs_repair {
            self.begin(seen.status.pid);
        }
        needs_repair.then_some(TurnAction::Repair)
    }

    /// The settings of a trial are kept only once it is confirmed: a power cut must end them too.
    fn settings_to_keep(&mut self, seen: &UnitObservation<'_>) -> Option<UnitSettings> {
        if seen.started != seen.desired {
            return Some(self.before_trial.take().unwrap_or_else(|| seen.started.clone()));
        }
        self.before_trial = seen.before_trial.filter(|before| *before != seen.started).cloned();
        self.before_trial.is_none().then(|| seen.started.clone())
    }

    /// Returns true for a unit that keeps failing with its kept settings, and for which an operator has made new ones
    /// meanwhile. Settings from before the failures are no repair: after a power cut, units fail until etcd is back.
    fn has_failed_since_a_change(
        &mut self,
        seen: &UnitObservation<'_>,
        has_restarted: bool,
        now: Instant,
    ) -> bool {
        let since = self.healthy_since.unwrap_or(now);
        self.healthy_since = seen.status.health.is_healthy().then_some(since);
        if self.healthy_since.is_some_and(|since| now.duration_since(since) >= RECOVERY_TIME) {
            self.failures = None;
        }
        // A signal comes from outside, and not from the settings.
        let has_failed =
            matches!(seen.status.last_exit, Some(ProcessExit::Code(code)) if code != 0);
        if !(has_restarted && has_failed) {
            return false;
        }
        let (count, desired_then) = self.failures.get_or_insert_with(|| (0, seen.desired.clone()));
        *count = count.saturating_add(1);
        *count >= FAILURES && desired_then != seen.desired && seen.started != seen.desired
    }
}

#[cfg(test)]
mod tests {
    use muster_units::units::UnitHealth;

    use super::*;

    fn version(number: u8) -> UnitSettings {
        UnitSettings { flags: [("v".to_owned(), number.to_string())].into(), ..Default::default() }
    }

    /// A unit that was started with version 1, which is the desired one.
    struct Unit {
        state: TurnState,
        status: UnitStatus,
        kept: Option<UnitSettings>,
        started: UnitSettings,
        desired: UnitSettings,
        before_trial: Option<UnitSettings>,
        now: Instant,
    }

    impl Unit {
        fn new() -> Self {
            Self {
                state: TurnState::default(),
                status: UnitStatus { pid: Some(1), ..UnitStatus::STOPPED },
                kept: None,
                started: version(1),
                desired: version(1),
                before_trial: None,
                now: Instant::now(),
            }
        }

        fn working() -> Self {
            let mut unit = Self::new();
            unit.become_healthy();
            unit
        }

        fn wait(&mut self, time: Duration) {
            self.now += time;
            let seen = UnitObservation {
                status: &self.status,
                is_kept: self.kept.is_some(),
                started: &self.started,
                desired: &self.desired,
                before_trial: self.before_trial.as_ref(),
            };
            match self.state.step(&seen, self.now) {
                Some(TurnAction::Keep(settings)) => self.kept = Some(*settings),
                Some(TurnAction::Repair) => {
                    self.kept = None;
                    self.restart();
                }
                None => {}
            }
        }

        fn become_healthy(&mut self) {
            self.status.health = UnitHealth::Healthy;
            self.wait(Duration::ZERO);
        }

        fn restart(&mut self) {
            self.status.pid = self.status.pid.map(|pid| pid + 1);
            self.status.health = UnitHealth::Unknown;
            self.started = self.kept.clone().unwrap_or_else(|| self.desired.clone());
        }

        fn crash(&mut self, exit: ProcessExit) {
            self.status.last_exit = Some(exit);
            self.status.unplanned_restarts += 1;
            self.restart();
            self.wait(Duration::from_secs(5));
        }

        fn take_turn(&mut self) {
            self.state.begin(self.status.pid);
            self.kept = None;
            self.wait(Duration::ZERO);
            assert_eq!(self.kept, None, "the former process has ended the turn");
            self.restart();
        }
    }

    #[test]
    fn a_unit_keeps_its_settings_through_any_failures_until_its_turn() {
        let mut unit = Unit::working();
        unit.desired = version(2);
        (0..9).for_each(|_| unit.crash(ProcessExit::Code(1)));
        unit.wait(START_PATIENCE);
        assert_eq!(unit.started, version(1));
        unit.become_healthy();
        unit.take_turn();
        unit.become_healthy();
        assert_eq!(unit.kept, Some(version(2)));
    }

    #[test]
    fn a_unit_that_fails_or_hangs_in_its_turn_takes_the_repair() {
        let mut unit = Unit::working();
        unit.desired = version(2);
        unit.take_turn();
        unit.desired = version(3);
        unit.crash(ProcessExit::Code(1));
        unit.wait(9 * START_PATIENCE);
        assert_eq!((&unit.started, unit.status.pid), (&version(3), Some(3)));
        unit.desired = version(4);
        unit.wait(Duration::ZERO);
        assert_eq!(unit.started, version(3));
        unit.wait(START_PATIENCE);
        assert_eq!(unit.started, version(4));
    }

    #[test]
    fn a_change_during_a_row_of_failures_is_taken_as_their_repair() {
        for (exit, pause, expected) in [
            (ProcessExit::Code(1), Duration::ZERO, 2),
            (ProcessExit::Code(1), RECOVERY_TIME, 1),
            (ProcessExit::Signal(9), Duration::ZERO, 1),
        ] {
            let mut unit = Unit::working();
            unit.crash(exit);
            unit.become_healthy();
            unit.wait(pause);
            unit.desired = version(2);
            (1..FAILURES).for_each(|_| unit.crash(exit));
            assert_eq!(unit.started, version(expected));
        }
    }

    #[test]
    fn the_settings_of_a_trial_are_kept_only_if_it_is_confirmed() {
        for after_trial in [1, 2] {
            let mut unit = Unit::working();
            (unit.desired, unit.before_trial) = (version(2), Some(version(1)));
            unit.take_turn();
            unit.become_healthy();
            assert_eq!(unit.kept, None);
            (unit.desired, unit.before_trial) = (version(after_trial), None);
            unit.wait(Duration::ZERO);
            assert_eq!(unit.kept, Some(version(after_trial)));
        }
    }

    #[test]
    fn a_unit_keeps_what_it_has_started_with_and_not_what_came_meanwhile() {
        let mut unit = Unit::new();
        (unit.desired, unit.before_trial) = (version(2), Some(version(1)));
        unit.become_healthy();
        assert_eq!(unit.kept, Some(version(1)));
    }
}
