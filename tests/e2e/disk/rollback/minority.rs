//! One restored node beside sound ones. The cluster repairs it without a command.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use muster_tests::disk_images::{DiskImage, outlast_unnoticed_span};
use muster_tests::{ClusterPlan, eventually, report, scenario};

use super::observed::{ObservedCluster, PREFIX, THREE};

/// Restores a directory of an image that has the first of these keys and lacks the last. The node must get a new member
/// of etcd, and keep the data of the old one.
fn is_replaced(
    observed: &mut ObservedCluster,
    (image, directory): (&DiskImage, &str),
    keys: &[&str],
) -> Result<()> {
    let node = image.node.as_str();
    let (member, earlier) = (observed.member_id(node)?, observed.cluster.set_aside(node)?);
    observed.cluster.restore_directory(image, directory)?;
    let started = Instant::now();
    observed.cluster.start(node)?;
    observed.until_agreed(&THREE, keys)?;
    report(format_args!("{node} votes again {:.1?} after its start", started.elapsed()));

    ensure!(observed.member_id(node)? != member, "{node} still votes as its old member of etcd");
    ensure!(observed.cluster.set_aside(node)? != earlier, "{node} has set nothing aside");
    observed.ensure_set_aside(node, "etcd", &format!("{PREFIX}{}", keys[0]))?;
    ensure!(observed.cluster.timeline(node)? == 0, "the sound nodes needed no recovery");
    Ok(())
}

/// The bug: its etcd ended again and again with "tocommit is out of range", and nothing named a remedy.
#[test]
fn a_restored_voter_is_replaced_and_votes_again() {
    scenario("restored-voter", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        observed.put("cp-3", "before")?;
        let image = observed.cluster.take_image("cp-3")?;
        observed.write_both("cp-3", "after")?;
        outlast_unnoticed_span();
        is_replaced(&mut observed, (&image, "state"), &["before", "after"])?;
        for sound in ["cp-1", "cp-2"] {
            ensure!(observed.cluster.set_aside(sound)?.is_empty(), "{sound} has set data aside");
        }

        // Each majority now needs its vote.
        observed.cluster.kill("cp-1")?;
        observed.write_both("cp-3", "with its vote")?;
        ensure!(observed.tokens_on("cp-3")?.contains("after"));
        Ok(())
    });
}

/// Returns Muster's leader, after it has become etcd's too.
fn leader_of_both(observed: &ObservedCluster) -> Result<String> {
    eventually("one leader of Muster and etcd", || {
        let members = observed.cluster.members()?;
        let leader = members["leader"].as_str().context("no leader")?;
        let own = observed.ask_etcd(leader, async |etcd| etcd.status().await)?;
        if own.leader == Some(own.id) {
            return Ok(leader.to_owned());
        }
        // Only etcd's leader accepts it.
        let mut moves = THREE
            .iter()
            .map(|it| observed.ask_etcd(it, async |etcd| etcd.move_leader(own.id).await));
        ensure!(moves.any(|moved| moved.is_ok()), "no member hands the lead over");
        Ok(leader.to_owned())
    })
}

#[test]
fn so_is_a_leader_a_stopped_node_and_a_node_of_which_only_etcd_went_back() {
    scenario("restored-voters", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        observed.put("cp-1", "first")?;
        let leader = leader_of_both(&observed)?;
        let other = THREE.into_iter().find(|name| *name != leader).context("no follower")?;

        let image = observed.cluster.take_image(&leader)?;
        observed.write_both(&leader, "leader")?;
        outlast_unnoticed_span();
        is_replaced(&mut observed, (&image, "state"), &["first", "leader"])?;

        observed.cluster.stop(other)?;
        let image = observed.cluster.take_image(other)?;
        observed.cluster.start(other)?;
        observed.put(other, "stopped")?;
        outlast_unnoticed_span();
        is_replaced(&mut observed, (&image, "state"), &["first", "leader", "stopped"])?;

        // After an election no member of etcd knows what the former leader had.
        let leader = leader_of_both(&observed)?;
        let image = observed.cluster.take_image(&leader)?;
        observed.put(&leader, "etcd")?;
        outlast_unnoticed_span();
        is_replaced(&mut observed, (&image, "state/etcd"), &["first", "leader", "stopped", "etcd"])
    });
}

/// No record need show it, but etcd's leader remembers what the member has acknowledged.
#[test]
fn so_is_a_node_that_went_back_by_a_moment_and_later_once_more() {
    scenario("restored-by-a-moment", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        let leader = leader_of_both(&observed)?;
        let follower = THREE.into_iter().find(|name| *name != leader).context("no follower")?;
        observed.put(follower, "before")?;
        let image = observed.cluster.take_image(follower)?;
        observed.put(follower, "after")?;
        is_replaced(&mut observed, (&image, "state"), &["before", "after"])?;

        // The image now has a member that the cluster has removed.
        observed.put(follower, "later")?;
        outlast_unnoticed_span();
        observed.cluster.restore_image(&image)?;
        observed.cluster.start(follower)?;
        observed.until_agreed(&THREE, &["before", "after", "later"]).map(drop)
    });
}

#[test]
fn a_worker_and_a_voter_return_from_before_a_rotation_of_the_cas() {
    scenario("restored-before-rotation", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3).workers(1))?;
        observed.put("cp-3", "before")?;
        let worker = observed.cluster.take_image("worker-1")?;
        let voter = observed.cluster.take_image("cp-3")?;
        observed.write_both("cp-3", "after")?;
        worker_returns(&mut observed, &worker)?;

        observed.rotate()?;
        observed.follow_rotation()?;
        worker_returns(&mut observed, &worker)?;
        is_replaced(&mut observed, (&voter, "state"), &["before", "after"])
    });
}

fn worker_returns(observed: &mut ObservedCluster, image: &DiskImage) -> Result<()> {
    observed.cluster.restore_image(image)?;
    observed.cluster.start(&image.node)?;
    // The worker passes the call on, so both sides must accept its certificate.
    observed.until("an answer through the worker", |observed| observed.tokens_on(&image.node))?;
    observed.until_agreed(&THREE, &["before", "after"])?;
    observed.cluster.ensure_nothing_was_repaired()
}
