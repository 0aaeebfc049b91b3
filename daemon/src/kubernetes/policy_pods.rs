//! The pods that network policies select. A control-plane node watches them in the API. A worker gets from a
//! control-plane node only the fields that it needs: a Pod also has the `env` and the arguments of its containers.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};
use muster_kubernetes::api::watch::{self, WatchCache, WatchHealth, WatchedObjects};
use muster_kubernetes::policy::{self, Pod, PodChange, PodSubscription, Protocol};
use muster_kubernetes::spec::{NodeSpec, SpecReceiver};
use muster_messages::node::{NamedPort, PodChanges, PolicyPod, WatchPodsRequest};
use muster_services::node::node_client::NodeClient;
use muster_types::text::sanitize;
use muster_types::{NodeId, Role};
use prost::Message as _;
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::debug;

use crate::status::LocalNode;

/// Interval of a message without changes.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// Time after which a silent stream is dead.
const SILENCE: Duration = Duration::from_secs(15);

/// Time from a failed stream to the next. Up to as much again is added at random.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Bytes after which a message takes no further pod. An object has at most 1.5 MiB, and a message may have 4.
const MESSAGE_SIZE: usize = 256 << 10;

/// Keeps `pods` current while policies are enforced. Runs until it is dropped.
pub(super) async fn follow(
    node: Arc<LocalNode>,
    specs: SpecReceiver,
    pods: WatchCache<Pod>,
    health: WatchHealth,
) {
    // Below that level a control-plane node may be too old for the call.
    let source_of = |spec: &NodeSpec| {
        spec.enforces_policies.then_some(spec.role == Role::Worker && spec.network.confines_pods)
    };
    let (feed, mut changes) =
        (node.status.get(|own| own.kubernetes.pod_feed.clone()), specs.clone());
    let read = async {
        loop {
            let source = source_of(&specs.borrow());
            health.succeed();
            let work = async {
                match source {
                    Some(true) => Box::pin(receive(&node, &pods, &health)).await,
                    Some(false) => {
                        Box::pin(watch::run_with_health(policy::client(&specs), &pods, &health))
                            .await;
                    }
                    None => drop(pods.send_replace(None)),
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = work => {}
                Ok(_) = changes.wait_for(|spec| source_of(spec) != source) => {}
            }
        }
    };
    tokio::select! {
        () = read => {}
        () = feed.follow(&pods, &health), if node.role == Role::ControlPlane => {}
    }
}

/// Tries the control-plane nodes in turn. Never returns.
async fn receive(node: &LocalNode, pods: &WatchCache<Pod>, health: &WatchHealth) {
    let mut peers = Vec::new();
    loop {
        if peers.is_empty() {
            peers.extend(node.trust.borrow().control_plane().map(|(id, _)| *id));
            peers.shuffle(&mut rand::rng());
        }
        if let Some(peer) = peers.pop() {
            let Err(status) = receive_from(node, peer, pods, health).await;
            let why = sanitize(status.message());
            debug!(%peer, why, "a stream of pods failed");
            health.fail(&why);
        }
        sleep(RETRY_DELAY.mul_f64(1.0 + rand::random::<f64>())).await;
    }
}

/// Readers see the first list only when it is complete.
async fn receive_from(
    node: &LocalNode,
    peer: NodeId,
    pods: &WatchCache<Pod>,
    health: &WatchHealth,
) -> Result<std::convert::Infallible, Status> {
    let silent = |_| Status::deadline_exceeded("no control-plane node answers");
    let mut client = NodeClient::new(node.endpoint.channel(peer));
    let call = timeout(SILENCE, client.watch_pods(WatchPodsRequest {}));
    let mut stream = call.await.map_err(silent)??.into_inner();
    let mut listed = Some(WatchedObjects::new());
    loop {
        let message = timeout(SILENCE, stream.message()).await.map_err(silent)??;
        let PodChanges { pods: changes, is_partial } = message
            .ok_or_else(|| Status::unavailable("the control plane has lost its own watch"))?;
        if let Some(list) = &mut listed {
            apply(changes, list);
            if is_partial {
                continue;
            }
            pods.send_replace(listed.take());
        } else if !changes.is_empty() {
            pods.send_modify(|all| apply(changes, all.get_or_insert_default()));
        }
        health.succeed();
    }
}

/// Returns the messages for a worker. They end if it falls behind, or this node's pods are no longer current.
pub(crate) fn messages((listed, changes): PodSubscription) -> impl Stream<Item = PodChanges> {
    // The list is shared by all workers, and each has only its position in it.
    let first = stream::unfold(Some((listed, (String::new(), String::new()))), async |state| {
        let (listed, from) = state?;
        let mut rest = listed.range(from..);
        let pods = fill(&mut rest.by_ref().map(|(key, pod)| encode(key, Some(pod))));
        let next = rest.next().map(|(key, _)| key.clone());
        Some((PodChanges { pods, is_partial: next.is_some() }, next.map(|key| (listed, key))))
    });
    let later = stream::unfold(changes, async |mut changes| {
        let messages = match timeout(HEARTBEAT, changes.recv()).await {
            Ok(batch) => split(&batch.ok()?),
            Err(_) => vec![PodChanges::default()],
        };
        Some((stream::iter(messages), changes))
    });
    first.chain(later.flatten())
}

fn split(batch: &[PodChange]) -> Vec<PodChanges> {
    let mut rest = batch.iter().map(|(key, pod)| encode(key, pod.as_ref()));
    let parts = std::iter::from_fn(|| Some(fill(&mut rest)).filter(|pods| !pods.is_empty()));
    parts.map(|pods| PodChanges { pods, is_partial: false }).collect()
}

/// Takes the pods for one message.
fn fill(rest: &mut impl Iterator<Item = PolicyPod>) -> Vec<PolicyPod> {
    let (mut pods, mut size) = (Vec::new(), 0);
    while size < MESSAGE_SIZE
        && let Some(pod) = rest.next()
    {
        size += pod.encoded_len();
        pods.push(pod);
    }
    pods
}

fn encode((namespace, name): &(String, String), pod: Option<&Pod>) -> PolicyPod {
    let Pod { uid, node, labels, addresses, ports, is_terminating } =
        pod.cloned().unwrap_or_default();
    let port = |(name, protocol, port): (String, Protocol, u16)| NamedPort {
        name,
        protocol: protocol as u32,
        port: port.into(),
    };
    PolicyPod {
        namespace: namespace.clone(),
        name: name.clone(),
        is_deleted: pod.is_none(),
        uid,
        node,
        labels: labels.into_iter().collect(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        ports: ports.into_iter().map(port).collect(),
        is_terminating,
    }
}

fn apply(changes: Vec<PolicyPod>, all: &mut WatchedObjects<Pod>) {
    let port = |NamedPort { name, protocol, port }| {
        Some((name, Protocol::with_number(protocol)?, port.try_into().ok()?))
    };
    for change in changes {
        let key = (change.namespace, change.name);
        if change.is_deleted {
            all.remove(&key);
            continue;
        }
        let pod = Pod {
            uid: change.uid,
            node: change.node,
            labels: change.labels.into_iter().collect(),
            addresses: change.addresses.iter().filter_map(|text| text.parse().ok()).collect(),
            ports: change.ports.into_iter().filter_map(port).collect(),
            is_terminating: change.is_terminating,
        };
        all.insert(key, pod);
    }
}

#[cfg(test)]
mod tests {
    use muster_kubernetes::api::watch::WatchedResource as _;
    use serde_json::json;
    use tokio::sync::broadcast;

    use super::*;

    #[tokio::test]
    async fn a_worker_gets_a_long_list_and_its_changes_without_env_or_arguments() {
        let pod = Pod::read(&json!({
            "metadata": {"uid": "1", "labels": {"app": "x".repeat(1000)}, "annotations": {"a": "hidden"}},
            "spec": {"nodeName": "n", "containers": [{
                "args": ["hidden"], "env": [{"name": "A", "value": "hidden"}],
                "ports": [{"name": "dns", "protocol": "UDP", "containerPort": 53}],
            }]},
            "status": {"podIPs": [{"ip": "10.244.0.2"}, {"ip": "fd00::2"}]},
        }));
        let mut expected: WatchedObjects<_> =
            (0..600).map(|number| (("x".to_owned(), number.to_string()), pod.clone())).collect();
        let (sender, changes) = broadcast::channel(1);
        let stream = messages((Arc::new(expected.clone()), changes));
        sender.send([(expected.pop_first().unwrap().0, None)].into()).unwrap();
        drop(sender);
        let sent: Vec<_> = stream.collect().await;
        assert!(sent.iter().map(|message| message.is_partial).eq([true, true, false, false]));
        assert!(!format!("{sent:?}").contains("hidden"));
        let mut received = WatchedObjects::new();
        for message in sent {
            apply(message.pods, &mut received);
        }
        assert_eq!(received, expected);
    }
}
