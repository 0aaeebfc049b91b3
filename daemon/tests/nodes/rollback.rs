//! Disks that are restored to an earlier image: of a majority, or of one follower.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use muster_kit::until;
use muster_state::command::MemberReport;
use muster_state::{ClusterState, Command as StateCommand};
use muster_storage::{SLED, StoreIdentity, TypeConfig};
use tokio::time::timeout;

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

fn image(lab: &Lab, at: usize) -> PathBuf {
    lab.nodes[at].plan.dir.join("image")
}

/// Makes an image of every disk, then writes nine times.
/// `elections`: how often a leader is elected between the images and these writes.
async fn write_after_images(lab: &mut Lab, elections: usize) -> Test {
    kill_all(lab).await;
    for at in 0..3 {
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
    Ok(())
}

/// Takes a checkpoint and reports it, as every node does after a change of the state.
async fn report_checkpoint(lab: &Lab, at: usize) -> Test {
    let group = lab.group(at);
    group.propose(StateCommand::Checkpoint).await?.into_result()?;
    let checkpoint = group.catch_up().await?.checkpoint();
    let StateCommand::Report(report) = lab.numbered_write(0) else { unreachable!() };
    let (node, addresses) = (lab.id(at), vec![lab.nodes[at].plan.address]);
    let report = MemberReport { node, addresses, checkpoint, ..report };
    group.propose(StateCommand::Report(report)).await?.into_result()?;
    // A node stores what it has applied with its next write.
    for _ in 0..3 {
        group.propose(StateCommand::Barrier).await?.into_result()?;
        group.catch_up().await?;
    }
    Ok(())
}

/// Gives the logs of the first two nodes later terms, so that they do not elect the third.
async fn raise_terms(lab: &mut Lab) {
    for _ in 0..4 {
        let leader = lab.leader_among(&[0, 1]).await;
        kill(lab, leader).await;
        lab.restart(leader).await;
    }
}

/// Starts killed nodes from their images. They write once.
async fn restore(lab: &mut Lab, nodes: &[usize]) -> Test {
    for &at in nodes {
        copy(&image(lab, at), &lab.nodes[at].raft_dir());
        lab.restart(at).await;
    }
    let leader = lab.leader_among(nodes).await;
    lab.group(leader).propose(lab.numbered_write(100)).await?.into_result()?;
    for &at in nodes {
        lab.group(at).catch_up().await?;
    }
    Ok(())
}

/// Restores the disks of the first two nodes. The third has the newer data, and is off.
async fn restore_majority(lab: &mut Lab, elections: usize) -> Test {
    write_after_images(lab, elections).await?;
    kill_all(lab).await;
    restore(lab, &[0, 1]).await
}

/// Waits until a node that has not confirmed its log knows a conflict.
async fn until_conflict(lab: &Lab, at: usize) {
    until("the node waits beyond the limit", async || {
        timeout(Duration::from_millis(100), lab.group(at).confirm_log(Duration::ZERO)).await.err()
    })
    .await;
}

/// Waits until a node has rejected another one, or was rejected by it.
async fn until_apart(lab: &Lab, at: usize) {
    until("the node notices the other history", async || {
        lab.group(at).conflicting_peers().pop_first()
    })
    .await;
}

/// `first` has rejected the leader `newer`. Starts `second`: the two keep their history, and go on.
async fn majority_goes_on(lab: &mut Lab, newer: usize, [first, second]: [usize; 2]) -> Test {
    lab.restart(second).await;
    lab.leader_among(&[first, second]).await;
    assert_eq!(lab.number(&lab.group(newer).state()), Some(9), "it keeps its own data");
    let first = lab.group(first);
    lab.kill(newer);
    let state = until("the others have a leader", async || first.catch_up().await.ok()).await;
    assert_eq!(lab.number(&state), Some(100));
    first.propose(lab.numbered_write(101)).await?.into_result()?;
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
    until_apart(&lab, 2).await;
    assert_eq!(lab.number(&group.state()), Some(9), "it keeps its own data");
    assert_only_third_conflicts(&lab).await;
    Ok(())
}

/// The bug: a snapshot replaced its data between the first rejection and its stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_takes_no_snapshot_from_a_leader_that_it_has_rejected() -> Test {
    let mut lab = Lab::founded(LabOptions { snapshot_every: 60, ..LabOptions::default() }).await;
    restore_majority(&mut lab, 1).await?;
    raise_terms(&mut lab).await;
    lab.group(0).propose(lab.numbered_write(101)).await?.into_result()?;
    lab.restart(2).await;
    until_conflict(&lab, 2).await;
    for number in 102..250 {
        lab.group(0).propose(lab.numbered_write(number)).await?.into_result()?;
    }
    // The leader tries the node again several times meanwhile.
    let continued = timeout(Duration::from_secs(2), lab.group(2).confirm_log(Duration::ZERO)).await;
    assert!(continued.is_err(), "it has taken the other history");
    until_apart(&lab, 2).await;
    assert_eq!(lab.number(&lab.group(2).state()), Some(9), "it keeps its own data");
    Ok(())
}

