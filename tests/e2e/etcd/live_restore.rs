//! `musterctl etcd restore`, and the revision after a restore or a recovery.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use muster_tests::recovery::{confirm, plan_at};
use muster_tests::{ClusterPlan, Lab, LabCluster, PausedEtcd, PausedStep, eventually, scenario};
use serde_json::Value;

use crate::restore::kept_on;

const ALL: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// The snapshot of an etcd outside of Muster, with a Secret under an unknown key.
const FOREIGN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../init/backup/samples/snapshot.zip");

/// Starts the nodes that do not run. Returns a snapshot in which `kept` is `old`; in etcd it is `new`.
pub(super) fn with_backup(lab: &Lab, cluster: &mut LabCluster) -> Result<String> {
    for name in cluster.names() {
        if cluster.node(&name).process.is_none() {
            cluster.start(&name)?;
        }
    }
    cluster.until_healthy()?;
    cluster.etcd_put("kept", "old")?;
    until_kept(cluster, &["cp-1"], "old")?;
    let file = lab.dir().join("backup.db").display().to_string();
    cluster.ctl(&["etcd", "snapshot", &file, "-n", "cp-1"])?.success()?;
    cluster.etcd_put("kept", "new")?;
    Ok(file)
}

fn until_kept(cluster: &LabCluster, names: &[&str], value: &str) -> Result<()> {
    eventually("the value", || {
        for name in names {
            let found = kept_on(cluster, name)?;
            ensure!(found == value, "{name} has {found:?}");
        }
        Ok(())
    })
}

pub(super) fn revision(cluster: &LabCluster) -> Result<i64> {
    let reply = eventually("a read", || cluster.etcdctl(&["get", "kept", "-w", "json"])?.json())?;
    reply["header"]["revision"].as_i64().context("no revision")
}

pub(super) fn restore(cluster: &LabCluster, arguments: &str) -> Result<Value> {
    cluster.run(&format!("etcd restore {arguments} --yes --timeout 4m -o json"))?.json()
}

/// Checks that each member ends the watch of a client that has seen this revision.
pub(super) fn ensure_watches_end(cluster: &LabCluster, names: &[&str], seen: i64) -> Result<()> {
    let now = revision(cluster)?;
    ensure!(now > seen, "the revision went from {seen} to {now}");
    for name in names {
        let (address, next) = (cluster.node(name).host.address(), seen + 1);
        let watch = format!(
            "ETCDCTL_ENDPOINTS=https://{address}:2379 timeout 30 etcdctl watch kept --rev {next}"
        );
        let output = cluster.etcdctl_shell(&watch)?;
        ensure!(output.err.contains("compacted"), "{name}: {output:?}");
    }
    Ok(())
}

fn refuse_bad_backups(cluster: &LabCluster, good: &str) -> Result<()> {
    let refuse = |arguments: &str, cause: &str| {
        let error = cluster.run(&format!("etcd restore {arguments} --yes"))?.failure(1)?;
        ensure!(error.contains(cause), "{error}");
        Ok(())
    };
    let (mut bytes, bad) = (fs::read(good)?, format!("{good}.bad"));
    fs::write(&bad, &bytes[..12288])?;
    refuse(&bad, "truncated")?;
    bytes[9000] ^= 1;
    fs::write(&bad, bytes)?;
    refuse(&bad, "checksum")?;
    refuse(FOREIGN, "another cluster")?;
    refuse(&format!("{FOREIGN} --allow-foreign"), "a key that this cluster lacks")?;
    let plan = cluster.run(&format!("etcd restore {good} --dry-run"))?.success()?;
    ensure!(plan.contains("Save a snapshot of the present data"), "{plan}");
    cluster.run(&format!("etcd restore {good}"))?.failure(2)?;
    ensure!(cluster.run("etcd restore --status -o json")?.json()?["phase"] == "none");
    until_kept(cluster, &ALL, "new")
}

