//! A bounded set of tasks that no single client can fill.

use std::net::IpAddr;

use muster_types::concurrency::{ConcurrencyLimiter, ConcurrencyPermit};
use tokio::task::JoinSet;

/// Tasks that serve clients. One client gets at most a quarter of them.
#[derive(Debug)]
pub(super) struct ClientTasks {
    limiter: ConcurrencyLimiter<IpAddr>,
    tasks: JoinSet<()>,
}

impl ClientTasks {
    pub(super) fn new(limit: usize) -> Self {
        Self { limiter: ConcurrencyLimiter::new(limit, limit / 4), tasks: JoinSet::new() }
    }

    pub(super) fn try_acquire(&self, client: IpAddr) -> Option<ConcurrencyPermit<IpAddr>> {
        self.limiter.try_acquire(client)
    }

    /// Starts a task that holds the permit until it ends.
    pub(super) fn spawn(
        &mut self,
        permit: ConcurrencyPermit<IpAddr>,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn(async move {
            task.await;
            drop(permit);
        });
    }
}
