//! Nodes that miss a restore or a recovery.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::disk_images::outlast_unnoticed_span;
use muster_tests::recovery::{confirm, plan_at};
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually, scenario};

use crate::live_restore::{ensure_watches_end, restore, revision, with_backup};
use crate::recovery::{cut, keep, until_kept, until_removed, until_voters};

fn start(lab: &Lab, plan: &ClusterPlan) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, plan)?;
    cluster.start_all()?;
    cluster.until_complete()?;
    Ok(cluster)
}

fn until_etcd_stops(cluster: &LabCluster, name: &str) -> Result<()> {
    eventually(&format!("the end of the etcd of {name}"), || {
        let ports = cluster.node(name).host.script("ss -Hltn")?;
        ensure!(!ports.contains(":2379"), "{ports}");
        Ok(())
    })
}

/// Waits until `health` at a node fails with this text.
fn until_reported(cluster: &LabCluster, asked: &str, text: &str) -> Result<()> {
    eventually(text, || {
        let health = cluster.ctl_at(asked, &["health", "-o", "json"])?;
        ensure!(health.code == Some(3) && health.out.contains(text), "{health:?}");
        Ok(())
    })
}

/// Waits until the worker knows only this node of the control plane.
fn until_followed(cluster: &LabCluster, survivor: &str) -> Result<()> {
    eventually(&format!("the worker to follow {survivor}"), || {
        let known = cluster.in_state("worker-1", "cat membership.json")?;
        let is_right = |name: &str| known.contains(name) == (name == survivor);
        ensure!(["cp-1", "cp-2", "cp-3"].into_iter().all(is_right), "{known}");
        Ok(())
    })
}

/// The bug: the worker stayed with the lost nodes, they went on serving, and `health` passed.
#[test]
fn a_worker_leaves_the_lost_nodes_and_makes_them_stop() {
    scenario("left-behind-majority", |lab| {
        let mut cluster = start(lab, &ClusterPlan::of(3).workers(1))?;
        keep(&cluster, "cp-1", "common")?;
        cut(lab, &cluster, &["cp-1"], &["cp-2", "cp-3", "worker-1"])?;
        let lost = ["cp-2", "cp-3"].map(|name| &cluster.node(name).host);
        lab.partition(&[&cluster.operator], &lost)?;
        confirm(&cluster, "cp-1", &plan_at(&cluster, "cp-1")?)?;

        // The lost nodes reach no survivor, only the worker.
        cluster.node("cp-1").host.freeze()?;
        lab.heal()?;
        cut(lab, &cluster, &["cp-1"], &["cp-2", "cp-3"])?;
        cluster.node("cp-1").host.thaw()?;
        until_followed(&cluster, "cp-1")?;
        for name in ["cp-2", "cp-3"] {
            until_etcd_stops(&cluster, name)?;
        }
        until_reported(&cluster, "cp-2", "the cluster was recovered without cp-2")?;
        let create = ["token", "create", "--role", "worker"];
        ensure!(cluster.ctl_at("cp-3", &create)?.code != Some(0), "the lost nodes take changes");
        until_voters(&cluster, &["cp-1"])?;

        lab.heal()?;
        ["cp-2", "cp-3"].into_iter().try_for_each(|name| until_removed(&mut cluster, name))
    });
}