#[test]
fn a_running_cluster_returns_to_a_backup_and_then_to_the_state_before() {
    scenario("live-restore", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let file = with_backup(lab, &mut cluster)?;
        refuse_bad_backups(&cluster, &file)?;
        let seen = revision(&cluster)?;
        cluster.etcdctl_shell(&format!("gzip {file}"))?.success()?;
        let done = restore(&cluster, &format!("{file}.gz -n cp-2"))?;
        ensure!(done["phase"] == "done" && done["source"] == "cp-2", "{done}");
        // The client certificate is from before the restore.
        until_kept(&cluster, &ALL, "old")?;
        ensure_watches_end(&cluster, &ALL, seen)?;
        cluster.until_healthy()?;
        cluster.until_shown("audit", "restore 1: etcd continues")?;

        // Without a quorum: one member is stopped, and one machine is off.
        let (seen, before) =
            (revision(&cluster)?, done["previousData"].as_str().context("a file")?);
        cluster.run(&format!("read {before} -n cp-2"))?.success()?;
        cluster.run("service stop etcd -n cp-2 --yes")?.success()?;
        cluster.until_shown(
            &format!("etcd restore {before} --dry-run -n cp-2"),
            "cannot save the present data",
        )?;
        cluster.kill("cp-3")?;
        cluster.until_shown(&format!("etcd restore {before} --dry-run"), "cp-3 does not answer")?;
        ensure!(restore(&cluster, before)?["waiting"][0] == "cp-3");
        cluster.start("cp-3")?;
        cluster.until_healthy()?;
        until_kept(&cluster, &ALL, "new")?;
        ensure_watches_end(&cluster, &ALL, seen)
    });
}

#[test]
fn a_restore_outlasts_power_cuts_and_changes_nothing_if_it_fails_or_is_aborted() {
    scenario("restore-cut", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let paused = PausedEtcd::on(&cluster, "cp-1", PausedStep::Restore)?;
        let cut_power = |cluster: &mut LabCluster| {
            ALL.into_iter().try_for_each(|name| cluster.kill(name))?;
            cluster.start_with("cp-1", &paused.config, &[])?;
            ALL[1..].iter().try_for_each(|name| cluster.start(name))
        };
        cluster.start_with("cp-1", &paused.config, &[])?;
        let file = with_backup(lab, &mut cluster)?;

        let tool = paused.config.with_file_name("etcdutl");
        fs::write(&tool, "#!/bin/sh\necho etcdutl version: 3.5.16\n[ $1 = version ]\n")?;
        fs::set_permissions(&tool, fs::Permissions::from_mode(0o755))?;
        let error = cluster.run(&format!("etcd restore {file} -n cp-1 --yes"))?.failure(1)?;
        ensure!(error.contains("etcd unchanged") && error.contains("etcdutl failed"), "{error}");
        fs::remove_file(tool)?;

        restore(&cluster, &format!("{file} -n cp-1 --no-wait"))?;
        paused.until_reached()?;
        for line in ["node remove cp-3 --yes", "service stop etcd -n cp-2 --yes"] {
            let error = cluster.run(line)?.failure(1)?;
            ensure!(error.contains("is restoring etcd"), "{error}");
        }
        cluster.run("etcd restore --abort")?.success()?;
        until_kept(&cluster, &ALL, "new")?;

        restore(&cluster, &format!("{file} -n cp-1 --no-wait"))?;
        fs::remove_file(file)?;
        cut_power(&mut cluster)?;
        paused.resume()?;
        eventually("the switch", || {
            let status = cluster.run("etcd restore --status -o json")?.json()?;
            ensure!(status["revision"].is_i64(), "{status}");
            Ok(())
        })?;
        cut_power(&mut cluster)?;
        cluster.until_healthy()?;
        until_kept(&cluster, &ALL, "old")?;

        // It happens once.
        cluster.etcd_put("kept", "later")?;
        cut_power(&mut cluster)?;
        cluster.until_healthy()?;
        until_kept(&cluster, &ALL, "later")
    });
}