/// The bug: the others had purged every entry that the node could compare, and a snapshot replaced its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_notices_restored_disks_by_a_snapshot_alone() -> Test {
    let mut lab = Lab::founded(LabOptions { snapshot_every: 60, ..LabOptions::default() }).await;
    write_after_images(&mut lab, 1).await?;
    report_checkpoint(&lab, 2).await?;
    kill_all(&mut lab).await;
    restore(&mut lab, &[0, 1]).await?;
    raise_terms(&mut lab).await;
    for number in 101..250 {
        lab.group(0).propose(lab.numbered_write(number)).await?.into_result()?;
    }
    lab.restart(2).await;
    until_apart(&lab, 2).await;
    assert_eq!(lab.number(&lab.group(2).state()), Some(9), "it keeps its own data");
    assert_only_third_conflicts(&lab).await;
    Ok(())
}

/// Compares the histories of each pair, in both directions.
async fn assert_only_third_conflicts(lab: &Lab) {
    for from in 0..3 {
        for to in lab.others(from) {
            let compare = async || lab.group(from).conflicts_with(lab.id(to)).await.ok();
            let conflicts = until("the other node answers", compare).await;
            assert_eq!(conflicts, from == 2 || to == 2, "{from} asks {to}");
        }
    }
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
    // The first node votes for it, and rejects its appends.
    until("the third node was elected", async || lab.group(2).is_leader().then_some(())).await;
    // Their etcds would be a majority with two histories.
    for at in [0, 2] {
        until_conflict(&lab, at).await;
    }
    majority_goes_on(&mut lab, 2, [0, 1]).await
}

/// The bug: its commits from before the restore counted as proof of a majority, and all three nodes stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_with_restored_disks_outlives_its_former_leader() -> Test {
    let mut lab = Lab::founded(LabOptions::default()).await;
    // The others do not reach its term, so they cannot depose it.
    write_after_images(&mut lab, 5).await?;
    let leader = lab.leader().await;
    let others = lab.others(leader);
    for &at in &others {
        kill(&mut lab, at).await;
    }
    lab.isolate(leader);
    restore(&mut lab, &others).await?;
    for &at in &others {
        kill(&mut lab, at).await;
    }
    lab.heal(leader);
    lab.restart(others[0]).await;
    until_conflict(&lab, others[0]).await;
    majority_goes_on(&mut lab, leader, [others[0], others[1]]).await
}

/// The copy of a voter's state directory lacks entries that the voter has acknowledged. When it
/// answered in the voter's place, openraft panicked on the leader, and its `musterd` ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_outlives_a_follower_that_returns_with_an_older_log() -> Test {
    let mut lab = Lab::founded(LabOptions::default()).await;
    let follower = lab.others(lab.leader().await)[0];
    let (dir, image) = (lab.nodes[follower].raft_dir(), image(&lab, follower));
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

/// The bug: it accepted heartbeats at a position in the common part of the logs. So the leader seemed to have a
/// majority, while no write was committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_rejects_the_entries_of_its_leader_is_no_part_of_its_majority() -> Test {
    let mut lab = Lab::founded(LabOptions::default()).await;
    for _ in 0..300 {
        lab.group(0).propose(StateCommand::Barrier).await?.into_result()?;
    }
    restore_majority(&mut lab, 1).await?;
    raise_terms(&mut lab).await;
    let leader = lab.leader_among(&[0, 1]).await;
    lab.restart(2).await;
    until_conflict(&lab, 2).await;
    kill(&mut lab, 1 - leader).await;
    until("the leader steps down", async || (!lab.group(leader).is_leader()).then_some(())).await;
    Ok(())
}
