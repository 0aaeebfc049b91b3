//! The keys that a removed control-plane node knows.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::output_of;
use muster_tests::terminal::Tmux;
use muster_tests::{ClusterPlan, LabCluster, eventually, installed, scenario, state_disks};

/// A value in etcd, and the key for Secrets.
const VALUE: &str = "a-value-that-leaves-with-the-machine";
const KEY: &str = "a2V5LW9mLXRoZS1zZWNyZXRzLTAxMjM0NTY3ODlhYmM=";

/// Returns true if a file at or below this path has the text.
fn has(path: &Path, text: &str) -> Result<bool> {
    Ok(output_of(Command::new("grep").args(["-rqF", text]).arg(path))?.code == Some(0))
}

/// Waits for the end of a removed node.
fn until_ended(cluster: &mut LabCluster, name: &str) -> Result<()> {
    let status =
        cluster.node_mut(name).process.take().context("not started")?.wait_exit(HEALTHY)?;
    ensure!(status.code() == Some(78), "{name} ended with {status}");
    Ok(())
}

/// Returns the check of `health` with this id, if it warns.
pub(super) fn warning(cluster: &LabCluster, id: &str) -> Result<Option<serde_json::Value>> {
    let health = eventually("a healthy cluster", || cluster.run("health -o json")?.json())?;
    let mut checks = health["checks"].as_array().context("no checks")?.iter();
    let check = checks.find(|check| check["id"] == id).context("no such check")?;
    Ok((check["warning"] == true).then(|| check.clone()))
}

#[test]
fn health_warns_until_the_keys_are_rotated_or_the_machine_is_destroyed() {
    scenario("removed-keys", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let warns = || anyhow::Ok(warning(&cluster, "removed-node-keys")?.is_some());
        let authority =
            || anyhow::Ok(cluster.run("pki show -o json")?.json()?["authorities"][0].take());
        let known = authority()?;

        cluster.run("node remove cp-3 --yes --rotate")?.failure(1)?;
        cluster.run("node destroyed cp-3")?.failure(1)?;
        ensure!(cluster.members()?["members"][2].is_object() && !warns()?);

        let silent = &cluster.node("cp-3").host;
        silent.freeze()?;
        cluster
            .until_members("cp-3 to be down", |members| members["members"][2]["state"] == "down")?;
        let removed =
            eventually("the removal", || cluster.run("node remove cp-3 --yes -o json")?.json())?;
        ensure!(removed["keys"] == "exposed" && warns()?, "{removed}");
        cluster.run("node destroyed cp-3")?.success()?;
        ensure!(!warns()? && authority()? == known);

        cluster.run("node remove cp-2 --yes --rotate --allow-outage")?.success()?;
        ensure!(warns()?, "no warning during the rotation");
        eventually("the rotation", || cluster.run("rollout status --watch")?.success())?;
        ensure!(!warns()? && authority()? != known);
        Ok(())
    });
}

/// The bug: the keys and etcd's data stayed on the disk.
#[test]
fn a_node_that_answers_erases_its_keys_and_keeps_its_backups() {
    scenario("erased-keys", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let mut document = cluster.document()?;
        document["cluster"]["secretboxEncryptionSecret"] = KEY.into();
        cluster.write_config(&cluster.config, &document)?;
        let file = installed::write_config(&cluster, "cp-3", &document)?;
        let state = cluster.node("cp-3").host.dir().join("state");
        cluster.start("cp-1")?;
        cluster.start("cp-2")?;
        installed::start(&mut cluster, "cp-3", "")?;
        cluster.until_complete()?;
        cluster.etcd_put("key", VALUE)?;
        eventually("the value on cp-3", || has(&state, VALUE)?.then_some(()).context("absent"))?;
        let backups =
            ["snapshots/1.db", "etcd/set-aside-1/db", "own/backup.db"].map(|name| state.join(name));
        for backup in &backups {
            fs::create_dir_all(backup.with_file_name(""))?;
            fs::write(backup, "the only copy")?;
        }

        let removed =
            eventually("the removal", || cluster.run("node remove cp-3 --yes -o json")?.json())?;
        until_ended(&mut cluster, "cp-3")?;
        ensure!(fs::read_dir(state.join("raft"))?.next().is_none(), "Raft's store has the keys");
        ensure!(!has(&state, VALUE)? && !has(&state, "PRIVATE KEY")? && !has(&file, KEY)?);
        ensure!(
            backups.iter().all(|backup| fs::read(backup).is_ok_and(|it| it == b"the only copy"))
        );
        ensure!(removed["keys"] == "erased" && warning(&cluster, "removed-node-keys")?.is_none());
        cluster.until_shown("audit", "erase-keys")?;

        installed::start(&mut cluster, "cp-3", "")?;
        until_ended(&mut cluster, "cp-3")?;
        fs::remove_dir_all(&state)?;
        installed::start(&mut cluster, "cp-3", "")?;
        cluster.until_complete()?;
        ensure!(cluster.etcd_get("key")? == VALUE);
        Ok(())
    });
}