#[test]
fn a_db_file_with_an_alarm_restores_an_etcd_that_has_lost_all_data() {
    scenario("restore-lost", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).newer_etcd(&["cp-*"]))?;
        let file = with_backup(lab, &mut cluster)?;
        cluster.raise_etcd_alarm("cp-1", "NOSPACE")?;
        let seen = revision(&cluster)?;
        cluster.stop("cp-1")?;
        ALL[1..].iter().try_for_each(|name| cluster.kill(name))?;
        fs::copy(cluster.node("cp-1").host.dir().join("state/etcd/g0/member/snap/db"), &file)?;
        for name in ALL {
            fs::remove_dir_all(cluster.node(name).host.dir().join("state/etcd"))?;
            cluster.start_with(name, &cluster.config.clone(), &["--restore-etcd", &file])?;
        }
        cluster.until_shown("logs musterd -n cp-1", "--restore-etcd is ignored")?;
        cluster.until_shown("recover", "musterctl etcd restore FILE")?;
        // The bug: the name `db` alone switched the checksum off.
        let named = lab.dir().join("db").display().to_string();
        fs::copy(&file, &named)?;
        let refused = cluster.run(&format!("etcd restore {named} --yes"))?;
        ensure!(
            refused.code == Some(1) && refused.err.contains("--allow-no-checksum"),
            "{refused:?}"
        );
        let file = format!("{file} --allow-no-checksum");
        ensure!(restore(&cluster, &file)?["previousData"].is_null());
        cluster.until_healthy()?;
        until_kept(&cluster, &ALL, "new")?;
        cluster.etcd_put("kept", "writable")?;
        ensure_watches_end(&cluster, &ALL, seen)?;

        // One machine is left, without etcd's data.
        let seen = revision(&cluster)?;
        ALL.into_iter().try_for_each(|name| cluster.kill(name))?;
        fs::remove_dir_all(cluster.node("cp-1").host.dir().join("state/etcd"))?;
        cluster.start("cp-1")?;
        let plan = plan_at(&cluster, "cp-1")?;
        ensure!(plan["needsRestore"] == true, "{plan}");
        confirm(&cluster, "cp-1", &plan)?;
        restore(&cluster, &file)?;
        until_kept(&cluster, &["cp-1"], "new")?;
        ensure_watches_end(&cluster, &["cp-1"], seen)
    });
}

#[test]
fn a_new_cluster_begins_with_a_db_file_above_its_revision() {
    scenario("restore-db", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let file = FOREIGN.replace("snapshot.zip", "data-dir.tar.gz");
        let config = cluster.config.clone();
        cluster.start_with("cp-1", &config, &["--restore-etcd", &file])?;
        let mut refused = cluster.node_mut("cp-1").process.take().context("no process")?;
        ensure!(refused.wait_exit(muster_tests::cluster::HEALTHY)?.code() == Some(78));
        drop(refused);
        cluster.start_with("cp-1", &config, &["--restore-etcd", &file, "--allow-no-checksum"])?;
        cluster.until_healthy()?;
        ensure!(cluster.etcd_get("k40")?.len() == 100);
        ensure_watches_end(&cluster, &["cp-1"], 1000)
    });
}

#[test]
fn a_recovery_ends_the_watches_that_saw_lost_writes_and_keeps_logged_transactions() {
    scenario("recover-watch", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        with_backup(lab, &mut cluster)?;
        let database = cluster.node("cp-1").host.dir().join("state/etcd/g0/member/snap/db");
        cluster.stop("cp-1")?;
        let before = fs::read(&database)?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        // Both writes are in the survivor's log only, and the second depends on the revision of the first.
        cluster.etcd_put("kept", "first")?;
        let compare = format!("mod(\"kept\") = \"{}\"", revision(&cluster)?);
        let transaction = format!("printf '{compare}\\n\\nput kept second\\n\\n\\n' | etcdctl txn");
        cluster.etcdctl_shell(&transaction)?.success()?;
        until_kept(&cluster, &["cp-1"], "second")?;
        cluster.kill("cp-1")?;
        fs::write(&database, before)?;
        (0..3).try_for_each(|_| cluster.etcd_put("kept", "lost"))?;
        let seen = revision(&cluster)?;
        ALL[1..].iter().try_for_each(|name| cluster.kill(name))?;
        cluster.start("cp-1")?;
        confirm(&cluster, "cp-1", &plan_at(&cluster, "cp-1")?)?;

        fs::remove_dir_all(cluster.node("cp-2").host.dir().join("state"))?;
        cluster.start("cp-2")?;
        cluster.until_members("a second voter", |all| all["members"][1]["etcd"] == "voter")?;
        until_kept(&cluster, &ALL[..2], "second")?;
        ensure_watches_end(&cluster, &ALL[..2], seen)
    });
}
