//! `health`, `status` and `rollout status` name the same conditions, and the commands that they propose help.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_messages::operator::disruption::{Kind, Upgrade};
use muster_messages::operator::{Disruption, StartRolloutRequest};
use muster_tests::lab::inside;
use muster_tests::operator::OperatorCredentials;
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, releases, scenario};
use serde_json::Value;

const OVERVIEWS: [&str; 2] = ["health", "status"];
const ALL_VIEWS: [&str; 3] = ["health", "status", "rollout status"];

fn json(cluster: &LabCluster, line: &str) -> Result<Value> {
    let output = cluster.run(&format!("{line} -o json"))?;
    serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))
}

fn text(cluster: &LabCluster, line: &str) -> Result<String> {
    cluster.run(line).map(|output| output.out + &output.err)
}

/// Waits until each command shows a condition with this result and these words, as text and as JSON. Returns the
/// arguments of the command that the first one proposes.
fn until_condition(
    cluster: &LabCluster,
    lines: &[&str],
    (id, result): (&str, &str),
    words: &str,
) -> Result<String> {
    let proposals = lines.iter().map(|line| {
        eventually(&format!("`{line}` to show {id} as {result}"), || {
            let shown = text(cluster, line)?;
            ensure!(shown.contains(words), "{shown}");
            let reply = json(cluster, line)?;
            let all = reply["checks"].as_array().or(reply["conditions"].as_array());
            let found = all.into_iter().flatten().find(|one| one["id"] == id);
            let found = found.with_context(|| reply.to_string())?;
            ensure!(
                found["result"] == result && found["detail"].to_string().contains(words),
                "{found}"
            );
            Ok(found["next"].as_str().unwrap_or_default().replace("musterctl ", ""))
        })
    });
    Ok(proposals.collect::<Result<Vec<_>>>()?.remove(0))
}

/// Returns a maintenance window that opens in three days.
fn closed_window() -> Result<String> {
    let days = usize::try_from(std::time::UNIX_EPOCH.elapsed()?.as_secs() / (24 * 60 * 60))?;
    // 1970 began on a Thursday.
    Ok(format!("{} 12:00-13:00", ["sun", "mon", "tue", "wed", "thu", "fri", "sat"][days % 7]))
}

#[test]
fn a_lost_quorum_of_etcd_is_the_first_failure() {
    scenario("conditions-quorum", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let is_first = |cluster: &LabCluster, line: &str| {
            let shown = text(cluster, line)?;
            let first = shown.lines().find(|line| line.contains("FAILED"));
            ensure!(first.is_some_and(|line| line.contains("quorum lost")), "{shown}");
            Ok(())
        };
        for node in ["cp-2", "cp-3"] {
            eventually("the stop", || {
                cluster.run(&format!("service stop etcd -n {node} --yes"))?.success()
            })?;
        }
        let lost = ("etcd-quorum", "failed");
        let next = until_condition(&cluster, &OVERVIEWS, lost, "1 of 3 voters up")?;
        OVERVIEWS.iter().try_for_each(|line| is_first(&cluster, line))?;
        cluster.run("health")?.failure(3)?;
        let status = cluster.run("status -o json")?.json()?;
        let units = [0, 1].map(|node| &status["nodes"][node]["units"][0]["state"]);
        ensure!(units == ["running", "stopped"], "{status}");
        cluster.run(&next)?.success()?;
        until_condition(&cluster, &OVERVIEWS, ("etcd-quorum", "ok"), "")?;

        cluster.kill("cp-2")?;
        cluster.kill("cp-3")?;
        until_condition(&cluster, &OVERVIEWS, ("raft-quorum", "failed"), "no leader")?;
        OVERVIEWS.iter().try_for_each(|line| is_first(&cluster, line))
    });
}

