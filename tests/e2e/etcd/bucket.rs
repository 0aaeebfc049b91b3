//! Scheduled snapshots in an S3 bucket of `weed`, and the restore from there.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::CommandOutput;
use muster_tests::ctl_checks::time_after;
use muster_tests::s3::{self, SECRET};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use serde_json::{Value, json};

fn shell(cluster: &LabCluster, line: &str) -> Result<String> {
    s3::shell(&cluster.operator, line)
}

/// Writes a private key to a file, and returns the public one. Only from age 1.4 on are keys post-quantum by default.
fn new_key(cluster: &LabCluster, file: &str, is_post_quantum: bool) -> Result<String> {
    let line = format!("age-keygen -pq={is_post_quantum} -o {file}; age-keygen -y {file}");
    Ok(shell(cluster, &line)?.trim().to_owned())
}

fn patch(cluster: &LabCluster, snapshots: &Value) -> Result<()> {
    let patch = json!({"cluster": {"etcd": {"snapshots": snapshots}}}).to_string();
    eventually("the patch", || {
        cluster.ctl(&["config", "patch", "-p", &patch, "--yes"])?.success().map(drop)
    })
}

fn bucket(cluster: &LabCluster, secret: &str, recipients: &[&str]) -> Value {
    json!({
        "url": "s3://backups/etcd", "endpoint": format!("http://{}:8333", cluster.operator.address()),
        "accessKeyId": "nodes", "secretAccessKey": secret, "recipients": recipients,
    })
}

fn set_recipients(cluster: &LabCluster, recipients: &[&str]) -> Result<CommandOutput> {
    let patch = json!({"cluster": {"etcd": {"snapshots": {"s3": {"recipients": recipients}}}}});
    cluster.ctl(&["config", "patch", "-p", &patch.to_string(), "--yes"])
}

fn restore(cluster: &LabCluster, key: &str) -> Result<CommandOutput> {
    let key = cluster.operator.dir().join(key);
    cluster.run(&format!("etcd restore s3://backups/etcd --yes --identity {}", key.display()))
}

/// Returns the times of the snapshots that the node takes for uploaded.
fn uploaded(cluster: &LabCluster) -> Result<Vec<String>> {
    let listed = cluster.run("etcd snapshots -o json")?.json()?;
    let snapshots = listed["snapshots"].as_array().context("no list of snapshots")?;
    let uploaded = snapshots.iter().filter(|one| one["uploaded"] == true);
    uploaded.map(|one| Ok(one["time"].as_str().context("no time")?.to_owned())).collect()
}

/// Writes the key `kept`, and waits for the upload of a later snapshot.
fn back_up(cluster: &LabCluster, value: &str) -> Result<()> {
    cluster.etcd_put("kept", value)?;
    let written = time_after(Duration::ZERO);
    eventually("an upload", || {
        let times = uploaded(cluster)?;
        ensure!(times.iter().any(|time| *time > written), "none of {times:?} is after {written}");
        Ok(())
    })
}

#[test]
fn snapshots_reach_a_bucket_encrypted_and_one_command_restores_the_newest() {
    scenario("s3", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        let _server = s3::start(&cluster.operator)?;
        cluster.until_healthy()?;
        let recipient = new_key(&cluster, "key", true)?;
        let classic = new_key(&cluster, "other", false)?;
        let own = cluster.operator.dir().join("own");
        let own = cluster.run(&format!("os recovery-key {}", own.display()))?.success()?;
        let s3 = bucket(&cluster, "wrong", &[&recipient, own.trim()]);
        patch(&cluster, &json!({"interval": "5s", "s3": s3}))?;
        eventually("the refused upload in `health`", || {
            let check = cluster.health_check("etcd-snapshot-schedule")?;
            ensure!(check.result == "warning", "{check:?}");
            ensure!(check.detail.contains("s3://backups/etcd"), "{check:?}");
            Ok(())
        })?;
        ensure!(uploaded(&cluster)?.is_empty(), "a refused upload counts as done");
        let private = shell(&cluster, "tail -n 1 key")?;
        for second in [&classic, private.trim()] {
            let refused = set_recipients(&cluster, &[&recipient, second])?;
            let shown = format!("{refused:?}");
            ensure!(refused.code != Some(0) && shown.contains("s3.recipients"), "{shown}");
            ensure!(shown.len() < 1000 && !shown.contains(&private[20..40]), "{shown}");
        }

        patch(&cluster, &json!({"s3": {"secretAccessKey": SECRET}}))?;
        back_up(&cluster, "an older value")?;
        back_up(&cluster, "hunter2")?;
        patch(&cluster, &json!({"interval": "off"}))?;
        cluster.until_health_check("etcd-snapshot-schedule", "ok")?;
        let revealed = cluster.run("config get --show-secrets")?.success()?;
        ensure!(revealed.contains(SECRET), "the searches below could not find the secret");
        for line in [
            "config get",
            "config get -n cp-1",
            "config history",
            "logs musterd -n cp-1 --tail all",
        ] {
            cluster.ensure_hidden(SECRET, line, &[0])?;
        }
        let stock = "key=$(s3 'http://127.0.0.1:8333/backups?list-type=2' | grep -Po '<Key>\\K[^<]+' | tail -n 1)
            s3 -o sealed \"http://127.0.0.1:8333/backups/$key\"
            age -d -i key -o opened.zst sealed; zstd -d opened.zst; grep -c hunter2 opened
            age -d -i own sealed | cmp - opened.zst";
        shell(&cluster, stock)?;
        let bundle = cluster.operator.dir().join("bundle");
        cluster.run(&format!("debug bundle {} --recipient {recipient}", bundle.display()))?;
        shell(&cluster, "age -d -i key bundle | tar -tz | grep summary.txt")?;

        // With this, the bucket has the only copies.
        fs::remove_dir_all(cluster.node("cp-1").host.dir().join("state/snapshots"))?;
        cluster.etcd_put("kept", "lost")?;
        restore(&cluster, "other")?.failure(1)?;
        ensure!(cluster.etcd_get("kept")? == "lost", "a refused restore has changed etcd");
        restore(&cluster, "key")?.success()?;
        let restored = eventually("a read", || cluster.etcd_get("kept"))?;
        ensure!(restored == "hunter2", "etcd has {restored:?}, and not the newest backup");
        // The newest upload of all may be that of a new, empty cluster.
        shell(&cluster, "s3 -X PUT http://127.0.0.1:8333/backups/etcd/new/1.db.zst.age")?;
        restore(&cluster, "key")?.failure(2).map(drop)
    });
}