/// The bug: with two nodes left, which is the usual case, there was no offer.
#[test]
fn a_silent_node_keeps_its_data_and_its_removal_offers_the_rotation() {
    scenario("silent-removal", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("key", VALUE)?;
        let state = cluster.node("cp-3").host.dir().join("state");
        eventually("the value on cp-3", || has(&state, VALUE)?.then_some(()).context("absent"))?;
        let authority = |cluster: &LabCluster| {
            anyhow::Ok(cluster.run("pki show -o json")?.json()?["authorities"][0].take())
        };
        let known = authority(&cluster)?;
        cluster.kill("cp-3")?;
        cluster
            .until_members("cp-3 to be down", |members| members["members"][2]["state"] == "down")?;
        eventually("a plan", || cluster.run("node remove cp-3 --dry-run")?.success())?;

        let terminal = Tmux::start(&cluster, 200, 40)?;
        let line =
            format!("musterctl node remove cp-3 --endpoint {}", cluster.node("cp-1").host.ip());
        terminal.press(&[&line, "Enter"])?;
        let screen = terminal.until_shown(&["the CA keys"])?;
        ensure!(screen.contains("Rotate them now?"), "{screen}");
        cluster.start("cp-3")?;
        until_ended(&mut cluster, "cp-3")?;
        ensure!(
            has(&state, VALUE)? && state.join("raft/data").exists(),
            "it may have been the last copy"
        );

        terminal.press(&["y", "Enter"])?;
        eventually("the rotation", || {
            ensure!(
                warning(&cluster, "removed-node-keys")?.is_none() && authority(&cluster)? != known
            );
            Ok(())
        })
    });
}

/// The bug: the blocks of the deleted files kept their content.
#[test]
fn a_reset_leaves_no_data_of_etcd_on_the_disk() {
    scenario("overwritten", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let host = &mut cluster.node_mut("cp-3").host;
        let (state, image) = (host.dir().join("state"), host.dir().join("state.ext4"));
        host.disk(&state, state_disks::SIZE)?;
        cluster.write_hook("driver", "exit 0")?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("key", VALUE)?;
        eventually("the value on the disk", || {
            has(&image, VALUE)?.then_some(()).context("absent")
        })?;
        cluster.run("reset cp-3 --power-off --yes --settle 1s --watch")?.success()?;
        until_ended(&mut cluster, "cp-3")?;
        ensure!(!has(&image, VALUE)?, "the disk still has the value");
        ensure!(warning(&cluster, "removed-node-keys")?.is_none());
        Ok(())
    });
}

/// Muster may not know which side of a difference is right.
#[test]
fn a_node_keeps_its_data_if_it_is_removed_under_a_corrupt_alarm() {
    scenario("corrupt-removal", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.etcd_put("key", VALUE)?;
        cluster.raise_etcd_alarm("cp-2", "CORRUPT")?;
        let removed =
            eventually("the removal", || cluster.run("node remove cp-2 --yes -o json")?.json())?;
        until_ended(&mut cluster, "cp-2")?;
        let state = cluster.node("cp-2").host.dir().join("state");
        ensure!(removed["keys"] == "exposed" && has(&state, VALUE)?, "{removed}");
        Ok(())
    });
}
