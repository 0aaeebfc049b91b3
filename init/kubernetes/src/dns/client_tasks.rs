//! A bounded set of tasks that no single client can fill.

use std::collections::HashMap;
use std::net::IpAddr;

use tokio::task::JoinSet;

/// Tasks that serve clients. One client gets at most a quarter of them.
#[derive(Debug)]
pub(super) struct ClientTasks {
    limit: usize,
    tasks: JoinSet<IpAddr>,
    counts: HashMap<IpAddr, usize>,
}

impl ClientTasks {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, tasks: JoinSet::new(), counts: HashMap::new() }
    }

    pub(super) fn has_room_for(&mut self, client: IpAddr) -> bool {
        while let Some(Ok(served)) = self.tasks.try_join_next() {
            if let Some(count @ 2..) = self.counts.remove(&served) {
                self.counts.insert(served, count - 1);
            }
        }
        self.tasks.len() < self.limit
            && self.counts.get(&client).is_none_or(|count| *count < self.limit / 4)
    }

    pub(super) fn spawn(
        &mut self,
        client: IpAddr,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        *self.counts.entry(client).or_default() += 1;
        self.tasks.spawn(async move {
            task.await;
            client
        });
    }
}
