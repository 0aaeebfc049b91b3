//! The ways back from a bad release: a fallback after it was accepted, and rollbacks after several upgrades.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::newer_etcd;
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, report, scenario};
use muster_types::VERSION;

const OPTIONS: &str = "--settle 1s --allow-outage --watch";

/// Waits until the nodes, in the order of their names, run these releases.
fn until_running(cluster: &LabCluster, expected: &[&str]) -> Result<()> {
    eventually("the expected releases", || {
        let status = cluster.run("status -o json")?.json()?;
        let mut nodes = status["nodes"].as_array().context("nodes")?.clone();
        nodes.sort_by_key(|node| node["name"].to_string());
        let running: Vec<_> = nodes.iter().map(|node| node["boot"]["release"].clone()).collect();
        ensure!(running == expected, "{running:?}, expected {expected:?}");
        Ok(())
    })
}

/// Imports 9.3.0, which works until [`crash_until_fallback`].
fn import_breakable(cluster: &LabCluster) -> Result<()> {
    cluster.write_hook("fault", "")?;
    let script = format!(". {}", cluster.operator.dir().join("fault").display());
    import_script(cluster, "9.3.0", &script, DaemonVersion::Current)
}

/// Lets 9.3.0 exit at every start, and restarts the node as a service manager does.
fn crash_until_fallback(cluster: &mut LabCluster, name: &str) -> Result<()> {
    cluster.write_hook("fault", "exit 70")?;
    cluster.kill(name)?;
    for _ in 0..2 {
        cluster.start(name)?;
        eventually("a crash", || {
            cluster.node_mut(name).process.take_if(|init| !init.is_running()).context("it runs")
        })?;
    }
    cluster.start(name)?;
    cluster.until_shown("status", "after a fallback from 9.3.0")?;
    cluster.write_hook("fault", "")
}

#[test]
fn a_canary_that_crashes_later_falls_back_and_stops_the_upgrade() {
    scenario("late-crash", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        start_with_slots(&mut cluster)?;
        import_breakable(&cluster)?;
        cluster.run(&format!("upgrade --release 9.3.0 --canary 2 {OPTIONS}"))?.success()?;
        crash_until_fallback(&mut cluster, "worker-1")?;

        cluster.run("rollout resume")?.success()?;
        let paused = cluster.run("rollout status --watch")?.failure(1)?;
        ensure!(paused.contains("the release has failed on worker-1"), "{paused}");
        until_running(&cluster, &["9.3.0", VERSION, VERSION])?;

        cluster.run("rollback --dry-run")?.success()?;
        cluster.run("rollback --settle 2m --deadline 1m")?.failure(1)?;
        ensure!(!cluster.run("rollout list")?.success()?.contains("aborted"));
        cluster.run(&format!("rollback {OPTIONS}"))?.success()?;
        until_running(&cluster, &[VERSION; 3])?;
        cluster.until_shown("upgrade --release 9.3.0 --dry-run", "add --retry-failed")
    });
}

#[test]
fn health_names_a_late_fallback_until_the_release_is_left() {
    scenario("late-crash-health", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        start_with_slots(&mut cluster)?;
        import_breakable(&cluster)?;
        cluster.run(&format!("upgrade --release 9.3.0 {OPTIONS}"))?.success()?;
        crash_until_fallback(&mut cluster, "cp-1")?;
        cluster.until_healthy()?;
        let is_named = || anyhow::Ok(cluster.run("health")?.out.contains("cp-1 has fallen back"));
        ensure!(is_named()?);
        cluster.run(&format!("rollback {OPTIONS}"))?.success()?;
        ensure!(!is_named()?);
        Ok(())
    });
}

#[test]
fn a_late_fallback_keeps_an_etcd_that_cannot_go_back() {
    scenario("late-crash-etcd", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        start_with_slots(&mut cluster)?;
        cluster.write_hook("9.3.0/etcd", &format!("exec {} \"$@\"", newer_etcd()?.display()))?;
        import_breakable(&cluster)?;
        cluster.run(&format!("upgrade --release 9.3.0 --upgrade-etcd {OPTIONS}"))?.success()?;
        cluster.etcd_put("kept", "yes")?;
        cluster.until_shown("rollback --dry-run", "is too old")?;
        crash_until_fallback(&mut cluster, "cp-1")?;
        cluster.until_healthy()?;
        let status = cluster.run("etcd status")?.success()?;
        ensure!(status.contains(" 3.5.") && cluster.etcd_get("kept")? == "yes", "{status}");
        Ok(())
    });
}

#[test]
fn rollbacks_pass_failed_and_aborted_upgrades_down_to_the_installed_program() {
    scenario("rollback-sequence", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        start_with_slots(&mut cluster)?;
        let upgrade = |version, script, more| {
            import_script(&cluster, version, script, DaemonVersion::Current)?;
            cluster.run(&format!("upgrade --release {version} {OPTIONS}{more}"))
        };
        upgrade("9.3.0", "", " --canary 1")?.success()?;
        cluster.run("rollout abort")?.success()?;
        upgrade("9.3.1", "", "")?.success()?;
        upgrade("9.4.0", "", "")?.success()?;
        // On cp-1 this one takes the slot of 9.3.1.
        upgrade("9.4.1", "exit 1", "")?.failure(1)?;
        cluster.run("rollback --dry-run")?.success()?;

        cluster.run("release remove 9.3.1")?.success()?;
        cluster.until_shown("rollback --dry-run", "musterctl release import FILE")?;
        let file = cluster.operator.dir().join("9.3.1.release");
        cluster.ctl(&["release", "import", &file.display().to_string()])?.success()?;

        for (more, expected) in [("", "9.3.1"), ("", "9.3.1"), (" --from 9.3.1", VERSION)] {
            cluster.run(&format!("rollback {OPTIONS}{more}"))?.success()?;
            until_running(&cluster, &[expected; 2])?;
        }
        Ok(())
    });
}

#[test]
fn a_rollback_waits_for_the_node_on_trial() {
    scenario("rollback-in-trial", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, "9.3.0", "", DaemonVersion::Current)?;
        cluster.run("upgrade --release v9.3.0 -n role=worker --settle 15s")?.success()?;
        until_running(&cluster, &[VERSION, "9.3.0", VERSION])?;
        let end = cluster.run(&format!("rollback {OPTIONS}"))?;
        ensure!(end.code == Some(0) && end.err.contains("once worker-1 is back"), "{end:?}");
        until_running(&cluster, &[VERSION; 3])
    });
}

#[test]
fn a_release_that_exits_at_once_is_reported_before_the_settle_time() {
    scenario("early-exit", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, "9.3.0", "exit 1", DaemonVersion::Current)?;
        let begun = Instant::now();
        let end = cluster.run("upgrade --release 9.3.0 --watch")?;
        report(format_args!("the failure was reported after {:?}", begun.elapsed()));
        ensure!(begun.elapsed() < Duration::from_mins(1), "{end:?}");
        ensure!(end.code == Some(1) && end.out.contains("exit code 1"), "{end:?}");
        ensure!(!end.out.contains("must stay ready"), "{end:?}");
        Ok(())
    });
}
