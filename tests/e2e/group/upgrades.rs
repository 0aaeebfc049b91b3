//! Upgrades by a rollout: a good release reaches every node, a bad one stops at the first.

use std::fs::{File, create_dir_all, read_to_string};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_state::feature_level::SUPPORTED;
use muster_tests::checker::clients::WorkloadClients;
use muster_tests::checker::{invariants, run};
use muster_tests::cluster::{HEALTHY, newer_etcd};
use muster_tests::outages::OutageWatcher;
use muster_tests::releases::{import, import_script, start_with_slots, trust_releases};
use muster_tests::writers::BackgroundWriters;
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, report, scenario, until};
use muster_types::VERSION;
use serde_json::Value;

/// Returns the highest feature level that a control-plane node supports: the new program has one more.
fn newest_level(cluster: &LabCluster) -> Result<Value> {
    Ok(cluster.ctl(&["version", "-o", "json"])?.json()?["featureLevels"].clone())
}

fn a_program_that_ends_at_once_stops_the_rollout_and_is_denied(cluster: &LabCluster) -> Result<()> {
    import(cluster, "9.3.0", Path::new("/bin/false"))?;
    let upgrade = "upgrade --release 9.3.0 --settle 1s --watch";
    let stopped = cluster.run(upgrade)?.failure(1)?;
    ensure!(stopped.contains("the rollout is paused"), "{stopped}");
    let status = cluster.run("rollout status -o json")?.json()?;
    let nodes = status["rollout"]["nodes"].as_array().cloned().context("nodes")?;
    let count = |progress: &str| nodes.iter().filter(|n| n["progress"] == progress).count();
    ensure!(
        (count("failed"), count("waiting")) == (1, 4) && status["rollout"]["status"] == "failed",
        "{status}"
    );
    let failed = nodes.iter().find(|node| node["progress"] == "failed").context("one")?;
    ensure!(failed["failure"].as_str().is_some_and(|why| why.contains("returned to")), "{failed}");
    cluster.until_healthy()?;
    cluster.run("rollout abort")?.success()?;
    cluster.until_shown(
        "status",
        &format!("runs {VERSION} (slot installed) after a fallback from 9.3.0"),
    )?;
    cluster.until_shown(&format!("{upgrade} --dry-run"), "add --retry-failed")
}

#[test]
fn a_release_reaches_every_node_and_one_that_does_not_start_stops_at_the_first() {
    scenario("upgrades", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(2))?;
        start_with_slots(&mut cluster)?;
        let clients = WorkloadClients::of(&cluster)?;
        let outages = OutageWatcher::watch(&cluster, &["cp-1", "cp-2", "cp-3"]);

        a_program_that_ends_at_once_stops_the_rollout_and_is_denied(&cluster)?;
        import(&cluster, "9.4.0", &DaemonVersion::Next.musterd()?)?;
        let writers = BackgroundWriters {
            pause: Duration::from_millis(200),
            timeout: Duration::from_secs(10),
        };
        let records = writers.during(&mut cluster, |cluster| {
            cluster.run("upgrade --release 9.4.0 --settle 1s --canary 3 --watch")?.success()?;
            let refused = cluster.run("upgrade finish --yes")?.failure(1)?;
            ensure!(refused.contains("must be able to fall back"), "{refused}");
            cluster.run("rollout resume")?.success()?;
            cluster.run("rollout status --watch")?.success().map(drop)
        })?;
        report(format_args!("writes to etcd and Muster: {records:?}"));
        // Each of four restarts may end a client's connection, and hand a leadership over.
        ensure!(
            records.iter().all(|record| record.failed <= 2 * 4 && record.written > 10),
            "{records:?}"
        );
        let seen = outages.finish()?;
        ensure!(seen.len() == 4 && seen.iter().all(|away| away.len() < 2), "{seen:?}");
        let levels = newest_level(&cluster)?;
        ensure!(
            levels["newest"] == SUPPORTED.0 + 1
                && levels["behind"].as_array().is_some_and(Vec::is_empty),
            "{levels}"
        );
        cluster.ctl(&["release", "remove", "9.3.0"])?.success()?;

        // The release stays after a power cut: the cluster has accepted it.
        cluster.kill("cp-1")?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        until("cp-1 to run the release", HEALTHY, || {
            let found = newest_level(&cluster).map_err(|error| format!("{error:#}"))?;
            let is_complete = found["behind"].as_array().is_some_and(Vec::is_empty);
            if is_complete { Ok(()) } else { Err(found.to_string()) }
        })?;
        cluster.run("rollback --settle 1s --watch")?.success()?;
        eventually("the installed program on every node", || {
            ensure!(newest_level(&cluster)?["newest"] == SUPPORTED.0);
            Ok(())
        })?;

        let history = clients.finish()?;
        run::has_enough(&history).map_err(|few| anyhow::anyhow!("too few operations: {few}"))?;
        let violations = invariants::check(&history);
        ensure!(violations.is_empty(), "{violations:?}");
        Ok(())
    });
}

