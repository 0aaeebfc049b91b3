//! The pods of a control-plane node's watch, for its workers. The changes are found once, whatever the number of workers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep};

use super::objects::Pod;
use crate::api::watch::{WatchCache, WatchHealth, WatchedObjects};

/// Shortest pause between two comparisons. After a slow one it is as long as that.
const PAUSE: Duration = Duration::from_millis(20);

/// Batches of changes that a subscriber may be behind: at least 20 s. Its subscription ends then.
const BACKLOG: usize = 1024;

/// The namespace and name of a pod, and the pod unless it is deleted.
pub type PodChange = ((String, String), Option<Pod>);

/// The present pods, and the changes after them. The channel closes when the pods are no longer current.
pub type PodSubscription = (Arc<WatchedObjects<Pod>>, broadcast::Receiver<Arc<[PodChange]>>);

/// The handle. Clones share the pods.
#[derive(Debug, Clone, Default)]
pub struct PodFeed(watch::Sender<Option<Published>>);

#[derive(Debug)]
struct Published {
    pods: Arc<WatchedObjects<Pod>>,
    changes: broadcast::Sender<Arc<[PodChange]>>,
}

impl PodFeed {
    /// Returns `None` while this node has no current pods.
    pub fn subscribe(&self) -> Option<PodSubscription> {
        self.0.borrow().as_ref().map(|now| (Arc::clone(&now.pods), now.changes.subscribe()))
    }

    /// Publishes the changes of a watch. Never returns.
    pub async fn follow(&self, cache: &WatchCache<Pod>, health: &WatchHealth) {
        let mut cache = cache.subscribe();
        loop {
            let (start, failure) = (Instant::now(), health.failure());
            let pods = cache.borrow_and_update().clone();
            self.publish(pods.filter(|_| failure.is_none()));
            sleep(PAUSE.max(start.elapsed())).await;
            tokio::select! {
                Ok(()) = cache.changed() => {}
                () = health.changed_from(failure.as_deref()) => {}
            }
        }
    }

    /// Holds the lock throughout, so a subscriber gets each change either in its list or in the channel.
    pub(super) fn publish(&self, pods: Option<WatchedObjects<Pod>>) {
        self.0.send_modify(|published| {
            *published = pods.map(|pods| {
                let changes = published.take().map_or_else(
                    || broadcast::Sender::new(BACKLOG),
                    |before| {
                        before.changes.send(differences(&before.pods, &pods)).ok();
                        before.changes
                    },
                );
                Published { pods: Arc::new(pods), changes }
            });
        });
    }
}

fn differences(before: &WatchedObjects<Pod>, now: &WatchedObjects<Pod>) -> Arc<[PodChange]> {
    let deleted =
        before.keys().filter(|key| !now.contains_key(*key)).map(|key| (key.clone(), None));
    let changed = now.iter().filter(|(key, pod)| before.get(*key) != Some(*pod));
    deleted.chain(changed.map(|(key, pod)| (key.clone(), Some(pod.clone())))).collect()
}