#[test]
fn a_waiting_rollout_names_its_reason() {
    scenario("conditions-waits", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.ctl(&["restart", "-n", "all", "--window", &closed_window()?])?.success()?;
        until_condition(&cluster, &ALL_VIEWS, ("rollout-window", "notice"), "window opens at")?;
        cluster.run("rollout abort")?.success()?;

        cluster.run("restart -n all --settle 20m --deadline 1h")?.success()?;
        until_condition(&cluster, &ALL_VIEWS, ("rollout-settle", "notice"), "ready for 1200s")?;
        cluster.run("rollout pause")?.success()?;
        let paused = ("rollout-paused", "warning");
        let next = until_condition(&cluster, &ALL_VIEWS, paused, "an operator has paused it")?;
        cluster.run(&next)?.success()?;
        until_condition(&cluster, &["status"], ("rollout-paused", "ok"), "")?;

        cluster.kill("cp-3")?;
        let next = until_condition(
            &cluster,
            &ALL_VIEWS,
            ("rollout-nodes", "warning"),
            "cp-3, which is down",
        )?;
        ensure!(next == "describe cp-3", "a skip would not help: {next}");
        Ok(())
    });
}

#[test]
fn an_upgrade_names_a_dead_worker_and_then_the_release_of_each_node() {
    scenario("conditions-upgrade", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        releases::start_with_slots(&mut cluster)?;
        // The answers from before the upgrade must not outlive it.
        cluster.members()?;
        cluster.kill("worker-2")?;
        releases::import_script(&cluster, "0.7.0", "", DaemonVersion::Current)?;
        let upgrade = "upgrade --release 0.7.0 --settle 1s";
        let (dead, words) = (("rollout-nodes", "warning"), "worker-2, which is down");
        let next = until_condition(&cluster, &[&format!("{upgrade} --dry-run")], dead, words)?;
        ensure!(next == "rollout skip worker-2", "{next}");
        let next = until_condition(&cluster, &["pki rotate machine --dry-run"], dead, words)?;
        ensure!(next == "describe worker-2", "a rotation skips no member: {next}");

        let refused = cluster.run(upgrade)?.failure(1)?;
        ensure!(refused.contains("--allow-outage"), "{refused}");
        // Another client can start it.
        let (operator, node) =
            (OperatorCredentials::of(&cluster)?, cluster.node("cp-1").host.address());
        let kind = Some(Kind::Upgrade(Upgrade { version: "0.7.0".into(), ..Upgrade::default() }));
        let request =
            StartRolloutRequest { disruption: Some(Disruption { kind }), ..Default::default() };
        inside(&cluster.operator, || async {
            Ok(operator.connect(node).await?.start_rollout(request).await?)
        })?;
        let next = until_condition(
            &cluster,
            &ALL_VIEWS,
            ("rollout-outage", "warning"),
            "can never proceed",
        )?;
        cluster.run(&next)?.success()?;
        cluster.run(&format!("{upgrade} --allow-outage"))?.success()?;
        let next = until_condition(&cluster, &ALL_VIEWS, dead, words)?;
        cluster.run(&next)?.success()?;
        cluster.until_shown("rollout status", "is finished")?;

        cluster.start("worker-2")?;
        until_condition(
            &cluster,
            &OVERVIEWS,
            ("release-skew", "notice"),
            "0.7.0 on cp-1, worker-1",
        )?;
        for (line, list) in
            [("members", "members"), ("status", "nodes"), ("version -n all", "servers")]
        {
            eventually(&format!("the releases in `{line}`"), || {
                let reply = json(&cluster, line)?;
                let releases = [0, 1, 2].map(|node| &reply[list][node]["release"]);
                ensure!(releases == ["0.7.0", "0.7.0", muster_types::VERSION], "{reply}");
                Ok(())
            })?;
        }
        for line in ["members", "status", "version"] {
            cluster.until_shown(line, "release 0.7.0")?;
        }
        cluster.until_shown("describe worker-1", "release    0.7.0")
    });
}

