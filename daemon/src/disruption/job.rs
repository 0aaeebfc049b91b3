//! Work for an order that outlasts the call that began it. Orders are repeated until there is a result.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use muster_types::error::chain;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Identifies an order: the rollout, and the time of the node's last change in it.
pub(crate) type Attempt = (u64, i64);

/// Progress of an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DisruptionProgress {
    Working,
    Done,
    /// The node has given the order up before it began, as the order asked.
    Cancelled,
    Failed(String),
}

impl From<anyhow::Error> for DisruptionProgress {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(chain(&*error))
    }
}

impl From<Result<()>> for DisruptionProgress {
    fn from(result: Result<()>) -> Self {
        result.map_or_else(Self::from, |()| Self::Done)
    }
}

/// The work for the last attempt.
#[derive(Debug, Default)]
pub(super) struct Job(Mutex<Option<Run>>);

#[derive(Debug)]
struct Run {
    attempt: Attempt,
    task: JoinSet<DisruptionProgress>,
    progress: DisruptionProgress,
    /// Time at which `progress` was first returned.
    since: Instant,
}

impl Job {
    /// Begins `work`, unless work for this attempt has begun. Ends that of another attempt.
    pub(super) fn poll(
        &self,
        attempt: Attempt,
        work: impl Future<Output = DisruptionProgress> + Send + 'static,
    ) -> DisruptionProgress {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|run| run.attempt != attempt);
        let run = last.get_or_insert_with(|| Run {
            attempt,
            task: JoinSet::from_iter([work]),
            progress: DisruptionProgress::Working,
            since: Instant::now(),
        });
        if let Some(ended) = run.task.try_join_next() {
            run.progress =
                ended.unwrap_or_else(|error| DisruptionProgress::Failed(error.to_string()));
            run.since = Instant::now();
        }
        run.progress.clone()
    }

    pub(super) fn has_begun(&self, attempt: Attempt) -> bool {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_ref()
            .is_some_and(|run| run.attempt == attempt)
    }

    pub(super) fn is_working(&self) -> bool {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_ref()
            .is_some_and(|run| run.progress == DisruptionProgress::Working)
    }

    /// Lets the check of a plan begin again at this age, also if nobody has asked for its result.
    /// Plans have no id that would tell them apart.
    pub(super) fn forget_plan(&self, after: Duration) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|run| run.attempt.0 == 0 && run.since.elapsed() > after);
    }

    /// Lets failed work begin again once its failure was shown for this time.
    pub(super) fn forget_failure(&self, after: Duration) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|run| {
            matches!(run.progress, DisruptionProgress::Failed(_)) && run.since.elapsed() > after
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: days after a dry run, a node with a full disk still accepted that plan.
    #[tokio::test(start_paused = true)]
    async fn only_the_result_of_a_plan_expires() {
        let age = Duration::from_secs(1);
        for (attempt, is_kept) in [((0, 1), false), ((7, 1), true)] {
            let job = Job::default();
            while job.poll(attempt, async { DisruptionProgress::Done }) != DisruptionProgress::Done
            {
                tokio::task::yield_now().await;
            }
            job.forget_plan(age);
            assert!(job.has_begun(attempt));
            tokio::time::advance(2 * age).await;
            job.forget_plan(age);
            assert_eq!(job.has_begun(attempt), is_kept);
        }
    }
}
