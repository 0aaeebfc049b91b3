//! Backups and snapshots in an S3 bucket of `weed`, and the commands that read them.

mod providers;

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::ctl_checks::time_after;
use muster_tests::lab::{Lab, LabProcess};
use muster_tests::s3::{self, SECRET};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use serde_json::{Value, json};

const BACKUP: &str = ".backup.tar.zst.age";
const SNAPSHOT: &str = ".db.zst.age";

fn shell(cluster: &LabCluster, line: &str) -> Result<String> {
    s3::shell(&cluster.operator, line)
}

/// Runs `musterctl` in the operator's directory, with these variables and no others of AWS.
fn ctl(cluster: &LabCluster, variables: &[(&str, String)], line: &str) -> Result<CommandOutput> {
    let home = cluster.operator.dir();
    let mut command = cluster.operator.client(binary("musterctl")?);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("MUSTER_CONFIG", home.join("contexts")).env("HOME", home).current_dir(home);
    command.envs(variables.iter().cloned()).args(line.split(' '));
    output_of(command.arg("--endpoint").arg(cluster.node("cp-1").host.ip().to_string()))
}

/// Starts the planned cluster of one node, and the server.
fn start(cluster: &mut LabCluster) -> Result<LabProcess> {
    cluster.start_all()?;
    let server = s3::start(&cluster.operator)?;
    cluster.until_healthy()?;
    Ok(server)
}

/// Plans a cluster that has no key for backups, like one from an earlier release.
fn without_key(lab: &Lab) -> Result<LabCluster> {
    let cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
    let path = cluster.context().join("context.yaml");
    let mut context: Value = serde_saphyr::from_str(&fs::read_to_string(&path)?)?;
    let removed = context.as_object_mut().and_then(|it| it.remove("owedBackupKey"));
    ensure!(removed.is_some(), "the context has no key to remove");
    fs::write(path, context.to_string())?;
    Ok(cluster)
}

/// Applies settings of the bucket, and fails if their test does.
fn apply(cluster: &LabCluster, s3: &Value) -> Result<CommandOutput> {
    let patch = json!({"cluster": {"etcd": {"snapshots": {"s3": s3}}}}).to_string();
    cluster.ctl(&["config", "patch", "-p", &patch, "--yes", "--wait"])
}

/// Returns the keys of the objects with this ending, oldest first.
fn stored(cluster: &LabCluster, ending: &str) -> Result<Vec<String>> {
    Ok(s3::objects(&cluster.operator)?.into_iter().filter(|key| key.ends_with(ending)).collect())
}

/// Checks that `etcd restore` brings this value back.
fn restores(cluster: &LabCluster, key: &str, value: &str) -> Result<()> {
    cluster.etcd_put("kept", "lost")?;
    restore(cluster, key)?.success()?;
    let restored = eventually("a read", || cluster.etcd_get("kept"))?;
    ensure!(restored == value, "etcd has {restored:?}, and not {value:?}");
    Ok(())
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
    let mut settings = s3::settings(&cluster.operator);
    (settings["secretAccessKey"], settings["recipients"]) = (secret.into(), recipients.into());
    settings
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
        let _server = start(&mut cluster)?;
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
        let stock = "key=$(s3 'http://127.0.0.1:8333/backups?list-type=2' | grep -Po '<Key>\\K[^<]+db.zst.age' | tail -n 1)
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
        restores(&cluster, "key", "hunter2")?;
        // The newest upload of all may be that of a new, empty cluster.
        shell(&cluster, "s3 -X PUT http://127.0.0.1:8333/backups/etcd/new/1.db.zst.age")?;
        restore(&cluster, "key")?.failure(2).map(drop)
    });
}