/// The bug: both had the timeline 1, so the worker took the views of the second one for old ones.
#[test]
fn a_second_recovery_from_a_node_that_missed_the_first_gets_a_later_timeline() {
    scenario("two-recoveries", |lab| {
        let mut cluster = start(lab, &ClusterPlan::of(3).workers(1))?;
        keep(&cluster, "cp-2", "common")?;
        ["cp-1", "cp-2", "cp-3"].into_iter().try_for_each(|name| cluster.kill(name))?;
        cluster.start("cp-1")?;
        confirm(&cluster, "cp-1", &plan_at(&cluster, "cp-1")?)?;
        until_voters(&cluster, &["cp-1"])?;
        until_followed(&cluster, "cp-1")?;
        let first = cluster.timeline("cp-1")?;
        cluster.kill("cp-1")?;

        // No node can tell it of the first one.
        cut(lab, &cluster, &["cp-2"], &["worker-1"])?;
        cluster.start("cp-2")?;
        confirm(&cluster, "cp-2", &plan_at(&cluster, "cp-2")?)?;
        let second = eventually("the stored timeline", || {
            let timeline = cluster.timeline("cp-2")?;
            ensure!(timeline > 0);
            Ok(timeline)
        })?;
        ensure!(second > first, "the timelines are {first} and {second}");
        lab.heal()?;
        until_followed(&cluster, "cp-2")?;
        until_voters(&cluster, &["cp-2"])?;
        outlast_unnoticed_span();
        cluster.kill("cp-2")?;

        // The worker tells this one, which must still be able to continue.
        cluster.start("cp-3")?;
        until_reported(&cluster, "cp-3", "the cluster was recovered without cp-3")?;
        confirm(&cluster, "cp-3", &plan_at(&cluster, "cp-3")?)?;
        until_followed(&cluster, "cp-3")?;
        until_voters(&cluster, &["cp-3"])
    });
}

/// The bug: it served the data from before the restore until it was back.
fn check_cut_off_during_a_restore(
    name: &str,
    workers: u8,
    cut_off: fn(&Lab, &LabCluster) -> Result<()>,
) {
    scenario(name, |lab| {
        let mut cluster = start(lab, &ClusterPlan::of(3).workers(workers))?;
        let file = with_backup(lab, &mut cluster)?;
        cut_off(lab, &cluster)?;
        let line =
            ["etcd", "restore", &file, "-n", "cp-1", "--yes", "--no-wait", "--timeout", "1m"];
        eventually("the restore", || cluster.ctl_at("cp-1", &line)?.success())?;
        until_etcd_stops(&cluster, "cp-3")?;
        until_reported(&cluster, "cp-1", "cp-3 has missed the restore")?;
        until_reported(&cluster, "cp-3", "etcd was replaced without cp-3")?;
        lab.heal()?;
        cluster.until_healthy()?;
        until_kept(&cluster, "cp-3", "old")
    });
}

#[test]
fn a_worker_tells_a_node_of_the_restore_that_it_has_missed() {
    check_cut_off_during_a_restore("missed-restore-worker", 1, |lab, cluster| {
        cut(lab, cluster, &["cp-3"], &["cp-1", "cp-2"])
    });
}

#[test]
fn etcd_tells_a_node_of_the_restore_that_it_has_missed() {
    check_cut_off_during_a_restore("missed-restore-etcd", 0, |lab, cluster| {
        let own = &cluster.node("cp-3").host;
        for other in ["cp-1", "cp-2"].map(|name| &cluster.node(name).host) {
            lab.block_port(own, other, "udp dport 50000")?;
            lab.block_port(other, own, "udp dport 50000")?;
        }
        Ok(())
    });
}

/// The bug: the restore allowed for less than the recovery had raised the revision by, so watches hung.
#[test]
fn a_restore_without_data_continues_above_the_revision_of_a_recovery() {
    scenario("restore-after-recovery", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(2).expect(1))?;
        cluster.start_all()?;
        until_voters(&cluster, &["cp-1", "cp-2"])?;
        let file = with_backup(lab, &mut cluster)?;
        cluster.kill("cp-2")?;
        confirm(&cluster, "cp-1", &plan_at(&cluster, "cp-1")?)?;
        until_voters(&cluster, &["cp-1"])?;
        let seen = revision(&cluster)?;
        cluster.kill("cp-1")?;
        fs::remove_dir_all(cluster.node("cp-1").host.dir().join("state/etcd"))?;
        cluster.start("cp-1")?;
        eventually("the restore", || restore(&cluster, &file))?;
        ensure_watches_end(&cluster, &["cp-1"], seen)
    });
}