/// The bug: the node restarted whenever the copy ended, which could end the majority.
#[test]
fn a_restart_waits_for_a_voter_that_fails_while_the_release_is_copied() {
    scenario("slow-copy", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, "9.3.0", "", DaemonVersion::Current)?;
        let slots = cluster.node("cp-3").host.dir().join("state/slots");
        // The copy waits for this lock.
        create_dir_all(&slots)?;
        let lock = File::create(slots.join("lock"))?;
        lock.lock()?;
        cluster.run("upgrade --release 9.3.0 -n cp-3 --settle 1s")?.success()?;
        let log = cluster.node("cp-3").host.dir().join("musterd.log");
        eventually("the copy to begin", || {
            read_to_string(&log)?.find("copying the release").context("it is not in the log")
        })?;
        cluster.kill("cp-2")?;
        cluster.until_shown("rollout status", "cp-2 does not answer")?;
        eventually("the abort", || cluster.run("rollout abort")?.success())?;
        // A node keeps the slot while it copies. By the end of this, the leader has observed the failure too.
        cluster.until_shown("rollout status", "cp-3 waits for its disruption")?;
        lock.unlock()?;
        cluster.until_shown("rollout status", "it was not disrupted")?;
        cluster.start("cp-2")?;
        cluster.until_complete()?;
        cluster.run("upgrade --release 9.3.0 -n cp-3 --settle 1s --watch")?.success().map(drop)
    });
}

#[test]
fn a_release_that_hangs_on_one_node_is_rolled_back_there_only() {
    scenario("bad-on-one-node", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        start_with_slots(&mut cluster)?;
        let fault = cluster.operator.dir().join("fault");
        let script = format!("case $0 in */worker-1/*) . {} ;; esac", fault.display());
        import_script(&cluster, "9.3.0", &script, DaemonVersion::Current)?;
        cluster.write_hook("fault", "exec sleep 600")?;

        let options = "--settle 1s --deadline 20s --allow-outage --order cp-1,worker-1,worker-2";
        cluster.run(&format!("upgrade --release 9.3.0 {options}"))?.success()?;
        eventually("the fallback of worker-1", || {
            let status = cluster.run("rollout status -o json")?.json()?;
            let nodes = &status["rollout"]["nodes"];
            let progress = [0, 1, 2].map(|at| nodes[at]["progress"].as_str().unwrap_or_default());
            let why = nodes[1]["failure"].as_str().unwrap_or_default();
            ensure!(progress == ["done", "failed", "waiting"], "{status}");
            ensure!(why.contains("did not confirm it in time"), "{why}");
            Ok(())
        })?;
        cluster.until_healthy()?;
        cluster.write_hook("fault", "")?;
        cluster.run("rollout retry")?.success()?;
        cluster.run("rollout status --watch")?.success().map(drop)
    });
}

