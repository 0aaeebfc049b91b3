//! Scheduled snapshots in an S3 bucket of `weed`, and the restore from there.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::ctl_checks::time_after;
use muster_tests::lab::LabProcess;
use muster_tests::machines::in_workspace;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::{Value, json};

const SECRET: &str = "the-secret-of-the-bucket";

/// Runs a line of the shell on the operator's machine. `s3` is curl with the credentials.
fn shell(cluster: &LabCluster, line: &str) -> Result<String> {
    let s3 =
        format!("s3() {{ curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u nodes:{SECRET} \"$@\"; }}");
    let mut command = cluster.operator.client("sh");
    output_of(command.args(["-ec", &format!("{s3}\n{line}")]).current_dir(cluster.operator.dir()))?
        .success()
}

fn start_s3(cluster: &LabCluster) -> Result<LabProcess> {
    let (host, directory) = (&cluster.operator, cluster.operator.dir().join("s3"));
    fs::create_dir(&directory)?;
    let credentials = json!([{"accessKey": "nodes", "secretKey": SECRET}]);
    let identities = json!({"identities": [{"name": "nodes", "credentials": credentials, "actions": ["Admin"]}]});
    fs::write(directory.join("s3.json"), identities.to_string())?;
    let options = "server -dir . -ip 127.0.0.1 -ip.bind 0.0.0.0 -s3 -s3.config s3.json -master.volumeSizeLimitMB 16 \
        -volume.max 20 -volume.minFreeSpace 0 -master.telemetry=false";
    let mut command = host.command(in_workspace("target/s3/weed"));
    command.args(options.split_whitespace()).current_dir(directory);
    let server = host.spawn(command, "weed")?;
    eventually("the bucket", || shell(cluster, "s3 -X PUT http://127.0.0.1:8333/backups"))?;
    Ok(server)
}

fn patch(cluster: &LabCluster, snapshots: &Value) -> Result<()> {
    let patch = json!({"cluster": {"etcd": {"snapshots": snapshots}}}).to_string();
    eventually("the patch", || {
        cluster.ctl(&["config", "patch", "-p", &patch, "--yes"])?.success().map(drop)
    })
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
        let _server = start_s3(&cluster)?;
        cluster.until_healthy()?;
        let recipient =
            shell(&cluster, "age-keygen -o key; age-keygen -o other; age-keygen -y key")?;
        let s3 = json!({
            "url": "s3://backups/etcd", "endpoint": format!("http://{}:8333", cluster.operator.address()),
            "accessKeyId": "nodes", "secretAccessKey": "wrong", "recipients": [recipient.trim()],
        });
        patch(&cluster, &json!({"interval": "5s", "s3": s3}))?;
        eventually("the refused upload in `health`", || {
            let check = cluster.health_check("etcd-snapshot-schedule")?;
            ensure!(check.result == "warning", "{check:?}");
            ensure!(check.detail.contains("s3://backups/etcd"), "{check:?}");
            Ok(())
        })?;
        ensure!(uploaded(&cluster)?.is_empty(), "a refused upload counts as done");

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
            age -d -i key -o opened.zst sealed; zstd -d opened.zst; grep -c hunter2 opened";
        shell(&cluster, stock)?;

        // With this, the bucket has the only copies.
        fs::remove_dir_all(cluster.node("cp-1").host.dir().join("state/snapshots"))?;
        cluster.etcd_put("kept", "lost")?;
        let restore = |key: &str| {
            let key = cluster.operator.dir().join(key);
            cluster
                .run(&format!("etcd restore s3://backups/etcd --yes --identity {}", key.display()))
        };
        restore("other")?.failure(1)?;
        ensure!(cluster.etcd_get("kept")? == "lost", "a refused restore has changed etcd");
        restore("key")?.success()?;
        let restored = eventually("a read", || cluster.etcd_get("kept"))?;
        ensure!(restored == "hunter2", "etcd has {restored:?}, and not the newest backup");
        // The newest upload of all may be that of a new, empty cluster.
        shell(&cluster, "s3 -X PUT http://127.0.0.1:8333/backups/etcd/new/1.db.zst.age")?;
        restore("key")?.failure(2).map(drop)
    });
}
