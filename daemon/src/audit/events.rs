//! Records a node's observations about itself as events of the cluster.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::RecordEventRequest;
use muster_services::node::node_client::NodeClient;
use muster_state::command::RecordEvent;
use muster_state::limits::MAX_AUDIT_TEXT;
use muster_state::{Command, ObservedEvent};
use muster_types::FeatureLevel;
use muster_types::text::sanitize_within;
use rand::seq::IteratorRandom as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::process::version::VERSION;
use crate::raft::codec::encode;
use crate::status::LocalNode;
use crate::status::{NodeStatus, StatusReader};

/// Events that wait to be recorded. Further ones are dropped.
const QUEUE_CAPACITY: usize = 64;

/// Age at which a waiting event is dropped. An event has the time at which it was recorded.
const MAX_AGE: Duration = Duration::from_mins(10);

/// Interval of retries.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for one event to be committed.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until `stop`.
pub async fn run(node: Arc<LocalNode>, stop: CancellationToken) {
    let (queue, mut waiting) = mpsc::channel::<(ObservedEvent, Instant)>(QUEUE_CAPACITY);
    let recording = async {
        while let Some((event, observed)) = waiting.recv().await {
            let nonce = rand::random();
            while observed.elapsed() < MAX_AGE
                && timeout(RECORD_TIMEOUT, record(&node, &event, nonce)).await != Ok(Some(()))
            {
                sleep(INTERVAL).await;
            }
        }
    };
    let all = async { tokio::join!(observe(node.status.clone(), queue), recording) };
    stop.run_until_cancelled(Box::pin(all)).await;
}

/// Queues the changes of this node's status.
async fn observe(mut status: StatusReader, queue: mpsc::Sender<(ObservedEvent, Instant)>) {
    let mut events = vec![ObservedEvent::NodeStarted { version: VERSION.into() }];
    let mut drifts = BTreeMap::new();
    let mut before = status.get_and_update(NodeStatus::clone);
    loop {
        drifts.retain(|_, at: &mut Instant| at.elapsed() < MAX_AGE);
        for event in events {
            // Another program may change a setting again and again.
            if let ObservedEvent::ConfigDrift { path } = &event {
                let Entry::Vacant(new) = drifts.entry(path.clone()) else { continue };
                new.insert(Instant::now());
            }
            queue.try_send((event, Instant::now())).ok();
        }
        if status.changed().await.is_err() {
            return;
        }
        let now = status.get_and_update(NodeStatus::clone);
        events = changes(&before, &now);
        before = now;
    }
}

fn changes(before: &NodeStatus, now: &NodeStatus) -> Vec<ObservedEvent> {
    let mut events = Vec::new();
    for (name, unit) in &now.units {
        let (old, new) = (before.units.get(name).and_then(|old| old.status.pid), unit.status.pid);
        if old != new {
            let reason = unit.status.last_exit.map_or_default(|exit| exit.to_string());
            events
                .extend(old.map(|_| ObservedEvent::UnitExited { unit: name.to_string(), reason }));
            events.extend(new.map(|_| ObservedEvent::UnitStarted { unit: name.to_string() }));
        }
    }
    let drift = now.config.drift.iter().filter(|drift| !before.config.drift.contains(drift));
    events.extend(drift.map(|(path, _)| ObservedEvent::ConfigDrift {
        path: sanitize_within(path, MAX_AUDIT_TEXT),
    }));
    events
}

/// Makes one attempt. An older control plane is not asked: it would take the call for an attack.
pub(crate) async fn record(node: &LocalNode, event: &ObservedEvent, nonce: u64) -> Option<()> {
    if let Some(group) = node.status.group() {
        group.state().check_feature_level(event.feature_level()).ok()?;
        // Without a majority each attempt would leave an entry in the log.
        group.catch_up().await.ok()?;
        let record = RecordEvent { node: group.me(), event: event.clone(), nonce };
        return group.propose(Command::RecordEvent(record)).await.ok().map(drop);
    }
    node.status
        .cluster_view()
        .filter(|view| FeatureLevel::from(view.feature_level) >= event.feature_level())?;
    let peer = node.trust.borrow().control_plane().map(|(id, _)| *id).choose(&mut rand::rng())?;
    let request = RecordEventRequest { event: encode(event), nonce };
    NodeClient::new(node.endpoint.channel(peer)).record_event(request).await.ok().map(drop)
}
