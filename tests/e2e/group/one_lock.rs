//! The disruption slot as the one lock: operators' calls next to rollouts, updaters and each other.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::lab::{Lab, run};
use muster_tests::outages::OutageWatcher;
use muster_tests::updater::{ask_fleet_lock, enable_fleet_lock, until_allowed};
use muster_tests::version::DaemonVersion;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

use super::failures::leader;
use super::rollouts::closed_window;

const NODES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// Starts a cluster whose etcd answers for two seconds after the signal to stop, as a leader does during its handover.
/// Returns the file that appears with that signal too.
fn with_slow_stops(lab: &Lab, version: DaemonVersion) -> Result<(LabCluster, PathBuf)> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
    let (program, signalled) = (lab.dir().join("etcd"), lab.dir().join("etcd.signalled"));
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *--name=*) ;; *) exec {etcd} \"$@\";; esac\n\
         trap ': >\"$0.signalled\"; sleep 2; kill -9 $!; wait; exit' TERM\n\
         setsid setpriv --pdeathsig KILL {etcd} \"$@\" &\nwait $!\n",
        etcd = run("sh", &["-c", "command -v etcd"])?.trim()
    );
    fs::write(&program, script)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    let mut document = cluster.document()?;
    document["machine"]["etcd"] = serde_json::json!({"binary": program});
    cluster.write_config(&cluster.config, &document)?;
    cluster.node_mut("cp-3").version = version;
    cluster.start_all()?;
    cluster.until_healthy()?;
    Ok((cluster, signalled))
}

/// Runs `meanwhile` while the etcd of cp-1 stops, and still answers.
fn during_a_stop<T>(
    (cluster, signalled): &(LabCluster, PathBuf),
    meanwhile: impl FnOnce() -> Result<T>,
) -> Result<T> {
    fs::remove_file(signalled).ok();
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| {
            cluster
                .ctl_at("cp-1", &["service", "stop", "etcd", "--yes", "--timeout", "1m"])?
                .success()
        });
        while !signalled.exists() && !stop.is_finished() {
            std::thread::sleep(Duration::from_millis(10));
        }
        let result = meanwhile();
        stop.join().ok().context("the stop has panicked")??;
        result
    })
}

fn start_again(cluster: &LabCluster) -> Result<()> {
    eventually("the start", || cluster.run("service start etcd -n role=control-plane")?.success())?;
    cluster.until_healthy()
}

fn a_rollout_waits_for_a_stop(slow: &(LabCluster, PathBuf)) -> Result<()> {
    let cluster = &slow.0;
    let other = if leader(cluster)? == "cp-2" { "cp-3" } else { "cp-2" };
    let outages = OutageWatcher::watch(cluster, &NODES);
    during_a_stop(slow, || {
        cluster.run(&format!("restart etcd -n {other} --settle 1ms"))?.success()
    })?;
    always("the rollout to wait", Duration::from_secs(3), || {
        let grants = cluster.run("audit --action disrupt-node").map_err(|e| e.to_string())?.out;
        if grants.contains(other) { Err(grants) } else { Ok(()) }
    })?;
    start_again(cluster)?;
    cluster.run("rollout status --watch")?.success()?;
    let seen = outages.finish()?;
    ensure!(seen.iter().all(|away| away.len() < 2), "{seen:?}");
    Ok(())
}

fn a_second_call_costs_only_what_it_states(slow: &(LabCluster, PathBuf)) -> Result<()> {
    for line in ["service stop etcd --yes", "service restart etcd", "node remove cp-2 --yes"] {
        let args: Vec<_> = line.split(' ').collect();
        let second = during_a_stop(slow, || slow.0.ctl_at("cp-2", &args))?;
        ensure!(
            second.code != Some(0) || second.err.contains("will have no majority"),
            "{line}: {second:?}"
        );
        start_again(&slow.0)?;
    }
    Ok(())
}

#[test]
fn a_rollout_takes_no_second_member_down_during_a_stop() {
    scenario("lock-rollout", |lab| {
        a_rollout_waits_for_a_stop(&with_slow_stops(lab, DaemonVersion::Current)?)
    });
}

#[test]
fn a_call_takes_no_second_member_down_during_a_stop() {
    scenario("lock-calls", |lab| {
        let slow = with_slow_stops(lab, DaemonVersion::Current)?;
        a_second_call_costs_only_what_it_states(&slow)?;
        // A stated outage remains possible.
        slow.0.run("service stop etcd -n role=control-plane --yes")?.success()?;
        slow.0.run("service restart etcd -n role=control-plane --yes")?.success()?;
        slow.0.until_healthy()
    });
}

#[test]
fn disruptions_exclude_each_other_next_to_the_previous_version() {
    scenario("lock-mixed", |lab| {
        let slow = with_slow_stops(lab, DaemonVersion::Previous)?;
        a_rollout_waits_for_a_stop(&slow)?;
        a_second_call_costs_only_what_it_states(&slow)?;
        slow.0.ctl_at("cp-1", &["etcd", "defrag"])?.success()?;
        eventually("the removal", || {
            slow.0.ctl_at("cp-1", &["node", "remove", "cp-2", "--yes"])?.success()
        })?;
        Ok(())
    });
}

