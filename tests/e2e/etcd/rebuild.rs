//! `musterctl backup` and `restore` without Kubernetes: keys, bad input, old machines and interruptions.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::{ClusterPlan, LabCluster, PausedEtcd, PausedStep, eventually, scenario};
use serde_json::Value;

const CONTROL_PLANE: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// Runs a line of the shell in the operator's directory.
fn shell(cluster: &LabCluster, line: &str) -> Result<CommandOutput> {
    let home = cluster.operator.dir();
    let programs = binary("musterctl")?.with_file_name("");
    let mut command = cluster.operator.client("sh");
    command.args(["-ec", &format!("PATH=$0:$PATH; {line}")]).arg(programs).current_dir(home);
    output_of(command.env("MUSTER_CONFIG", home.join("contexts")).env("HOME", home))
}

fn ctl(cluster: &LabCluster, line: &str) -> Result<CommandOutput> {
    shell(cluster, &format!("musterctl {line} -e {}", cluster.node("cp-1").host.ip()))
}

fn add_operator(cluster: &LabCluster, role: &str) -> Result<()> {
    let made = shell(cluster, &format!("musterctl operator keygen {role}.key -o json"))?.json()?;
    let key = made["publicKey"].as_str().context("no key")?;
    ctl(cluster, &format!("operator add {role}-1 --key {key} --role {role} --out {role}"))?
        .success()?;
    let add = format!("musterctl context add {role} --key {role}.key --name {role}");
    shell(cluster, &format!("{add}; musterctl context use lab"))?.success().map(drop)
}

fn wipe(cluster: &mut LabCluster, name: &str) -> Result<()> {
    cluster.kill(name)?;
    Ok(fs::remove_dir_all(cluster.node(name).host.dir().join("state"))?)
}

fn stage(cluster: &LabCluster) -> Result<Value> {
    let plan = eventually("a plan", || ctl(cluster, "restore --dry-run -o json")?.json())?;
    Ok(plan["stage"].clone())
}

/// Each flaw fails both commands, and the first one writes nothing.
fn refuse_bad_backups(cluster: &LabCluster) -> Result<()> {
    let home = cluster.operator.dir();
    let mut bytes = fs::read(home.join("lab.backup"))?;
    fs::write(home.join("cut"), &bytes[..bytes.len() - 1])?;
    *bytes.iter_mut().rev().nth(100).context("too short")? ^= 1;
    fs::write(home.join("altered"), bytes)?;
    shell(cluster, "musterctl os recovery-key other.key")?.success()?;
    for (arguments, cause) in [
        ("lab.backup --identity other.key", "other keys"),
        ("cut --identity init/backup.key", "cut off or altered"),
        ("altered --identity init/backup.key", "cut off or altered"),
        ("snapshot.db --identity init/backup.key", "etcd restore"),
    ] {
        for command in ["backup verify", "restore --yes", "init refused --from-backup"] {
            let error = ctl(cluster, &format!("{command} {arguments}"))?.failure(1)?;
            ensure!(error.contains(cause), "{command} {arguments}: {error}");
        }
    }
    ensure!(!home.join("refused").exists());
    Ok(())
}

/// Leaves a backup with a key of etcd, a setting, an upload and a second operator.
fn back_up(cluster: &mut LabCluster) -> Result<()> {
    cluster.start_all()?;
    cluster.until_healthy()?;
    cluster.etcd_put("kept", "hunter2")?;
    ctl(cluster, "config patch -p 'machine: {nodeLabels: {site: old}}'")?.success()?;
    let manifest = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}";
    fs::write(cluster.operator.dir().join("shop.yaml"), manifest)?;
    ctl(cluster, "config upload shop.yaml")?.success()?;
    add_operator(cluster, "backup")?;
    ctl(cluster, "etcd snapshot snapshot.db")?.success()?;
    ctl(cluster, "backup lab.backup --context backup")?.success()?;
    cluster.etcd_put("kept", "after the backup")
}

