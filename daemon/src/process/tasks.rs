//! Named tasks of one owner. Reports the first one that ends. Work that the node can do without restarts itself.

use std::collections::HashMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::task::{Id, JoinSet};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, error, info_span};

/// Delay before optional work starts again. It bounds the log of a panic that recurs.
const RESTART_DELAY: Duration = Duration::from_secs(10);

/// Set of named tasks. None of them may end before the node stops.
#[derive(Debug, Default)]
pub struct CriticalTasks {
    set: JoinSet<()>,
    names: HashMap<Id, &'static str>,
}

impl CriticalTasks {
    /// Spawns a task under this name.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let handle = self.set.spawn(task.instrument(info_span!("task", name)));
        self.names.insert(handle.id(), name);
    }

    /// Waits for the next task to end. Returns its name, and true if it panicked.
    pub async fn next_exit(&mut self) -> Option<(&'static str, bool)> {
        let (id, panicked) = match self.set.join_next_with_id().await? {
            Ok((id, ())) => (id, false),
            Err(error) => (error.id(), error.is_panic()),
        };
        Some((self.names.get(&id).copied().unwrap_or("?"), panicked))
    }

    /// Waits for all tasks to end.
    pub async fn drain(&mut self) {
        while let Some((name, panicked)) = self.next_exit().await {
            if panicked {
                error!(name, "task panicked during shutdown");
            }
        }
    }
}

/// Runs work that the node can do without, until `stop`. Starts it again if it ends or panics.
pub(crate) async fn keep_running<F: Future<Output = ()>>(
    mut start: impl FnMut() -> F,
    stop: CancellationToken,
) {
    let restart = async move {
        loop {
            let panicked = AssertUnwindSafe(start()).catch_unwind().await.is_err();
            error!(panicked, "optional task exited; it is restarted");
            sleep(RESTART_DELAY).await;
        }
    };
    stop.run_until_cancelled(restart).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn optional_work_that_panics_starts_again_and_ends_no_task() {
        let (stop, mut tasks) = (CancellationToken::new(), CriticalTasks::default());
        let (starts, mut started) = tokio::sync::watch::channel(0);
        let work = move || {
            starts.send_modify(|starts| *starts += 1);
            async { panic!("a defect") }
        };
        tasks.spawn("optional", keep_running(work, stop.clone()));
        started.wait_for(|starts| *starts == 3).await.unwrap();
        stop.cancel();
        assert_eq!(tasks.next_exit().await, Some(("optional", false)));
    }
}