#[test]
fn scheduled_uploads_are_backups_that_open_without_the_cluster() {
    scenario("s3-backups", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let _server = start(&mut cluster)?;
        let host = &cluster.operator;
        cluster.etcd_put("kept", "hunter2")?;
        apply(&cluster, &s3::settings(host))?.success()?;
        let first =
            eventually("the first upload", || stored(&cluster, BACKUP)?.pop().context("none"))?;
        ensure!(s3::objects(host)? == [first.clone()], "{:?}", s3::objects(host)?);
        let url = format!("s3://backups/{first}");
        let stock = format!(
            "s3 {}/backups/{first} | age -d -i init/backup.key | zstd -d | tar -x; grep -c hunter2 etcd.snapshot",
            s3::endpoint(host)
        );
        shell(&cluster, &stock)?;
        let verified = ctl(&cluster, &[], "backup verify --identity init/backup.key -o json")?;
        ensure!(verified.json()?["location"] == url);

        // The role `backup` takes one, and cannot read the bucket.
        let made = ctl(&cluster, &[], "operator keygen cron.key -o json")?.json()?;
        let key = made["publicKey"].as_str().context("no key")?;
        ctl(&cluster, &[], &format!("operator add cron --key {key} --role backup --out cron"))?
            .success()?;
        ctl(&cluster, &[], "context add cron --key cron.key --name cron")?.success()?;
        cluster.etcd_put("kept", "later")?;
        eventually("a new second", || {
            ensure!(!first.contains(&time_after(Duration::ZERO)[11..19].replace(':', "")));
            Ok(())
        })?;
        let taken = ctl(&cluster, &[], "backup --context cron -o json")?.json()?;
        ctl(&cluster, &[], "backup list s3://backups --context cron")?.failure(1)?;
        ctl(&cluster, &[], "context use lab")?.success()?;
        restores(&cluster, "init/backup.key", "later")?;

        // Neither another cluster nor the lack of this one changes what the URL of its directory means.
        let foreign = format!("etcd/other-0123/20990101T000000Z-cp-9{SNAPSHOT}");
        shell(&cluster, &format!("s3 -X PUT {}/backups/{foreign}", s3::endpoint(host)))?;
        let verified = ctl(&cluster, &[], "backup verify --identity init/backup.key -o json")?;
        ensure!(verified.json()?["location"] == taken["url"]);
        let variables = s3::environment(host);
        cluster.kill("cp-1")?;
        let verify = |url: &str| {
            ctl(
                &cluster,
                &variables,
                &format!("backup verify {url} --identity init/backup.key -o json"),
            )
        };
        let directory = url.rsplit_once('/').context("no directory")?.0;
        ensure!(verify(directory)?.json()?["location"] == taken["url"]);
        ensure!(verify(&url)?.json()?["location"] == url);
        verify("s3://backups/etcd")?.failure(2)?;
        let only_snapshots = verify("s3://backups/etcd/other-0123")?.failure(1)?;
        ensure!(only_snapshots.contains("etcd restore"), "{only_snapshots}");
        let listed = ctl(&cluster, &variables, "backup list s3://backups -o json")?.json()?;
        let [oldest, newest, other] = &listed["backups"].as_array().context("no list")?[..] else {
            anyhow::bail!("{listed}");
        };
        ensure!(oldest["url"] == url && oldest["kind"] == "backup" && oldest["node"] == "cp-1");
        ensure!(newest["url"] == taken["url"] && newest["bytes"] == taken["bytes"], "{newest}");
        ensure!(other["kind"] == "snapshot" && other["cluster"] == "other-0123", "{other}");
        ensure!(other["time"] == "2099-01-01T00:00:00.000Z", "{other}");
        Ok(())
    });
}

#[test]
fn the_recipients_of_snapshots_get_backups_only_once_an_admin_says_so() {
    scenario("s3-switch", |lab| {
        let mut cluster = without_key(lab)?;
        let _server = start(&mut cluster)?;
        let unsealable = apply(&cluster, &s3::settings(&cluster.operator))?.failure(1)?;
        ensure!(unsealable.contains("backup key"), "{unsealable}");
        let recipient = new_key(&cluster, "old", false)?;
        patch(&cluster, &json!({"interval": "5s", "s3": {"recipients": [recipient]}}))?;
        back_up(&cluster, "in a snapshot")?;
        patch(&cluster, &json!({"interval": "off"}))?;
        ensure!(stored(&cluster, BACKUP)?.is_empty(), "the old key has got a backup");
        cluster.until_health_check("backup-key", "warning")?;
        ensure!(cluster.run("health")?.out.contains("musterctl backup key"));

        // Readers know this key, and could forge a backup for it.
        ctl(&cluster, &[], "backup key old")?.failure(1)?;

        // Each key gets its own kind.
        cluster.etcd_put("kept", "in a backup")?;
        ctl(&cluster, &[], "backup key new")?.success()?;
        eventually("a backup", || stored(&cluster, BACKUP)?.pop().context("none"))?;
        ctl(&cluster, &[], "backup verify --identity old")?.failure(1)?;
        restores(&cluster, "old", "in a snapshot")?;
        restores(&cluster, "new", "in a backup")?;

        patch(&cluster, &json!({"s3": {"recipients": null}}))?;
        let snapshots = stored(&cluster, SNAPSHOT)?;
        patch(&cluster, &json!({"interval": "5s"}))?;
        back_up(&cluster, "after the switch")?;
        ensure!(stored(&cluster, SNAPSHOT)? == snapshots, "snapshots still arrive");
        cluster.until_health_check("backup-key", "ok").map(drop)
    });
}

/// The bug: the node sent the same snapshot again and again, and never took it for uploaded.
#[test]
fn a_snapshot_counts_as_uploaded_although_old_ones_cannot_be_deleted() {
    scenario("s3-retention", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let _server = start(&mut cluster)?;
        let key = cluster.operator.dir().join("key");
        let recipient = cluster.run(&format!("os recovery-key {}", key.display()))?.success()?;
        let mut s3 = bucket(&cluster, SECRET, &[recipient.trim()]);
        s3["accessKeyId"] = "writer".into();
        patch(&cluster, &json!({"interval": "5s", "s3": s3}))?;
        back_up(&cluster, "a value")?;
        let check = cluster.until_health_check("etcd-snapshot-schedule", "warning")?;
        ensure!(check.detail.contains("retention: off"), "{check:?}");
        patch(&cluster, &json!({"s3": {"retention": "off"}}))?;
        cluster.until_health_check("etcd-snapshot-schedule", "ok")?;
        // Better keys need no endpoint: they go to the server of the cluster.
        ctl(&cluster, &[], "backup list")?.failure(1)?;
        let keys = &s3::environment(&cluster.operator)[1..];
        ctl(&cluster, keys, "backup verify --identity init/backup.key")?.success().map(drop)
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
        restore(&cluster, "new")?.failure(1)?;
        restores(&cluster, "both", "by the last release")?;
        back_up_once(&cluster, "for the old key")?;
        restores(&cluster, "both", "for the old key")?;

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
        restores(&cluster, "new", "for the new key")
    });
}