#[test]
fn a_rebuild_refuses_bad_input_and_old_machines_and_outlasts_an_interruption_of_each_step() {
    scenario("rebuild", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        back_up(&mut cluster)?;
        let former = cluster.members()?;
        let line = "restore lab.backup --identity init/backup.key --yes";
        ensure!(ctl(&cluster, line)?.failure(1)?.contains("waits for no backup"));
        ensure!(cluster.etcd_get("kept")? == "after the backup");

        CONTROL_PLANE.into_iter().try_for_each(|name| wipe(&mut cluster, name))?;
        let line = "musterctl init --from-backup lab.backup --identity init/backup.key --out new";
        shell(&cluster, line)?.success()?;
        let old_file = cluster.config.clone();
        let text = fs::read_to_string(cluster.operator.dir().join("new/node.yaml"))?;
        cluster.config = cluster.operator.dir().join("new.yaml");
        cluster.write_config(&cluster.config, &serde_saphyr::from_str(&text)?)?;
        let paused = PausedEtcd::on(&cluster, "cp-1", PausedStep::Restore)?;
        let start = |cluster: &mut LabCluster| {
            CONTROL_PLANE.into_iter().try_for_each(|it| cluster.start_with(it, &paused.config, &[]))
        };
        let cut_power = |cluster: &mut LabCluster| {
            CONTROL_PLANE.into_iter().try_for_each(|name| cluster.kill(name))?;
            start(cluster)
        };
        start(&mut cluster)?;

        ensure!(ctl(&cluster, "restore --yes")?.failure(1)?.contains("still runs on worker-1"));
        cluster.kill("worker-1")?;
        refuse_bad_backups(&cluster)?;
        ctl(&cluster, "restore")?.failure(2)?;
        ctl(&cluster, "backup empty.backup")?.failure(1)?;
        ensure!(stage(&cluster)? == "waiting" && cluster.health_check("rebuild")?.result != "ok");

        // The command is killed later each time, until etcd's restore is being prepared.
        let mut millis = 1900;
        eventually("the preparation", || {
            millis += millis / 20;
            let limit = format!("{}.{:03}", millis / 1000, millis % 1000);
            shell(&cluster, &format!("timeout -s KILL {limit} musterctl restore --yes"))?;
            ensure!(cluster.run("etcd restore --status -o json")?.json()?["phase"] == "preparing");
            Ok(())
        })?;
        cut_power(&mut cluster)?;
        ensure!(stage(&cluster)? == "begun");
        paused.resume()?;
        eventually("the switch", || {
            let status = cluster.run("etcd restore --status -o json")?.json()?;
            ensure!(status["revision"].is_i64(), "{status}");
            Ok(())
        })?;
        cut_power(&mut cluster)?;
        ctl(&cluster, "restore --yes --no-start")?.success()?;
        cut_power(&mut cluster)?;
        ensure!(stage(&cluster)? == "restored" && cluster.health_check("rebuild")?.result != "ok");
        ctl(&cluster, "restore --yes")?.success()?;
        ensure_rebuilt(&mut cluster, &old_file, &former)
    });
}

fn ensure_rebuilt(cluster: &mut LabCluster, old_file: &Path, former: &Value) -> Result<()> {
    cluster.until_healthy()?;
    // etcd has a new CA.
    ensure!(cluster.etcdctl(&["get", "kept", "--command-timeout=1s"])?.code != Some(0));
    fs::remove_dir_all(cluster.etcd_credentials()?)?;
    ensure!(cluster.etcd_get("kept")? == "hunter2");
    ensure!(cluster.run("config get")?.success()?.contains("site: old"));

    // A repetition does not restore again, and an old machine is no reason to fail any more.
    cluster.etcd_put("kept", "new")?;
    cluster.start_with("worker-1", old_file, &[])?;
    ctl(cluster, "restore")?.success()?;
    ensure!(cluster.etcd_get("kept")? == "new");

    // The old operator takes a backup with the old context, which the old key opens.
    ctl(cluster, "backup second.backup --context backup")?.success()?;
    let second = ctl(cluster, "backup verify second.backup --identity init/backup.key -o json")?;
    let second = second.json()?;
    ensure!(
        second["uploads"] == 1 && second["nodes"] == serde_json::json!(CONTROL_PLANE),
        "{second}"
    );
    ensure!(second["clusterId"].is_string() && second["clusterId"] != former["clusterId"]);
    Ok(())
}

#[test]
fn only_the_keys_that_an_admin_has_set_open_a_backup_and_no_reader_learns_them() {
    scenario("backup-keys", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        back_up(&mut cluster)?;
        add_operator(&cluster, "reader")?;
        let opens = |key: &str| {
            shell(&cluster, "rm -f now.backup")?.success()?;
            ctl(&cluster, "backup now.backup --context backup")?.success()?;
            let verify = format!("musterctl backup verify now.backup --identity {key}");
            anyhow::Ok(shell(&cluster, &verify)?.code == Some(0))
        };
        ensure!(opens("init/backup.key")?);
        ctl(&cluster, "backup key thief.key --yes --context backup")?.failure(5)?;
        ctl(&cluster, "backup key second.key")?.failure(2)?;
        ensure!(shell(&cluster, "ls thief.key || ls second.key")?.code != Some(0));
        ctl(&cluster, "backup key second.key --yes")?.success()?;
        ensure!(opens("second.key")? && !opens("init/backup.key")?);

        let public = "musterctl os recovery-key third.key >&2; grep -o 'age1.*' third.key";
        let public = shell(&cluster, public)?.success()?.trim().to_owned();
        let patch = format!("config patch -p 'cluster: {{backup: {{recipients: [{public}]}}}}'");
        ctl(&cluster, &patch)?.success()?;
        ensure!(opens("third.key")? && !opens("second.key")?);
        for line in ["config get", "config get -n cp-1", "config history", "audit", "health"] {
            let shown = ctl(&cluster, &format!("{line} --context reader"))?;
            ensure!(!(shown.out + &shown.err).contains(&public[..40]), "{line}");
        }

        // The replaced key does not return.
        cluster.until_shown("audit", "only those of cluster.backup.recipients")?;
        ctl(&cluster, "config patch --yes -p 'cluster: {backup: null}'")?.success()?;
        ensure!(ctl(&cluster, "backup none.backup")?.failure(1)?.contains("backup key"));
        ensure!(cluster.health_check("backup-key")?.result != "ok");
        Ok(())
    });
}
