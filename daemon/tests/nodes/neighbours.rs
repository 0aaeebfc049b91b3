//! Greetings between a member and nodes that are no members of its cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::support::{Lab, LabOptions};
use muster_kit::until;
use muster_state::command::RevokeToken;
use muster_state::{AuditActor, Command};
use muster_types::ClusterId;
use musterd::api::hello::neighbours::NeighbourGreeter;
use musterd::status::StatusWriter;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// Waits until a node has met a cluster.
async fn until_met(status: &StatusWriter, cluster: ClusterId) {
    until("the other cluster is reported", async || {
        let now = Instant::now().into_std();
        let met = status.reader().get(|node| {
            node.other_clusters.recent(now).map(|(cluster, _)| *cluster).collect::<Vec<_>>()
        });
        (met == [Some(cluster)]).then_some(())
    })
    .await;
}

/// The bug: two clusters of one token, each healthy, and nothing reported it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_of_one_token_meet_at_a_greeting_and_record_it_once() -> anyhow::Result<()> {
    let options = || LabOptions { founders: 1, ..LabOptions::default() };
    let one = Lab::founded(options()).await;
    let other = ClusterId::from_bytes([8; 32]);
    let identity = Some((one.token.clone(), other));
    let two = Lab::founded(LabOptions { identity, ..options() }).await;

    let hints = watch::Sender::new(Arc::new(BTreeSet::from([two.nodes[0].plan.address])));
    let neighbours = NeighbourGreeter {
        endpoint: one.nodes[0].endpoint().clone(),
        hello: one.nodes[0].hello(),
        hints: hints.subscribe(),
        status: one.nodes[0].status.reader(),
        group: one.group(0),
    };
    let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
    tasks.spawn(neighbours.run(stop.clone()));
    until_met(&one.nodes[0].status, other).await;
    until_met(&two.nodes[0].status, one.cluster).await;
    let entries = async || {
        let state = one.group(0).state();
        let entries = state.audit().filter(|entry| entry.action == "meet-cluster");
        let entries: Vec<_> = entries.map(|entry| entry.subject.clone()).collect();
        (!entries.is_empty()).then_some(entries)
    };
    assert_eq!(until("an audit entry", entries).await, [format!("cluster {other}")]);
    // Each change of the hints makes the node look again.
    for _ in 0..3 {
        hints.send_modify(|_| {});
        sleep(Duration::from_millis(100)).await;
    }
    stop.cancel();
    tasks.join_next().await.unwrap()?;
    assert_eq!(entries().await.unwrap().len(), 1);
    Ok(())
}

/// The bug: neither reported the other once the first had revoked its founding token, as it should.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_has_revoked_the_token_is_reported_without_its_id() -> anyhow::Result<()> {
    let options = || LabOptions { founders: 1, ..LabOptions::default() };
    let one = Lab::founded(options()).await;
    let identity = Some((one.token.clone(), ClusterId::from_bytes([8; 32])));
    let two = Lab::founded(LabOptions { identity, ..options() }).await;
    let revoke = RevokeToken { token: one.token.id().clone(), by: AuditActor::Cluster };
    one.group(0).propose(Command::RevokeToken(revoke)).await?.into_result()?;
    let (node, address) = (&two.nodes[0], one.nodes[0].plan.address);
    let met = until("the other cluster is reported", async || {
        node.hello().greet_stranger(node.endpoint(), address).await;
        let others = node.status.reader().get(|node| node.other_clusters.clone());
        others.recent(Instant::now().into_std()).next().map(|(id, met)| (*id, met.address))
    })
    .await;
    assert_eq!(met, (None, address));
    Ok(())
}
