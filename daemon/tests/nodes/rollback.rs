//! Disks that are restored to an earlier image: of a majority, or of one follower.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures::FutureExt as _;
use muster_kit::{bounded, until};
use muster_state::ClusterState;
use muster_storage::{SLED, StoreIdentity, TypeConfig};

use crate::support::{Lab, LabOptions};

type Test = anyhow::Result<()>;

fn copy(from: &Path, to: &Path) {
    std::fs::remove_dir_all(to).ok();
    let copied = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

/// Kills a node and waits until its store is closed.
async fn kill(lab: &mut Lab, at: usize) {
    lab.kill(at);
    let identity = StoreIdentity { node: lab.id(at), cluster: lab.cluster };
    let dir = lab.nodes[at].raft_dir();
    until("the store of a killed node is closed", async || {
        muster_storage::open::<TypeConfig, ClusterState>(&dir, &identity, SLED).ok().map(drop)
    })
    .await;
}

async fn kill_all(lab: &mut Lab) {
    for at in 0..3 {
        kill(lab, at).await;
    }
}

/// Restores the disks of the first two nodes. They have written once since, the third nine times before.
/// `elections`: how often a leader was elected between the image and these writes.
async fn restore_majority(lab: &mut Lab, elections: usize) -> Test {
    let image = |lab: &Lab, at: usize| lab.nodes[at].plan.dir.join("image");
    kill_all(lab).await;
    for at in [0, 1] {
        copy(&lab.nodes[at].raft_dir(), &image(lab, at));
    }
    for election in 0..elections {
        if election > 0 {
            kill_all(lab).await;
        }
        for at in 0..3 {
            lab.restart(at).await;
        }
        lab.leader_among(&[0, 1, 2]).await;
    }
    for number in 1..=9 {
        lab.group(2).propose(lab.numbered_write(number)).await?.into_result()?;
    }
    lab.group(2).catch_up().await?;
    kill_all(lab).await;
    for at in [0, 1] {
        copy(&image(lab, at), &lab.nodes[at].raft_dir());
        lab.restart(at).await;
    }
    let leader = lab.leader_among(&[0, 1]).await;
    lab.group(leader).propose(lab.numbered_write(100)).await?.into_result()?;
    for at in [0, 1] {
        lab.group(at).catch_up().await?;
    }
    Ok(())
}

/// The third node mixed both histories: it exited later with "the task report ended", or served its
/// own state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_notices_that_the_disks_of_the_others_were_restored() -> Test {
    let mut lab = Lab::founded(LabOptions::default()).await;
    restore_majority(&mut lab, 1).await?;
    lab.restart(2).await;
    let group = lab.group(2);
    let error = bounded("the third node notices", group.wait_for_rollback()).await;
    // If both sides are in one term, its vote may be the higher one. Then it is elected first.
    let findings = ["cannot follow n", "a majority lacks entries that this node, its leader"];
    assert!(
        findings.iter().any(|found| error.starts_with(found)) && error.contains("node remove n3"),
        "{error}"
    );
    assert_eq!(lab.number(&group.state()), Some(9), "it keeps its own data");
    Ok(())
}

/// The third node has the newest log, so it may be elected. Then both others stopped, and the cluster was
/// down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_with_restored_disks_outlives_a_leader_with_the_newer_data() -> Test {
    let mut lab = Lab::founded(LabOptions::default()).await;
    // In its log is a later term than in the others', also if their election takes several rounds.
    restore_majority(&mut lab, 5).await?;
    kill_all(&mut lab).await;
    for at in [2, 0] {
        lab.restart(at).await;
    }
    let (first, third) = (lab.group(0), lab.group(2));
    // The first node votes for it, and rejects its appends.
    until("the third node was elected", async || third.is_leader().then_some(())).await;
    // Their etcds would be a majority with two histories.
    for group in [&first, &third] {
        until("the node waits beyond the limit", async || {
            tokio::time::timeout(Duration::from_millis(100), group.confirm_log(Duration::ZERO))
                .await
                .err()
        })
        .await;
    }
    lab.restart(1).await;
    bounded("the third node notices", third.wait_for_rollback()).await;
    let stopped = [first, lab.group(1)].map(|group| group.wait_for_rollback().now_or_never());
    assert_eq!(stopped, [None, None]);
    assert_eq!(lab.number(&lab.group(0).state()), Some(100));
    Ok(())
}

/// The copy of a voter's state directory lacks entries that the voter has acknowledged. When it
/// answered in the voter's place, openraft panicked on the leader, and its `musterd` ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_outlives_a_follower_that_returns_with_an_older_log() -> Test {
    let mut lab = Lab::founded(LabOptions::default()).await;
    let follower = lab.others(lab.leader().await)[0];
    let (dir, image) = (lab.nodes[follower].raft_dir(), lab.nodes[follower].plan.dir.join("image"));
    kill(&mut lab, follower).await;
    copy(&dir, &image);
    lab.restart(follower).await;
    for number in 1..=9 {
        lab.group(follower).propose(lab.numbered_write(number)).await?.into_result()?;
    }
    lab.group(follower).catch_up().await?;
    kill(&mut lab, follower).await;
    copy(&image, &dir);
    lab.restart(follower).await;
    until("the follower has the entries again", async || {
        (lab.number(&lab.group(follower).state()) == Some(9)).then_some(())
    })
    .await;
    // A node whose Raft has ended would not apply this one.
    lab.group(follower).propose(lab.numbered_write(10)).await?.into_result()?;
    for at in 0..3 {
        let state = lab.group(at).catch_up().await?;
        assert_eq!(lab.number(&state), Some(10), "read through {at}");
    }
    Ok(())
}