/// The default time to settle was 10 s, so this release reached every node.
#[test]
fn a_release_that_dies_after_30_seconds_is_rolled_back_with_the_default_options() {
    scenario("dies-later", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        start_with_slots(&mut cluster)?;
        import_script(
            &cluster,
            "9.3.0",
            "timeout 30 tail --pid $$ -f /dev/null || kill -KILL $$ &",
            DaemonVersion::Current,
        )?;
        cluster.run("upgrade --release 9.3.0 --allow-outage")?.success()?;
        cluster.until_shown(
            "status",
            &format!("cp-1 runs {VERSION} (slot installed) after a fallback from 9.3.0"),
        )?;
        let status = cluster.run("status")?;
        ensure!(
            status.err.contains("signal 9") && !status.err.contains("worker-1 runs"),
            "{status:?}"
        );
        let rollout = cluster.run("rollout status -o json")?.json()?;
        ensure!(rollout["rollout"]["nodes"][1]["progress"] == "waiting", "{rollout}");
        Ok(())
    });
}

/// Adds a script as the etcd of the next release of this version.
fn add_etcd(cluster: &LabCluster, version: &str, script: &str) -> Result<()> {
    cluster.write_hook(&format!("{version}/etcd"), script)
}

#[test]
fn a_release_brings_its_etcd_unless_that_skips_a_minor_version_or_goes_back() {
    scenario("etcd-release", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.node_mut("cp-1").is_under_init = true;
        cluster.start_all()?;
        cluster.until_healthy()?;
        trust_releases(&cluster)?;
        cluster.etcd_put("kept", "yes")?;
        let upgrade = |version| {
            cluster.run(&format!("upgrade --release {version} --settle 1s --allow-outage --watch"))
        };

        add_etcd(&cluster, "9.3.0", "echo etcd Version: 3.6.0")?;
        import(&cluster, "9.3.0", Path::new("/bin/false"))?;
        cluster.until_shown("upgrade --release 9.3.0 --dry-run", "may skip no minor version")?;
        let refused = upgrade("9.3.0")?.failure(1)?;
        ensure!(refused.contains("may skip no minor version"), "{refused}");
        ensure!(!cluster.run("audit")?.success()?.contains("disrupt-node"), "a node was touched");
        ensure!(
            cluster.run("rollout status -o json")?.json()?["rollout"].is_null(),
            "a rollout is left"
        );

        add_etcd(&cluster, "9.4.0", &format!("exec {} \"$@\"", newer_etcd()?.display()))?;
        import(&cluster, "9.4.0", &DaemonVersion::Current.musterd()?)?;
        let plan = cluster.run("upgrade --release 9.4.0 --dry-run -o json")?.json()?;
        let etcd = &plan["changes"][1];
        let moves = |field: &Value, minor| field.as_str().is_some_and(|it| it.starts_with(minor));
        ensure!(moves(&etcd["from"][0], "3.4.") && moves(&etcd["to"], "3.5."), "{plan}");
        ensure!(etcd["irreversible"] == true, "{plan}");
        upgrade("9.4.0")?.failure(2)?;
        cluster.run("release remove 9.4.0")?.success()?;
        let file = cluster.operator.dir().join("9.4.0.release");
        let image = format!("upgrade --image {} --settle 1s --allow-outage", file.display());
        cluster.run(&image)?.failure(2)?;
        ensure!(!cluster.run("release list")?.success()?.contains("9.4.0"), "it was imported");
        ensure!(cluster.run("rollout status -o json")?.json()?["rollout"].is_null(), "it began");
        cluster.run(&format!("{image} --yes"))?.success()?;
        let status = cluster.run("etcd status")?.success()?;
        ensure!(status.contains(" 3.5.") && cluster.etcd_get("kept")? == "yes", "{status}");
        eventually("the refusal", || {
            let refused = cluster.run("rollback --dry-run")?.failure(1)?;
            ensure!(refused.contains("is too old"), "{refused}");
            Ok(())
        })?;

        // The installed `musterd` takes over, and the installed etcd cannot.
        cluster.kill("cp-1")?;
        cluster.node_mut("cp-1").version = DaemonVersion::Next;
        cluster.start("cp-1")?;
        cluster.until_healthy()
    });
}
