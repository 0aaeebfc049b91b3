//! The runtime of the control plane's controllers. A controller makes one round at a time. The runtime builds and
//! drops it with the lead, wakes it, delays it after an error, and reports that error.

mod rounds;

use std::time::Duration;

use muster_state::ClusterState;
use muster_types::backoff::Backoff;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub(crate) use self::rounds::Report as RoundReport;
use crate::process::tasks::CriticalTasks;
use crate::raft::RaftGroup;
use crate::status::StatusReader;
use crate::status::controllers::ControllerStatuses;
use crate::status::shutdown::ClusterShutdown;

/// The result of a round after which only a changed input can bring new work.
pub(crate) const UNTIL_CHANGED: Duration = Duration::MAX;

/// Work that compares the desired with the actual state, and does what is missing.
///
/// The runtime may drop a round at any `await`, as a crash would. Work that outlasts a round belongs in a `JoinSet`
/// of the controller, so that it ends with the controller.
pub(crate) trait Controller: Send {
    /// The name in logs, metrics and `health`.
    const NAME: &'static str;

    /// The delay after failed rounds.
    const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

    /// Makes one round. Returns the time until the next one, which a changed input cuts short.
    fn round(&mut self) -> impl Future<Output = anyhow::Result<Duration>> + Send;

    /// Returns the part of the replicated state whose change starts a round.
    fn inputs(_state: &ClusterState) -> impl PartialEq + Send + Sync + use<Self> {}

    /// Waits for a change of any other input. It must be cancel-safe.
    fn changed(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Waits for one of a controller's tasks to end; for ever if it has none. The panic of a task is the controller's.
pub(crate) async fn next_result<T: 'static>(tasks: &mut JoinSet<T>) -> T {
    match tasks.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // Only the end of the process cancels a task.
        Some(Err(_)) | None => std::future::pending().await,
    }
}

/// Runs controllers on a control-plane node.
#[derive(Debug, Clone)]
pub(crate) struct Runtime {
    group: RaftGroup,
    statuses: ControllerStatuses,
    shutdown: ClusterShutdown,
    stop: CancellationToken,
}

impl Runtime {
    pub(crate) fn new(group: RaftGroup, status: &StatusReader, stop: CancellationToken) -> Self {
        let statuses = status.get(|node| node.controllers.clone());
        Self { group, statuses, shutdown: status.cluster_shutdown(), stop }
    }

    /// Runs [`Self::while_leading`] as a task of its own.
    pub(crate) fn spawn_for_leader<C: Controller + 'static>(
        &self,
        tasks: &mut CriticalTasks,
        build: impl Fn() -> C + Send + Sync + 'static,
    ) {
        let runtime = self.clone();
        tasks.spawn(C::NAME, async move { runtime.while_leading(build).await });
    }

    /// Builds a controller whenever this node gets the lead, and drops it when that term ends.
    pub(crate) async fn while_leading<C: Controller>(&self, build: impl Fn() -> C) {
        self.for_each_tenure(|is_leader| is_leader.then(&build)).await;
    }

    /// Runs a controller while this node does not lead, and builds it again for each other leader.
    pub(crate) async fn while_following<C: Controller>(&self, build: impl Fn() -> C) {
        self.for_each_tenure(|is_leader| (!is_leader).then(&build)).await;
    }

    /// Runs a controller whichever node leads.
    pub(crate) async fn always<C: Controller>(self, controller: C) {
        let rounds = rounds::run(controller, self.group.watch_state(), &self.statuses);
        self.stop.run_until_cancelled(Box::pin(rounds)).await;
    }

    async fn for_each_tenure<C: Controller>(&self, build: impl Fn(bool) -> Option<C>) {
        while !self.stop.is_cancelled() {
            let mut tenure = self.group.tenure();
            let controller = build(tenure.is_leader);
            let rounds = async {
                match controller {
                    Some(it) => rounds::run(it, self.group.watch_state(), &self.statuses).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // A round must make no further step once the lead is known to be lost.
                biased;
                () = self.stop.cancelled() => {}
                // The nodes that vanish now have not failed, so nothing is to be repaired.
                () = self.shutdown.begun() => self.stop.cancelled().await,
                () = tenure.ended() => {}
                () = Box::pin(rounds) => {}
            }
        }
    }
}
