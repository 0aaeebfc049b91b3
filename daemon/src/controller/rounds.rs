//! Runs the rounds of one controller, and reports their results.

use std::sync::Arc;
use std::time::Duration;

use muster_state::ClusterState;
use muster_types::text::sanitize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::Controller;
use crate::process::clock;
use crate::status::controllers::{ControllerStatuses, FAILURE_PATIENCE};

/// Shortest time between two warnings about one controller.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Runs until it is dropped.
pub(super) async fn run<C: Controller>(
    mut controller: C,
    mut states: watch::Receiver<Arc<ClusterState>>,
    statuses: &ControllerStatuses,
) {
    let mut report = Report::begin(C::NAME, statuses);
    loop {
        let inputs = C::inputs(&states.borrow());
        let delay = match controller.round().await {
            Ok(delay) => {
                report.success();
                delay
            }
            Err(error) => C::RETRY.delay(report.failure(&error)),
        };
        let new_inputs = states.wait_for(|state| C::inputs(state) != inputs);
        tokio::select! {
            Ok(()) = async { new_inputs.await.map(drop) } => {}
            () = controller.changed() => {}
            () = sleep(delay) => {}
        }
    }
}

/// Logs and publishes the results of a controller, for as long as the controller lives.
pub(crate) struct Report<'a> {
    name: &'static str,
    statuses: &'a ControllerStatuses,
    /// Failed rounds since the last success.
    failures: u32,
    /// Time from which another failed round is logged as a warning.
    next_warning: Instant,
}

impl<'a> Report<'a> {
    pub(crate) fn begin(name: &'static str, statuses: &'a ControllerStatuses) -> Self {
        statuses.update(name, |status| status.is_running = true);
        Self { name, statuses, failures: 0, next_warning: Instant::now() }
    }

    pub(crate) fn success(&mut self) {
        if self.failures > 0 {
            info!(controller = self.name, failures = self.failures, "a controller works again");
            self.failures = 0;
            self.statuses.update(self.name, |status| status.failing_since = None);
        }
    }

    /// Returns the number of rounds that have failed directly before this one.
    pub(crate) fn failure(&mut self, error: &anyhow::Error) -> u32 {
        let error = sanitize(&format!("{error:#}"));
        let now = Instant::now();
        let earlier_failures = self.failures;
        self.failures = earlier_failures.saturating_add(1);
        if earlier_failures == 0 {
            info!(controller = self.name, error, "a round of a controller has failed; retrying");
            self.next_warning = now + FAILURE_PATIENCE;
        } else if now >= self.next_warning {
            warn!(controller = self.name, error, "a controller keeps failing");
            self.next_warning = now + WARNING_INTERVAL;
        }
        self.statuses.update(self.name, |status| {
            status.failures += 1;
            status.failing_since.get_or_insert(now);
            status.last_error = error;
            status.last_error_ms = clock::now_millis().as_millis();
        });
        earlier_failures
    }
}

impl Drop for Report<'_> {
    fn drop(&mut self) {
        self.statuses.update(self.name, |status| {
            status.is_running = false;
            status.failing_since = None;
        });
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, anyhow};
    use muster_state::fixtures::TestReplica;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;
    use crate::controller::UNTIL_CHANGED;
    use crate::status::controllers::keeps_failing;

    /// Fails its first rounds, and sends the time of each round.
    struct Flaky {
        failures_left: u32,
        rounds: mpsc::UnboundedSender<Instant>,
    }

    impl Controller for Flaky {
        const NAME: &'static str = "flaky";

        async fn round(&mut self) -> anyhow::Result<Duration> {
            self.rounds.send(Instant::now()).unwrap();
            if self.failures_left == 0 {
                return Ok(UNTIL_CHANGED);
            }
            self.failures_left -= 1;
            Err(anyhow!("refused\x1b[2J")).context("cannot write")
        }

        fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
            state.members().len()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_rounds_back_off_and_are_shown_until_one_succeeds() {
        let (rounds, mut times) = mpsc::unbounded_channel();
        let states = watch::Sender::default();
        let statuses = ControllerStatuses::default();
        let start = Instant::now();
        let mut running =
            Box::pin(run(Flaky { failures_left: 9, rounds }, states.subscribe(), &statuses));
        let mut run_for = async |seconds| {
            timeout(Duration::from_secs(seconds), &mut running).await.unwrap_err();
            statuses.messages().remove(0)
        };
        assert!(!keeps_failing(&run_for(29).await));
        assert!(keeps_failing(&run_for(2).await));
        let recovered = run_for(100).await;
        assert_eq!((recovered.failing_ms, recovered.failures), (None, 9));
        assert!(recovered.last_error.starts_with("cannot write: refused"));
        assert!(!recovered.last_error.contains('\x1b'));

        states.send_replace(Arc::default());
        run_for(1).await;
        states.send_replace(Arc::new(TestReplica::founded(1).state));
        run_for(1).await;
        let seconds = std::iter::from_fn(|| Some((times.try_recv().ok()? - start).as_secs()));
        assert_eq!(seconds.collect::<Vec<_>>(), [0, 1, 3, 7, 12, 17, 22, 27, 32, 37, 132]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_dropped_controller_keeps_its_last_error_and_no_longer_fails() {
        let (rounds, _times) = mpsc::unbounded_channel();
        let states = watch::Sender::default();
        let statuses = ControllerStatuses::default();
        let running = run(Flaky { failures_left: 100, rounds }, states.subscribe(), &statuses);
        timeout(Duration::from_mins(1), running).await.unwrap_err();
        let shown = statuses.messages().remove(0);
        assert!(!shown.running && !keeps_failing(&shown) && !shown.last_error.is_empty());
    }
}
