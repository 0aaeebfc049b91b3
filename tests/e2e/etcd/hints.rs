//! The command that a message proposes works as it is printed.

use anyhow::{Context as _, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

/// The bug: the hint had no version, and with one the rollback wanted `--yes`.
#[test]
fn the_hint_of_a_failed_change_takes_it_back() {
    scenario("hint-rollback", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let patch = "machine: {sysctls: {net.ipv4.no_such_key: '1'}}";
        let failed = cluster.ctl(&["config", "patch", "-p", patch, "--wait", "--no-preview"])?;
        ensure!(failed.code == Some(1), "{failed:?}");
        let (_, hint) = failed.err.rsplit_once("try: musterctl ").context("no hint")?;
        cluster.run(hint.trim())?.success()?;
        let config = cluster.run("config get")?.success()?;
        ensure!(!config.contains("no_such_key"), "{config}");
        Ok(())
    });
}

/// The bug: the node was only unreachable, and `status` advised to remove it.
#[test]
fn a_node_that_finds_its_store_damaged_leaves_the_reason() {
    scenario("hint-damaged", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.stop("cp-3")?;
        let mark = cluster.node("cp-3").host.dir().join("state/raft/store.json");
        let sound = std::fs::read(&mark)?;
        std::fs::write(&mark, "damaged")?;
        cluster.start("cp-3")?;
        cluster.until_shown("status", "cp-3 has stopped itself")?;
        let status = cluster.run("status")?;
        let text = format!("{}{}", status.out, status.err);
        ensure!(text.contains("store.json") && !text.contains("node remove"), "{text}");

        let mut process = cluster.node_mut("cp-3").process.take().context("it was started")?;
        process.wait_exit(muster_tests::cluster::HEALTHY)?;
        std::fs::write(&mark, sound)?;
        cluster.start("cp-3")?;
        cluster.until_healthy()?;
        eventually("the record of its start", || {
            let events = cluster.run("events -n cp-3")?.success()?;
            ensure!(events.rfind("node-started") > events.rfind("node-stopped"), "{events}");
            Ok(())
        })?;
        cluster.kill("cp-3")?;
        let status = cluster.run("status -o json")?.json()?;
        ensure!(status["nodes"][2]["stopReason"].is_null(), "the reason is old: {status}");
        Ok(())
    });
}
