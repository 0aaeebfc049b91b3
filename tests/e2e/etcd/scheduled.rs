//! Scheduled snapshots: from the configuration through the upload to a new cluster.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::machines::in_workspace;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use muster_units::units::etcd::client::snapshot;

/// Returns the names of the snapshots on a node's disk, in their order.
fn saved_on(cluster: &LabCluster, name: &str) -> Result<Vec<String>> {
    let files = fs::read_dir(cluster.node(name).host.dir().join("state/snapshots"))?;
    let names = files.flatten().map(|file| file.file_name().to_string_lossy().into_owned());
    let mut names: Vec<_> = names.filter(|name| name.ends_with("Z.db")).collect();
    names.sort();
    Ok(names)
}

/// Checks that the disk of this node alone has whole snapshots with a value. The node must be off.
fn ensure_own_snapshots(cluster: &LabCluster, name: &str, value: &[u8]) -> Result<()> {
    let saved = saved_on(cluster, name)?;
    ensure!(!saved.is_empty(), "{name} has no snapshot");
    for file in saved {
        let path = cluster.node(name).host.dir().join("state/snapshots").join(&file);
        snapshot::verify(&path)?;
        let has_value = fs::read(&path)?.windows(value.len()).any(|bytes| bytes == value);
        ensure!(has_value, "{file} of {name} lacks the value");
    }
    Ok(())
}

/// Runs a line of the shell next to `node.yaml`.
fn shell(cluster: &LabCluster, line: &str) -> Result<String> {
    let directory = cluster.config.parent().context("a directory")?;
    output_of(Command::new("sh").args(["-ec", line]).current_dir(directory))?.success()
}

#[test]
fn snapshots_are_saved_uploaded_and_pruned_and_one_restores_a_lost_cluster() {
    scenario("scheduled-snapshots", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.write_hook("upload-snapshot", "")?;
        let hook = in_workspace("deploy/upload-snapshot");
        shell(&cluster, &format!("cp '{}' .", hook.display()))?;
        shell(&cluster, "age-keygen -o key; age-keygen -y key >upload-snapshot.recipients")?;
        shell(&cluster, "echo \"url = file://$PWD/store/\" >upload-snapshot.curl")?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.etcd_put("kept", "hunter2")?;
        cluster.until_shown("etcd snapshots", "None is saved yet")?;

        let patch = "cluster: {etcd: {snapshots: {interval: 5s, keep: 2}}}";
        eventually("the schedule", || {
            cluster.ctl(&["config", "patch", "-p", patch, "--yes"])?.success()
        })?;
        // The store does not exist yet.
        cluster.until_shown("health", "upload-snapshot")?;
        cluster.until_healthy()?;
        shell(&cluster, "mkdir store")?;
        for name in cluster.names() {
            eventually("the first snapshot to be deleted, and a later one to be uploaded", || {
                let saved = saved_on(&cluster, &name)?;
                ensure!(saved.len() == 2 && !saved[0].starts_with("000001"), "{saved:?}");
                let listed = cluster.run("etcd snapshots -o json")?.json()?;
                let mut all = listed["snapshots"].as_array().into_iter().flatten();
                ensure!(all.any(|one| one["node"] == *name && one["uploaded"] == true), "{listed}");
                Ok(())
            })?;
        }

        // The data of a member without a majority displace no snapshot.
        cluster.kill("cp-2")?;
        cluster.kill("cp-3")?;
        let refusals = || {
            let log = fs::read_to_string(cluster.node("cp-1").host.dir().join("musterd.log"))?;
            anyhow::Ok(log.matches("cannot save a snapshot").count())
        };
        let saved_at_next_refusal = || {
            let before = refusals()?;
            eventually("a refusal", || (refusals()? > before).then_some(()).context("none yet"))?;
            saved_on(&cluster, "cp-1")
        };
        let (first, second) = (saved_at_next_refusal()?, saved_at_next_refusal()?);
        ensure!(first == second && first.len() == 2, "{first:?}, then {second:?}");
        eventually("the survivor to say why it saves none", || {
            let listed = cluster.ctl_at("cp-1", &["etcd", "snapshots", "-o", "json"])?.json()?;
            ensure!(listed["problems"].to_string().contains("cp-1: cannot save"), "{listed}");
            Ok(())
        })?;
        cluster.kill("cp-1")?;
        for name in cluster.names() {
            ensure_own_snapshots(&cluster, &name, b"hunter2")?;
        }

        ensure!(shell(&cluster, "cat store/* | grep -ac hunter2 || true")?.trim() == "0");
        shell(&cluster, "age -d -i key -o restored.db \"$(ls store/cp-1-* | tail -n 1)\"")?;
        let snapshot = cluster.config.with_file_name("restored.db").display().to_string();
        scenario("scheduled-restore", |lab| {
            let mut new = LabCluster::plan(lab, &ClusterPlan::of(1))?;
            new.start_with("cp-1", &new.config.clone(), &["--restore-etcd", &snapshot])?;
            new.until_healthy()?;
            ensure!(new.etcd_get("kept")? == "hunter2");
            Ok(())
        });
        Ok(())
    });
}
