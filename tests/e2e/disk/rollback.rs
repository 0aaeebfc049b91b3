//! Disks of a majority that are restored to an earlier image, which docs/guide/nodes.md forbids.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::lab::{Lab, run};
use muster_tests::recovery::{confirm, plan_at};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario, until};

/// Part of the log of every member that starts.
const STARTED: &str = "this node belongs to a cluster";

/// Part of the log just before etcd starts.
const ETCD_PREPARED: &str = "issued etcd's certificates";

/// Part of the warning of etcd's data.
const MIXED: &str = "a mix of both histories";

fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::remove_dir_all(to).ok();
    run("cp", &["-a", &from.display().to_string(), &to.display().to_string()])?;
    Ok(())
}

fn until_it_writes(cluster: &LabCluster, node: &str, description: &str) -> Result<()> {
    let args = ["token", "create", "--role", "worker", "--description", description];
    until(&format!("a write through {node}"), HEALTHY, || {
        let output = cluster.ctl_at(node, &args).map_err(|e| format!("{e:#}"))?;
        if output.code == Some(0) { Ok(()) } else { Err(output.err) }
    })
}

/// It is not prevented. The node with the newer data must not serve them next to the others, and
/// must say what has happened.
#[test]
fn the_node_that_was_not_restored_stops_and_says_why() {
    check("restored-majority", 1);
}

/// The restored leader may lead in the same term again. Then the entries of both logs have the same ids,
/// and only their content shows that they differ.
#[test]
fn the_same_holds_if_the_others_have_written_more_since() {
    check("restored-and-ahead", 12);
}

/// The bug: its etcd met the restored ones before the node could stop it, and took their entries.
#[test]
fn a_node_that_has_kept_running_stops_and_warns_of_the_data_of_etcd() {
    scenario("restored-while-running", |lab| {
        let mut cluster = with_older_images(lab)?;
        let [first, second, third] = ["cp-1", "cp-2", "cp-3"].map(|name| &cluster.node(name).host);
        lab.partition(&[first, second, &cluster.operator], &[third])?;
        restore_majority(&mut cluster, 12)?;
        lab.heal()?;
        let mut process = cluster.node_mut("cp-3").process.take().context("it was started")?;
        let status = process.wait_exit(HEALTHY)?;
        let log = std::fs::read_to_string(process.log())?;
        ensure!(status.code() == Some(78), "{status}: {log}");
        ensure!(log.contains("this node has the newer data") && log.contains(MIXED), "{log}");
        until_it_writes(&cluster, "cp-2", "without cp-3")?;
        let value = cluster.etcd_get("kept")?;
        ensure!(value == "restored", "etcd of the majority has the value {value}");
        let marker = disks(&cluster, "cp-3").0.join("newer-data");
        continues_alone(&mut cluster, &marker)
    });
}

/// Returns the state directory of a node, and the place of its image.
fn disks(cluster: &LabCluster, name: &str) -> (PathBuf, PathBuf) {
    let dir = cluster.node(name).host.dir();
    (dir.join("state"), dir.join("image"))
}

/// Returns a running cluster that has written more since the images of cp-1 and cp-2 were made.
fn with_older_images(lab: &Lab) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
    cluster.start_all()?;
    cluster.until_healthy()?;
    for name in cluster.names() {
        cluster.kill(&name)?;
    }
    for name in ["cp-1", "cp-2"] {
        let (state, image) = disks(&cluster, name);
        copy(&state, &image)?;
    }
    cluster.start_all()?;
    for _ in 0..3 {
        until_it_writes(&cluster, "cp-3", "forgotten")?;
    }
    cluster.until_healthy()?;
    cluster.etcd_put("kept", "newer")?;
    // cp-3 need not be of the majority that has stored it.
    eventually("the value in the log of cp-3", || {
        run(
            "grep",
            &[
                "-rq",
                "newer",
                &format!("{}/etcd/g0/member/wal", disks(&cluster, "cp-3").0.display()),
            ],
        )
    })?;
    Ok(cluster)
}

fn restore_majority(cluster: &mut LabCluster, writes_after: usize) -> Result<()> {
    ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.kill(name))?;
    for name in ["cp-1", "cp-2"] {
        let (state, image) = disks(cluster, name);
        copy(&image, &state)?;
        cluster.start(name)?;
    }
    for _ in 0..writes_after {
        until_it_writes(cluster, "cp-1", "after")?;
        eventually("a write to etcd", || cluster.etcd_put("kept", "restored"))?;
    }
    Ok(())
}

