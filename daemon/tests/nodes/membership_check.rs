//! The membership check of a worker that gets no cluster view.

use std::sync::Arc;

use muster_kit::until;
use muster_messages::hello::{RenewRequest, renew_reply};
use muster_state::command::RecoverCluster;
use muster_state::feature_level::RECOVERY;
use muster_state::{AuditActor, Command};
use muster_types::{Role, Timeline};
use musterd::machine::membership_file::NodeMembership;
use musterd::membership::check::MembershipCheck;
use musterd::pki::trust_store;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::support::{Lab, LabOptions};

/// Commits a recovery that removes the machine 1.
async fn recover(lab: &Lab) -> anyhow::Result<()> {
    lab.raise_level(0..2, RECOVERY).await?;
    let recover = RecoverCluster {
        timeline: Timeline(1),
        survivors: lab.ids([0]),
        lost: lab.ids([1]),
        etcd_source: Some(lab.id(0)),
        by: AuditActor::Cluster,
    };
    lab.group(0).propose(Command::Recover(recover)).await?.into_result()?;
    Ok(())
}

/// Without it the worker would return to the lost nodes, whose certificates are valid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_stores_the_timeline_with_the_survivors() -> anyhow::Result<()> {
    let options =
        LabOptions { founders: 1, spares: 1, workers: 1, voters: false, ..LabOptions::default() };
    let lab = Lab::founded(options).await;
    lab.admit(1).await;
    lab.admit(2).await;
    let worker = &lab.nodes[2];
    let session = worker.endpoint().dial_hello(lab.nodes[0].plan.address).await?;
    let reply = session.client().renew(RenewRequest::default()).await?.into_inner();
    let Some(renew_reply::Outcome::Renewed(admitted)) = reply.outcome else { panic!("{reply:?}") };
    let before = NodeMembership::from_admission(&admitted, Role::Worker)?;
    assert!(before.directory().contains_key(&lab.id(1)));
    recover(&lab).await?;

    let dir = tempfile::tempdir()?;
    let path = dir.path().join("membership.json");
    let (trust_store, store_task) =
        trust_store::create(Arc::clone(&worker.plan.identity), path.clone(), Some(before));
    worker.status.set_connected(false);
    let check = MembershipCheck {
        me: worker.id(),
        role: Role::Worker,
        endpoint: worker.endpoint().clone(),
        trust: trust_store.trust(),
        status: worker.status.clone(),
        trust_store,
        hints: watch::channel(Arc::default()).1,
        liveness: watch::channel(Arc::default()).1,
        has_restarted: true,
        state_dir: dir.path().to_owned(),
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(store_task.run(CancellationToken::new()));
    tasks.spawn(check.run(tokio::sync::mpsc::channel(1).0, CancellationToken::new()));
    let after = until("a file without the lost node", async || {
        let stored = NodeMembership::load(&path).unwrap()?;
        (!stored.directory().contains_key(&lab.id(1))).then_some(stored)
    });
    assert_eq!(after.await.timeline, Timeline(1));
    Ok(())
}