/// The bug: the node sent the same snapshot again and again, and never took it for uploaded.
#[test]
fn a_snapshot_counts_as_uploaded_although_old_ones_cannot_be_deleted() {
    scenario("s3-retention", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        let _server = s3::start(&cluster.operator)?;
        cluster.until_healthy()?;
        let key = cluster.operator.dir().join("key");
        let recipient = cluster.run(&format!("os recovery-key {}", key.display()))?.success()?;
        let mut s3 = bucket(&cluster, SECRET, &[recipient.trim()]);
        s3["accessKeyId"] = "writer".into();
        patch(&cluster, &json!({"interval": "5s", "s3": s3}))?;
        back_up(&cluster, "a value")?;
        let check = cluster.until_health_check("etcd-snapshot-schedule", "warning")?;
        ensure!(check.detail.contains("retention: off"), "{check:?}");
        patch(&cluster, &json!({"s3": {"retention": "off"}}))?;
        cluster.until_health_check("etcd-snapshot-schedule", "ok").map(drop)
    });
}

#[test]
fn an_upload_of_the_last_release_restores_and_post_quantum_keys_wait_for_the_end_of_the_upgrade() {
    scenario("s3-upgrade", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.node_mut("cp-1").version = DaemonVersion::Previous;
        cluster.start_all()?;
        let _server = s3::start(&cluster.operator)?;
        cluster.until_complete()?;
        let old = new_key(&cluster, "old", false)?;
        let new = new_key(&cluster, "new", true)?;
        shell(&cluster, "cat new old >both")?;
        let restores = |cluster: &LabCluster, value: &str, wrong_key: &str| {
            cluster.etcd_put("kept", "lost")?;
            restore(cluster, wrong_key)?.failure(1)?;
            restore(cluster, "both")?.success()?;
            let restored = eventually("a read", || cluster.etcd_get("kept"))?;
            ensure!(restored == value, "etcd has {restored:?}, and not {value:?}");
            Ok(())
        };
        let back_up_once = |cluster: &LabCluster, value: &str| {
            patch(cluster, &json!({"interval": "5s"}))?;
            back_up(cluster, value)?;
            patch(cluster, &json!({"interval": "off"}))?;
            cluster.until_health_check("etcd-snapshot-schedule", "ok").map(drop)
        };
        patch(&cluster, &json!({"s3": bucket(&cluster, SECRET, &[&old])}))?;
        back_up_once(&cluster, "by the last release")?;

        cluster.stop("cp-1")?;
        cluster.node_mut("cp-1").version = DaemonVersion::Current;
        cluster.start("cp-1")?;
        cluster.until_complete()?;
        restores(&cluster, "by the last release", "new")?;
        back_up_once(&cluster, "for the old key")?;
        restores(&cluster, "for the old key", "new")?;

        let mut document = cluster.document()?;
        document["machine"]["systemDiskEncryption"] = json!({"recoveryKeys": [new]});
        let node_file = cluster.operator.dir().join("encrypted.yaml");
        cluster.write_config(&node_file, &document)?;
        let replace = format!("os config --file {} -n cp-1", node_file.display());
        for refused in [set_recipients(&cluster, &[&new])?, cluster.run(&replace)?] {
            let message = refused.failure(1)?;
            ensure!(message.contains("upgrade finish"), "{message}");
        }
        cluster.run("upgrade finish --yes")?.success()?;
        set_recipients(&cluster, &[&new])?.success()?;
        back_up_once(&cluster, "for the new key")?;
        restores(&cluster, "for the new key", "old")
    });
}