#[test]
fn a_missing_snapshot_and_a_slow_disk_are_shown_until_they_end() {
    scenario("conditions-disk", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let views = ["health", "health --strict", "status"];
        let next = until_condition(
            &cluster,
            &views,
            ("etcd-snapshot", "notice"),
            "no snapshot has been taken",
        )?;
        let file = cluster.operator.dir().join("first.db").display().to_string();
        cluster.run(&next.replace("etcd.db", &file))?.success()?;
        until_condition(&cluster, &OVERVIEWS, ("etcd-snapshot", "ok"), "")?;

        let node = cluster.node("cp-1");
        let pid = node.process.as_ref().context("cp-1 does not run")?.pid();
        let writer = fs::read_dir(format!("/proc/{pid}/task"))?.flatten().find(|thread| {
            fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "raft-store\n")
        });
        let mut strace = node.host.command("strace");
        strace.args([
            "-e",
            "trace=fsync,fdatasync",
            "-e",
            "inject=fsync,fdatasync:delay_enter=150ms",
            "-p",
        ]);
        strace.arg(writer.context("no writer of the Raft log")?.file_name());
        let mut delay = node.host.spawn(strace, "strace")?;
        let write_until = |is_slow: bool| {
            eventually("the latency to follow the disk", || {
                cluster.run("token create --role worker")?.success()?;
                let shown = text(&cluster, "status")?;
                ensure!(shown.contains("disk-latency") == is_slow, "{shown}");
                Ok(())
            })
        };
        write_until(true)?;
        until_condition(
            &cluster,
            &OVERVIEWS,
            ("disk-latency", "warning"),
            "the disk of cp-1 is slow",
        )?;
        delay.stop(Duration::from_secs(10))?;
        write_until(false)
    });
}

/// Waits until these conditions fail. Then runs the command of every failed one: the fault must not block it.
fn follow_failures(cluster: &LabCluster, expected: &[&str]) -> Result<()> {
    let failed = eventually(&format!("{expected:?} to fail"), || {
        let output = cluster.ctl_at("cp-1", &["health", "-o", "json"])?;
        let health: Value = serde_json::from_str(&output.out)?;
        let mut checks = health["checks"].as_array().cloned().unwrap_or_default();
        checks.retain(|check| check["result"] == "failed");
        ensure!(
            expected.iter().all(|id| checks.iter().any(|check| check["id"] == *id)),
            "{checks:?}"
        );
        Ok(checks)
    })?;
    for check in failed {
        let next = check["next"].as_str().and_then(|next| next.strip_prefix("musterctl "));
        let next = next.with_context(|| check.to_string())?;
        ensure!(!["ADDRESS", "NODE", "FILE"].iter().any(|word| next.contains(word)), "{check}");
        let output = cluster.ctl_at("cp-1", &next.split(' ').collect::<Vec<_>>())?;
        // A command about a broken node shows what it has found, and may still fail.
        ensure!(output.code == Some(0) || !output.out.is_empty(), "{check}: {output:?}");
    }
    Ok(())
}

#[test]
fn the_command_of_a_failed_condition_works_during_its_fault() {
    scenario("conditions-commands", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.node("worker-1").host.set_clock(0)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let [one, two, worker] = ["cp-1", "cp-2", "worker-1"].map(|name| &cluster.node(name).host);

        lab.block_port(two, one, "tcp dport 50000")?;
        lab.block_port(worker, one, "tcp dport 50000")?;
        worker.set_clock(3600)?;
        cluster.raise_etcd_alarm("cp-2", "NOSPACE")?;
        follow_failures(&cluster, &["control-plane-ports", "clock-skew", "etcd-alarms"])?;
        lab.heal()?;
        worker.set_clock(0)?;
        cluster.run("etcd alarms --disarm")?.success()?;

        lab.lose_above(two, one, 1400)?;
        follow_failures(&cluster, &["path-mtu"])?;
        lab.heal()?;

        eventually("the stop", || cluster.run("service stop etcd -n cp-3 --yes")?.success())?;
        follow_failures(&cluster, &["etcd-reachable", "members-ready"])?;
        cluster.kill("cp-3")?;
        follow_failures(&cluster, &["members-reachable", "etcd-reachable"])?;
        cluster.kill("cp-2")?;
        follow_failures(&cluster, &["raft-quorum", "etcd-quorum"])
    });
}