#[test]
fn a_stop_keeps_the_slot_through_the_crash_of_its_caller_until_its_node_is_removed() {
    scenario("lock-crash", |lab| {
        let (mut cluster, signalled) = with_slow_stops(lab, DaemonVersion::Current)?;
        let caller = leader(&cluster)?;
        let stopped = if caller == "cp-1" { "cp-2" } else { "cp-1" };
        let mut process = cluster.node_mut(&caller).process.take().context("it is off")?;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                cluster.ctl_at(&caller, &["service", "stop", "etcd", "--yes", "-n", stopped])
            });
            eventually("the stop", || signalled.exists().then_some(()).context("no signal"))?;
            process.kill()
        })?;
        cluster.start(&caller)?;
        let defrag = format!("etcd defrag -n {caller}");
        let refused = eventually("the slot to name the stopped unit", || {
            let output = cluster.run(&defrag)?;
            let is_named = output.err.contains(&format!("service start etcd -n {stopped}"));
            ensure!(is_named || output.code == Some(0), "{output:?}");
            Ok(output)
        })?;
        refused.failure(3)?;
        cluster.kill(stopped)?;
        eventually("the removal", || {
            cluster.run(&format!("node remove {stopped} --yes"))?.success()
        })?;
        eventually("the defragmentation", || cluster.run(&defrag)?.success()).map(drop)
    });
}

#[test]
fn no_member_is_defragmented_while_another_has_failed() {
    scenario("lock-defrag", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.kill("cp-3")?;
        eventually("the refusal", || {
            let error = cluster.run("etcd defrag -n cp-1")?.failure(1)?;
            ensure!(error.contains("without cp-1, etcd would have no majority"), "{error}");
            Ok(())
        })
    });
}

#[test]
fn urgent_work_overtakes_a_rollout_that_waits_for_its_window() {
    scenario("lock-window", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        enable_fleet_lock(&cluster)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let planned =
            cluster.ctl(&["restart", "--window", &closed_window()?, "-o", "json"])?.json()?;
        for line in [
            "restart etcd -n cp-1 --settle 1s --watch",
            "service restart etcd -n cp-2",
            "etcd defrag -n cp-3",
            "node can-go cp-1",
        ] {
            cluster.run(line)?.success().context(line)?;
            cluster.until_healthy()?;
        }
        until_allowed(&cluster, "cp-1", "pre-reboot")?;
        let refused = cluster.run("etcd defrag -n cp-3")?.failure(3)?;
        ensure!(refused.contains("disrupts cp-1 now"), "{refused}");
        until_allowed(&cluster, "cp-1", "steady-state")?;
        cluster.run("node remove cp-3 --yes")?.success()?;
        let status = eventually("the rollout", || cluster.run("rollout status -o json")?.json())?;
        ensure!(status["rollout"]["id"] == planned["rollout"]["id"], "{status}");
        ensure!(status["waitingFor"].to_string().contains("window opens at"), "{status}");
        Ok(())
    });
}

/// The gate is closed when the updater asks. So the node gets the slot later, and no permission to reboot.
#[test]
fn an_updater_without_permission_loses_the_slot_at_its_deadline() {
    scenario("lock-updater", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        let set_clocks = |cluster: &LabCluster, minutes: i32| {
            let mut hosts =
                cluster.nodes.values().map(|node| &node.host).chain([&cluster.operator]);
            hosts.try_for_each(|host| host.set_clock(minutes * 60))
        };
        set_clocks(&cluster, 0)?;
        enable_fleet_lock(&cluster)?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.run("service stop etcd -n cp-2 --yes")?.success()?;
        let (status, answer) = ask_fleet_lock(&cluster, "cp-1", "pre-reboot")?;
        ensure!(status == "409", "{status} {answer}");
        start_again(&cluster)?;
        cluster.until_shown("audit --action disrupt-node", "cp-1")?;

        set_clocks(&cluster, 31)?;
        let ended = eventually("the deadline", || {
            let status = cluster.run("rollout status -o json")?.json()?;
            ensure!(status["rollout"]["phase"] != "running", "{status}");
            Ok(status)
        })?;
        ensure!(ended["rollout"]["nodes"][0]["progress"] == "failed", "{ended}");
        // At once: the time that the leader has told this node may still be from before the step of the clocks.
        let (status, answer) = ask_fleet_lock(&cluster, "cp-1", "pre-reboot")?;
        ensure!(status == "409" && answer.contains("may try again in"), "again: {status} {answer}");
        cluster.run("restart etcd -n cp-3 --settle 1s --watch")?.success()?;
        set_clocks(&cluster, 42)?;
        until_allowed(&cluster, "cp-1", "pre-reboot")
    });
}
