//! etcd outlives `musterd` under `muster-init`, and still ends whenever it must.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::takeover::{self, all_units, crash, signal};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, LabHost, eventually, scenario};
use muster_types::VERSION;
use rustix::process::Signal;

fn etcd(host: &LabHost) -> Result<u32> {
    takeover::units(host)?.get("etcd").copied().context("etcd does not run")
}

fn until_etcd_has_ended(host: &LabHost) -> Result<()> {
    eventually("the end of etcd", || {
        ensure!(takeover::process(host, "etcd").is_err());
        Ok(())
    })
}

/// Returns the nodes whose etcd has another process after this command.
fn restarted_by(cluster: &LabCluster, line: &str) -> Result<Vec<String>> {
    let before = all_units(cluster)?;
    cluster.run(&format!("{line} --settle 1s --watch"))?.success()?;
    cluster.until_healthy()?;
    let after = all_units(cluster)?;
    Ok(before.into_iter().filter(|(node, units)| after[node] != *units).map(|it| it.0).collect())
}

#[test]
fn an_upgrade_restarts_one_etcd_and_only_a_restart_of_the_node_restarts_the_others() {
    scenario("takeover-rollouts", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, "9.1.0", "", DaemonVersion::Current)?;
        let restarted = restarted_by(&cluster, "upgrade --release 9.1.0")?;
        ensure!(restarted.len() == 1, "{restarted:?}");
        for line in ["rollback", "restart --keep-units"] {
            let restarted = restarted_by(&cluster, line)?;
            ensure!(restarted.is_empty(), "{line}: {restarted:?}");
        }
        ensure!(restarted_by(&cluster, "restart")? == cluster.names());
        Ok(())
    });
}

#[test]
fn etcd_serves_and_logs_while_musterd_is_away_and_ends_with_muster_init() {
    scenario("takeover-crash", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        start_with_slots(&mut cluster)?;
        let host = cluster.node("cp-1").host.clone();
        cluster.etcd_put("key", "before")?;
        let (first, init) = (etcd(&host)?, takeover::process(&host, "muster-init")?);

        signal(init, Signal::STOP)?;
        signal(takeover::musterd(&host)?, Signal::KILL)?;
        cluster.etcd_put("key", "meanwhile")?;
        fs::write(format!("/proc/{first}/fd/2"), "a line without a musterd\n")?;
        signal(init, Signal::CONT)?;
        cluster.until_healthy()?;
        cluster.until_shown("logs etcd -n cp-1", "a line without a musterd")?;
        ensure!(etcd(&host)? == first);

        // The new musterd learns how a process has ended that is not its child.
        signal(first, Signal::KILL)?;
        cluster.until_shown("services -n cp-1 -o json", "signal 9")?;
        cluster.until_healthy()?;
        ensure!(cluster.etcd_get("key")? == "meanwhile");

        cluster.stop("cp-1")?;
        ensure!(host.pids()?.is_empty(), "a stop has left a process");
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        signal(takeover::process(&host, "muster-init")?, Signal::KILL)?;
        until_etcd_has_ended(&host)
    });
}

#[test]
fn a_musterd_that_keeps_crashing_leaves_no_unit_behind() {
    scenario("takeover-crash-loop", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        start_with_slots(&mut cluster)?;
        let host = cluster.node("cp-1").host.clone();
        let first = etcd(&host)?;
        for _ in 0..4 {
            crash(&host)?;
        }
        ensure!(etcd(&host)? == first);
        signal(takeover::musterd(&host)?, Signal::KILL)?;
        let init = cluster.node_mut("cp-1").process.as_mut().context("muster-init")?;
        ensure!(init.wait_exit(muster_tests::cluster::HEALTHY)?.code() == Some(137));
        ensure!(host.pids()?.is_empty(), "etcd runs without a supervisor");
        Ok(())
    });
}

#[test]
fn a_new_musterd_restarts_an_etcd_whose_program_has_changed_and_not_one_that_was_copied() {
    scenario("takeover-program", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let (program, mut bytes) = (lab.dir().join("etcd"), fs::read("/usr/bin/etcd")?);
        let install =
            |bytes: &[u8]| -> Result<()> { Ok(muster_files::replace(&program, bytes, 0o755)?) };
        install(&bytes)?;
        let mut document = cluster.document()?;
        document["machine"]["etcd"]["binary"] = program.display().to_string().into();
        cluster.write_config(&cluster.config, &document)?;
        start_with_slots(&mut cluster)?;
        install(&bytes)?;
        ensure!(restarted_by(&cluster, "restart --keep-units")?.is_empty());
        bytes.push(0);
        install(&bytes)?;
        ensure!(restarted_by(&cluster, "restart --keep-units")? == ["cp-1"]);
        Ok(())
    });
}

#[test]
fn the_last_release_finds_no_unit_running_after_a_rollback_or_a_fallback() {
    scenario("takeover-last-release", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.node_mut("cp-1").version = DaemonVersion::Previous;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, VERSION, "", DaemonVersion::Current)?;
        let upgrade = format!("upgrade --release {VERSION} --allow-outage");
        for line in [upgrade.as_str(), "rollback --allow-outage", &upgrade] {
            let plan = cluster.run(&format!("{line} --dry-run -o json"))?.json()?;
            ensure!(plan["restarts"][0]["what"] == "oldVersion", "{line}: {plan}");
            ensure!(restarted_by(&cluster, line)? == ["cp-1"], "{line}");
        }
        let host = cluster.node("cp-1").host.clone();
        let before = etcd(&host)?;
        // The third crash in a row brings the release before.
        for _ in 0..3 {
            ensure!(etcd(&host)? == before);
            crash(&host)?;
            cluster.until_members("an answer", |_| true)?;
        }
        cluster.until_members("the last release", |it| it["members"][0]["version"] != VERSION)?;
        cluster.etcd_put("key", "value")?;
        ensure!(etcd(&host)? != before);
        Ok(())
    });
}

#[test]
fn a_node_that_is_demoted_or_removed_while_musterd_is_away_stops_its_etcd() {
    scenario("takeover-leaving", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        start_with_slots(&mut cluster)?;
        let [demoted, removed] = ["cp-2", "cp-3"].map(|name| cluster.node(name).host.clone());
        let init = takeover::process(&removed, "muster-init")?;
        signal(init, Signal::STOP)?;
        signal(takeover::musterd(&removed)?, Signal::KILL)?;
        eventually("the removal", || cluster.run("node remove cp-3 --yes --force")?.success())?;
        signal(init, Signal::CONT)?;
        until_etcd_has_ended(&removed)?;

        crash(&demoted)?;
        eventually("the demotion", || cluster.run("node demote cp-2 --yes")?.success())?;
        until_etcd_has_ended(&demoted)
    });
}

#[test]
fn the_etcd_of_a_restore_is_taken_over_like_any_other() {
    scenario("takeover-restored", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).newer_etcd(&["cp-1"]))?;
        start_with_slots(&mut cluster)?;
        let snapshot = cluster.operator.dir().join("snapshot").display().to_string();
        cluster.run(&format!("etcd snapshot {snapshot}"))?.success()?;
        cluster.run(&format!("etcd restore {snapshot} --yes"))?.success()?;
        cluster.until_healthy()?;
        ensure!(restarted_by(&cluster, "restart --keep-units")?.is_empty());
        Ok(())
    });
}
