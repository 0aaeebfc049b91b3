//! Sessions between workers are bounded: those that are not in use are closed and opened again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use muster_kit::{TestNode, message, until};
use muster_transport::endpoint::{ClusterTrust, MAX_DATAGRAM_SESSIONS, MemberDirectory};
use muster_types::Role;
use tokio::time::timeout;

use crate::ANY;

/// Interval at which a datagram is repeated. Any datagram may be lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a control-plane node, a worker, and more workers than that one keeps sessions with.
fn members() -> (TestNode, TestNode, Vec<TestNode>) {
    let (caller, worker) = (TestNode::start(ANY), TestNode::start(ANY));
    let others: Vec<_> = (0..MAX_DATAGRAM_SESSIONS + 8).map(|_| TestNode::start(ANY)).collect();
    let workers =
        others.iter().chain([&worker]).map(|node| (node.id(), Arc::new(node.peer(Role::Worker))));
    let directory: MemberDirectory =
        workers.chain([(caller.id(), Arc::new(caller.peer(Role::ControlPlane)))]).collect();
    for node in others.iter().chain([&worker, &caller]) {
        node.trust.send_replace(Arc::new(ClusterTrust {
            credentials: None,
            directory: directory.clone(),
        }));
    }
    (caller, worker, others)
}

/// Sends a datagram until it has arrived.
async fn deliver(from: &TestNode, to: &TestNode) {
    let mut inbox = to.endpoint.datagrams();
    let received = until("the datagram", async || {
        from.endpoint.send_datagram(to.id(), Bytes::from_static(b"probe"));
        timeout(REPEAT_INTERVAL, inbox.recv()).await.ok()?
    });
    assert_eq!(received.await, (from.id(), Bytes::from_static(b"probe")));
}

/// The bug: the use of a session was noticed at the next check only. Until then it could be closed as the
/// oldest one, with a datagram in its queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_has_just_been_used_is_not_closed() {
    let (_, worker, others) = members();
    let (first, more) = others.split_at(MAX_DATAGRAM_SESSIONS);
    for other in first {
        deliver(&worker, other).await;
    }
    for (oldest, new) in first.iter().zip(more) {
        deliver(&worker, oldest).await;
        let before = oldest.endpoint.handshakes();
        deliver(&worker, new).await;
        deliver(&worker, oldest).await;
        assert_eq!(oldest.endpoint.handshakes(), before);
    }
}

/// The bug: a node kept its session with every member that it had ever sent a datagram to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_sends_to_all_keeps_few_sessions_and_those_with_calls() {
    let (caller, worker, others) = members();
    caller.client(&worker).append_entries(message("first")).await.unwrap();
    for _ in 0..2 {
        for other in &others {
            deliver(&worker, other).await;
        }
        until("the surplus is closed", async || {
            (worker.endpoint.sessions() <= MAX_DATAGRAM_SESSIONS + 1).then_some(())
        })
        .await;
    }
    let dialled = worker.endpoint.handshakes().dialled;
    assert!(dialled > others.len() as u64, "closed sessions were opened again: {dialled}");
    caller.client(&worker).append_entries(message("second")).await.unwrap();
    assert_eq!(caller.endpoint.handshakes().dialled, 1, "the session with calls stays");
}
