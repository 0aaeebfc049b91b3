//! This node's part in a shutdown of the whole cluster: its order, and how far it has got. Does not act.

use std::time::Duration;

use muster_messages::operator::ShutdownStep;
use tokio::sync::watch;

/// The steps in their order, each with the percentage of the whole time after which it has ended. The operating system
/// gets the last fifth.
pub(crate) const STEPS: [(ShutdownStep, u32); 4] = [
    (ShutdownStep::FileVolumes, 35),
    (ShutdownStep::BlockVolumes, 55),
    (ShutdownStep::Pods, 80),
    (ShutdownStep::PowerOff, 100),
];

/// Time after a switch-on for which the cluster waits for late machines.
pub(crate) const SWITCH_ON_TIME: Duration = Duration::from_mins(30);

/// Difference from which a deadline is another one. Each repetition of an order travels for a different time.
const TOLERANCE: Duration = Duration::from_secs(5);

/// The end of each of [`STEPS`], as a time since the boot of this machine. The clocks of the nodes need not agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Schedule(pub(crate) [Duration; STEPS.len()]);

impl Schedule {
    /// Divides the time `within`, of which `elapsed` has passed at `now`.
    pub(crate) fn new(now: Duration, within: Duration, elapsed: Duration) -> Self {
        Self(STEPS.map(|(_, percent)| (now + within * percent / 100).saturating_sub(elapsed)))
    }

    pub(crate) const fn deadline(&self) -> Duration {
        self.0[STEPS.len() - 1]
    }

    /// Returns the time for the step with this number. A node that is late for it borrows from the last pods, and so still
    /// stops its clients before it unmounts their volumes.
    pub(crate) fn time_for(&self, number: usize, now: Duration) -> Duration {
        let left = self.0.map(|end| end.saturating_sub(now));
        left[number].max(left[2] / 4)
    }

    fn shortened_by(self, other: Self) -> Self {
        if other.deadline() + TOLERANCE > self.deadline() {
            return self;
        }
        Self(std::array::from_fn(|step| self.0[step].min(other.0[step])))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShutdownState {
    /// `None` until this node gets the order. It never goes back to that.
    pub(crate) schedule: Option<Schedule>,
    /// The last step that may begin before its time.
    pub(crate) allowed: ShutdownStep,
    pub(crate) completed: ShutdownStep,
    pub(crate) problems: Vec<String>,
    /// The error of the driver's run.
    pub(crate) driver_error: Option<String>,
    /// The cluster was shut down before this start, which was less than [`SWITCH_ON_TIME`] ago.
    pub(crate) is_switching_on: bool,
}

impl ShutdownState {
    /// Takes an order, or its repetition. A node that is still on after all steps makes them again for a new command.
    pub(crate) fn order(&mut self, schedule: Schedule, step: ShutdownStep) {
        if self.completed == ShutdownStep::PowerOff && step == ShutdownStep::FileVolumes {
            *self = Self::default();
        }
        self.schedule = Some(self.schedule.map_or(schedule, |own| own.shortened_by(schedule)));
        self.allowed = self.allowed.max(step);
    }
}

/// The handle to the state. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ClusterShutdown(pub(crate) watch::Sender<ShutdownState>);

impl ClusterShutdown {
    pub(crate) fn has_begun(&self) -> bool {
        self.0.borrow().schedule.is_some()
    }

    /// Waits for [`Self::has_begun`].
    pub(crate) async fn begun(&self) {
        self.0.subscribe().wait_for(|state| state.schedule.is_some()).await.ok();
    }

    pub(crate) fn has_stopped_pods(&self) -> bool {
        self.0.borrow().completed >= ShutdownStep::Pods
    }

    pub(crate) fn is_switching_on(&self) -> bool {
        self.0.borrow().is_switching_on
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(now: u64, within: u64, elapsed: u64) -> Schedule {
        let [now, within, elapsed] = [now, within, elapsed].map(Duration::from_secs);
        Schedule::new(now, within, elapsed)
    }

    #[test]
    fn a_node_that_gets_the_order_late_ends_its_steps_with_the_others() {
        assert_eq!(schedule(1000, 100, 0).0.map(|end| end.as_secs()), [1035, 1055, 1080, 1100]);
        assert_eq!(schedule(1040, 100, 40), schedule(1000, 100, 0));
    }

    #[test]
    fn only_a_late_node_works_beyond_the_end_of_a_step() {
        for (number, now, seconds) in
            [(0, 0, 35), (1, 35, 20), (2, 55, 25), (0, 40, 10), (0, 80, 0)]
        {
            let time = schedule(0, 100, 0).time_for(number, Duration::from_secs(now));
            assert_eq!(time.as_secs(), seconds);
        }
    }

    #[test]
    fn a_repetition_can_only_hurry() {
        let mut state = ShutdownState::default();
        state.order(schedule(0, 100, 0), ShutdownStep::Pods);
        for repeated in [schedule(10, 300, 0), schedule(10, 100, 11)] {
            state.order(repeated, ShutdownStep::FileVolumes);
            assert_eq!(state.schedule, Some(schedule(0, 100, 0)));
        }
        assert_eq!(state.allowed, ShutdownStep::Pods);
        state.order(schedule(30, 40, 0), ShutdownStep::FileVolumes);
        assert_eq!(state.schedule.unwrap().0.map(|end| end.as_secs()), [35, 52, 62, 70]);
    }

    #[test]
    fn only_a_new_command_repeats_the_steps_of_a_node_that_stays_on() {
        let mut state = ShutdownState { completed: ShutdownStep::PowerOff, ..Default::default() };
        state.order(schedule(0, 100, 0), ShutdownStep::PowerOff);
        assert_eq!(state.completed, ShutdownStep::PowerOff);
        state.order(schedule(500, 100, 0), ShutdownStep::FileVolumes);
        assert_eq!(state.completed, ShutdownStep::Unspecified);
        assert_eq!(state.schedule, Some(schedule(500, 100, 0)));
    }
}
