//! Sessions between workers are bounded: those that are not in use are closed and opened again.

use std::sync::Arc;

use bytes::Bytes;
use muster_kit::{TestNode, bounded, message, until};
use muster_transport::endpoint::{Directory, MAX_DATAGRAM_SESSIONS, Trust};
use muster_types::Role;

use crate::ANY;

/// The bug: a node kept its session with every member that it had ever sent a datagram to.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_sends_to_all_keeps_few_sessions_and_those_with_calls() {
    let (caller, worker) = (TestNode::start(ANY), TestNode::start(ANY));
    let others: Vec<_> = (0..MAX_DATAGRAM_SESSIONS + 8).map(|_| TestNode::start(ANY)).collect();
    let workers = others.iter().chain([&worker]).map(|node| (node.id(), node.peer(Role::Worker)));
    let directory: Directory =
        workers.chain([(caller.id(), caller.peer(Role::ControlPlane))]).collect();
    for node in others.iter().chain([&worker, &caller]) {
        node.trust
            .send_replace(Arc::new(Trust { credentials: None, directory: directory.clone() }));
    }
    caller.client(&worker).append_entries(message("first")).await.unwrap();
    let mut inboxes: Vec<_> = others.iter().map(|node| node.endpoint.datagrams()).collect();
    for round in ["one", "two"] {
        for (other, inbox) in others.iter().zip(&mut inboxes) {
            worker.endpoint.send_datagram(other.id(), Bytes::from_static(round.as_bytes()));
            let (from, datagram) = bounded("the datagram", inbox.recv()).await.unwrap();
            assert_eq!((from, &*datagram), (worker.id(), round.as_bytes()));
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
