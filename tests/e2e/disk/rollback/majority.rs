//! A majority of the control plane is restored, and all nodes answer. The newest data continue without a command.

use anyhow::{Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::disk_images::outlast_unnoticed_span;
use muster_tests::lab::LabProcess;
use muster_tests::{ClusterPlan, eventually, scenario};

use super::observed::{ObservedCluster, PREFIX, THREE};

/// A client that has seen a write which the restore is about to lose, as kubelet may have.
struct EtcdWatcher {
    process: LabProcess,
    seen: i64,
}

impl EtcdWatcher {
    fn start(observed: &ObservedCluster) -> Result<Self> {
        let seen = observed.put("cp-1", "lost")?;
        let operator = &observed.cluster.operator;
        let mut command = operator.client("sh");
        command.args(["-c", "set -a; . \"$0/etcdctl.env\"; exec etcdctl watch \"$@\""]);
        command.arg(observed.cluster.etcd_credentials()?);
        command.args(["--prefix", PREFIX, "--rev", &seen.to_string()]);
        let process = operator.spawn(command, "watch")?;
        eventually("the write in the watch", || {
            let printed = std::fs::read_to_string(process.log())?;
            ensure!(printed.contains("lost"), "{printed}");
            Ok(())
        })?;
        Ok(Self { process, seen })
    }

    /// Waits until etcd has ended the watch. No revision that it has seen may be used again.
    fn until_ended(mut self, observed: &ObservedCluster) -> Result<()> {
        self.process.wait_exit(HEALTHY)?;
        let printed = std::fs::read_to_string(self.process.log())?;
        ensure!(printed.contains("required revision has been compacted"), "{printed}");
        let revision = observed.ask_etcd("cp-1", async |etcd| etcd.status().await)?.revision;
        ensure!(revision > self.seen, "the revision went from {} to {revision}", self.seen);
        Ok(())
    }
}

/// The bug: the two older nodes served, and the newest member hung for good.
#[test]
fn of_three_images_the_newest_continues_and_watches_end() {
    scenario("restored-all", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        let mut images = Vec::new();
        for name in THREE {
            observed.put(name, name)?;
            if !images.is_empty() {
                outlast_unnoticed_span();
            }
            images.push(observed.cluster.take_image(name)?);
        }
        let watcher = EtcdWatcher::start(&observed)?;
        THREE.iter().try_for_each(|name| observed.cluster.power_off(name))?;
        images.iter().try_for_each(|image| observed.cluster.restore_image(image))?;
        observed.start_nodes(&THREE)?;
        observed.until_agreed(&THREE, &THREE)?;
        watcher.until_ended(&observed)
    });
}

#[test]
fn the_node_that_was_not_restored_continues_whether_it_ran_or_was_off() {
    scenario("restored-majority", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(3))?;
        observed.put("cp-1", "first")?;
        let images = [observed.cluster.take_image("cp-1")?, observed.cluster.take_image("cp-2")?];
        observed.write_both("cp-3", "ran")?;
        outlast_unnoticed_span();
        images.iter().try_for_each(|image| observed.cluster.restore_image(image))?;
        observed.start_nodes(&["cp-1", "cp-2"])?;
        let data = observed.until_agreed(&THREE, &["first", "ran"])?;
        ensure!(data.tokens.contains("ran"), "{data:?}");

        // Images of one moment, so that neither node knows more than the other.
        THREE.iter().try_for_each(|name| observed.cluster.power_off(name))?;
        let images = [observed.cluster.take_image("cp-2")?, observed.cluster.take_image("cp-3")?];
        observed.start_nodes(&THREE)?;
        observed.write_both("cp-1", "was off")?;
        outlast_unnoticed_span();
        THREE.iter().try_for_each(|name| observed.cluster.power_off(name))?;
        images.iter().try_for_each(|image| observed.cluster.restore_image(image))?;
        observed.start_nodes(&["cp-2", "cp-3"])?;
        observed.until("the restored majority to serve", |observed| {
            observed.tokens_on("cp-2")?;
            observed.keys_on("cp-2")
        })?;
        // Meanwhile it writes records of its own, which are no reason for a fork.
        outlast_unnoticed_span();
        observed.cluster.start("cp-1")?;
        let data = observed.until_agreed(&THREE, &["first", "ran", "was off"])?;
        ensure!(data.tokens.contains("was off"), "{data:?}");
        Ok(())
    });
}

#[test]
fn in_a_cluster_of_two_the_other_node_continues() {
    scenario("restored-one-of-two", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(2).expect(1))?;
        observed.until_agreed(&["cp-1", "cp-2"], &[])?;
        observed.put("cp-1", "before")?;
        let image = observed.cluster.take_image("cp-1")?;
        observed.write_both("cp-1", "after")?;
        outlast_unnoticed_span();
        observed.cluster.restore_image(&image)?;
        observed.cluster.start("cp-1")?;
        let data = observed.until_agreed(&["cp-1", "cp-2"], &["before", "after"])?;
        ensure!(data.tokens.contains("after"), "{data:?}");
        observed.ensure_set_aside("cp-1", "etcd", &format!("{PREFIX}before"))
    });
}

#[test]
fn a_worker_tells_the_only_control_plane_node_and_watches_end() {
    scenario("restored-only-voter", |lab| {
        let mut observed = ObservedCluster::start(lab, &ClusterPlan::of(1).workers(1))?;
        observed.put("cp-1", "before")?;
        let image = observed.cluster.take_image("cp-1")?;
        let watcher = EtcdWatcher::start(&observed)?;
        outlast_unnoticed_span();
        observed.cluster.restore_image(&image)?;
        observed.cluster.start("cp-1")?;
        observed.until_agreed(&["cp-1"], &["before"])?;
        watcher.until_ended(&observed)?;

        // The worker's memory of the lost writes must not cause a second repair.
        let timeline = observed.cluster.timeline("cp-1")?;
        observed.cluster.reboot("cp-1")?;
        observed.until_agreed(&["cp-1"], &["before"])?;
        ensure!(observed.cluster.timeline("cp-1")? == timeline, "it has recovered again");
        Ok(())
    });
}
