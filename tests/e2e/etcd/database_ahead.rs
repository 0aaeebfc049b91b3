//! `musterctl recover` from a survivor whose database of etcd is ahead of its log, as after a power cut.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use muster_tests::recovery::{confirm, plan_at};
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually, scenario};
use serde_json::Value;

use crate::live_restore::{ensure_watches_end, revision};
use crate::recovery::{keep, until_kept, until_voters};

const ALL: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

const LOG: &str = "member/wal/0000000000000000-0000000000000000.wal";

/// The bug: etcd 3.5 wrote a log with a gap, and never started again.
#[test]
fn etcd_continues_from_its_database() {
    scenario("recover-ahead", |lab| {
        let plan = ClusterPlan::of(3).expect(1).newer_etcd(&ALL);
        recover_from_database(lab, &plan, |cluster, plan| confirm(cluster, "cp-2", plan))
    });
}

#[test]
fn a_power_cut_between_the_new_log_and_the_change_of_the_database_loses_nothing() {
    scenario("recover-ahead-cut", |lab| {
        recover_from_database(lab, &ClusterPlan::of(3).expect(1), |cluster, plan| {
            let data = survivors_data(cluster);
            // This cannot be removed like a file, so the recovery stops there.
            let obstacle = data.join("member/snap/obstacle.snap.db");
            fs::create_dir(&obstacle)?;
            confirm(cluster, "cp-2", plan)?;
            eventually("the new log", || {
                ensure!(fs::metadata(data.join(LOG))?.len() < 1000);
                Ok(())
            })?;
            cluster.kill("cp-2")?;
            fs::remove_dir(&obstacle)?;
            cluster.start("cp-2")
        })
    });
}

/// The survivor is cp-2: no restore could compute the id of a member that has joined.
fn survivors_data(cluster: &LabCluster) -> PathBuf {
    cluster.node("cp-2").host.dir().join("state/etcd/g0")
}

fn recover_from_database(
    lab: &Lab,
    plan: &ClusterPlan,
    carry_out: impl FnOnce(&mut LabCluster, &Value) -> Result<()>,
) -> Result<()> {
    let mut cluster = LabCluster::plan(lab, plan)?;
    let seen = lose_end_of_log(&mut cluster)?;
    cluster.start("cp-2")?;
    let plan = plan_at(&cluster, "cp-2")?;
    let inventory = cluster.ctl_at("cp-2", &["recover", "-o", "json"])?.json()?;
    carry_out(&mut cluster, &plan)?;

    until_voters(&cluster, &["cp-2"])?;
    until_kept(&cluster, "cp-2", "last")?;
    ensure_watches_end(&cluster, &["cp-2"], seen)?;
    let copy = cluster.node("cp-2").host.dir().join("state/etcd-before-recovery.snapshot");
    ensure!(contains(&copy, "the last write")?);
    let nodes = inventory["nodes"].as_array().context("nodes")?;
    let index = nodes.iter().find_map(|node| node["etcd"]["index"].as_i64());
    // Each revision has taken an entry.
    ensure!(index >= Some(seen), "the newest survivor is chosen by its log alone: {inventory}");

    fs::remove_dir_all(cluster.node("cp-3").host.dir().join("state"))?;
    cluster.start("cp-3")?;
    until_voters(&cluster, &ALL[1..])?;
    until_kept(&cluster, "cp-3", "last")?;
    cluster.kill("cp-2")?;
    cluster.start("cp-2")?;
    until_voters(&cluster, &ALL[1..])?;
    keep(&cluster, "cp-3", "new")
}

/// Cuts the power of all nodes. The survivor's log loses a join and some writes. Returns the last revision.
fn lose_end_of_log(cluster: &mut LabCluster) -> Result<i64> {
    let data = survivors_data(cluster);
    cluster.start("cp-1")?;
    until_voters(cluster, &ALL[..1])?;
    cluster.start("cp-2")?;
    until_voters(cluster, &ALL[..2])?;
    keep(cluster, "cp-2", "first")?;
    let log = fs::read(data.join(LOG))?;

    cluster.start("cp-3")?;
    until_voters(cluster, &ALL)?;
    (0..30).try_for_each(|_| cluster.etcd_put("kept", "between"))?;
    keep(cluster, "cp-2", "last")?;
    let seen = revision(cluster)?;
    // A commit of the database is complete once a later one has begun.
    for marker in ["the last write", "the very last write"] {
        cluster.etcd_put("marker", marker)?;
        eventually("the commit", || {
            ensure!(contains(&data.join("member/snap/db"), marker)?);
            Ok(())
        })?;
    }
    ALL.into_iter().try_for_each(|name| cluster.kill(name))?;
    fs::write(data.join(LOG), log)?;
    Ok(seen)
}

fn contains(file: &Path, text: &str) -> Result<bool> {
    Ok(fs::read(file)?.windows(text.len()).any(|bytes| bytes == text.as_bytes()))
}