fn check(name: &str, writes_after: usize) {
    scenario(name, |lab| {
        let mut cluster = with_older_images(lab)?;
        cluster.kill("cp-3")?;
        restore_majority(&mut cluster, writes_after)?;
        stops(&mut cluster)?;
        // The reason is replicated, so it outlasts a restart of the others.
        ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.kill(name))?;
        ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.start(name))?;
        until_it_writes(&cluster, "cp-1", "after their restart")?;
        the_cluster_knows_why(&cluster)?;
        // It forgot the reason, and served until it met the others again.
        let log = stops(&mut cluster)?;
        ensure!(!log.contains(STARTED), "it has started: {log}");
        let marker = disks(&cluster, "cp-3").0.join("newer-data");
        std::fs::remove_file(&marker)?;
        // It once hung when it met the others for the second time.
        let log = stops(&mut cluster)?;
        ensure!(log.contains(STARTED), "it has not started: {log}");
        until_it_writes(&cluster, "cp-2", "without cp-3")?;
        continues_alone(&mut cluster, &marker)
    });
}

/// The bug: the node was only unreachable, and `status` advised to remove it, with the only copy of its data.
fn the_cluster_knows_why(cluster: &LabCluster) -> Result<()> {
    let status = cluster.ctl_at("cp-1", &["status", "-o", "json"])?.json()?;
    let reason = status["nodes"][2]["stopReason"].as_str().unwrap_or_default();
    ensure!(reason.contains("newer data"), "{status}");
    for line in
        ["status", "health", "describe cp-3", "logs musterd -n cp-3", "node remove cp-2 --yes"]
    {
        let output = cluster.ctl_at("cp-1", &line.split(' ').collect::<Vec<_>>())?;
        let text = format!("{}{}", output.out, output.err);
        ensure!(text.contains("newer data") && !text.contains("node remove"), "{line}: {text}");
    }
    Ok(())
}

/// Follows the advice to continue with the newer data. They must have nothing of the restored nodes.
fn continues_alone(cluster: &mut LabCluster, marker: &Path) -> Result<()> {
    ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.kill(name))?;
    std::fs::remove_file(marker)?;
    cluster.start("cp-3")?;
    let log = cluster.node("cp-3").host.dir().join("musterd.log");
    eventually("etcd to start without a leader", || {
        let log = std::fs::read_to_string(&log)?;
        let last_start = log.rsplit(STARTED).next().unwrap_or_default();
        ensure!(
            last_start.contains(ETCD_PREPARED) && last_start.contains("unit started"),
            "{last_start}"
        );
        Ok(())
    })?;
    confirm(cluster, "cp-3", &plan_at(cluster, "cp-3")?)?;
    let tokens =
        eventually("the tokens", || cluster.ctl_at("cp-3", &["token", "list"])?.success())?;
    ensure!(tokens.contains("forgotten") && !tokens.contains("without cp-3"), "{tokens}");
    let value = eventually("a read of etcd", || cluster.etcd_get("kept"))?;
    ensure!(value == "newer", "etcd has the value {value}");
    Ok(())
}

/// Starts the third node, which must stop with the reason. Returns the log of this start.
fn stops(cluster: &mut LabCluster) -> Result<String> {
    let before = std::fs::read(cluster.node("cp-3").host.dir().join("musterd.log"))?.len();
    cluster.start("cp-3")?;
    let mut process = cluster.node_mut("cp-3").process.take().context("it was started")?;
    let status = process.wait_exit(HEALTHY)?;
    let log = std::fs::read_to_string(process.log())?.split_off(before);
    ensure!(status.code() == Some(78), "{status}: {log}");
    // The comparison of states would find it too, but only after entries of both were mixed.
    ensure!(log.contains("this node has the newer data"), "it does not say why: {log}");
    ensure!(log.contains("musterctl node remove cp-3"), "it does not say what to do: {log}");
    ensure!(log.contains("run `rm ") && log.contains("/newer-data`"), "no way back: {log}");
    let names_other =
        ["node remove cp-1", "node remove cp-2"].iter().any(|advice| log.contains(advice));
    ensure!(!names_other, "it repeats the advice for a restored node: {log}");
    // Within a second, etcd appended the others' entries to its own.
    ensure!(!log.contains(ETCD_PREPARED), "it was about to start etcd: {log}");
    ensure!(!log.contains(MIXED), "it warns without a cause: {log}");
    ensure!(!log.contains("etcd=None"), "it has withdrawn the report of its etcd: {log}");
    Ok(log)
}
