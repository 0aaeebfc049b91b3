//! Any majority serves: with a founder that missed the founding, and wherever etcd on the same machines does.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use muster_formation::birth::failpoint::FailPointHook;
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::binary;
use muster_tests::{
    ClusterPlan, Lab, LabCluster, eventually, exclusive_scenario, report, scenario, until,
};

use super::failures::leader;

/// Time limit for a majority to serve. Far more than it needs.
const SERVES_WITHIN: Duration = Duration::from_secs(90);

#[test]
fn a_founder_without_a_certificate_and_one_other_founder_serve() {
    scenario("founder-without-certificate", |lab| late_founder(lab, "birth.persist.born.after"));
}

#[test]
fn a_founder_that_does_not_know_of_the_birth_and_one_other_founder_serve() {
    scenario("founder-without-birth", |lab| late_founder(lab, "birth.persist.born.before"));
}

fn late_founder(lab: &Lab, fail_point: &str) -> Result<()> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
    let host = &cluster.node("cp-3").host;
    let mut command = host.command(binary("musterd")?);
    command.env(FailPointHook::VARIABLE, fail_point).arg("--config").arg(&cluster.config);
    command.arg("--state-dir").arg(host.dir().join("state"));
    let mut late = host.spawn(command, "musterd")?;
    ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.start(name))?;
    late.wait_exit(HEALTHY)?;
    eventually("the etcd of two founders", || cluster.etcd_put("before", "kept"))?;
    cluster.kill("cp-1")?;
    cluster.until_members("the loss of the leader", |members| members["leader"].is_null())?;

    // The founding token alone still opens nothing without a leader.
    cluster.start("worker-1")?;
    let log = cluster.node("worker-1").host.dir().join("musterd.log");
    eventually("the refusal of a new node", || {
        let text = std::fs::read_to_string(&log)?;
        ensure!(text.contains("no contact with a leader"), "{text}");
        Ok(())
    })?;

    cluster.start("cp-3")?;
    until("a write by the two", SERVES_WITHIN, || apply(&cluster, "cp-3", "late", 0))?;
    eventually("their etcd", || cluster.etcd_put("after", "new"))?;
    ensure!(cluster.etcd_get("before")? == "kept");
    cluster.start("cp-1")?;
    cluster.until_complete()
}

#[test]
fn large_changes_and_a_failover_succeed_at_a_round_trip_of_500_ms() {
    exclusive_scenario("slow-links", |lab| {
        let mut cluster = healthy(lab)?;
        let delay = Duration::from_millis(125);
        let links = cluster.nodes.values().map(|node| lab.delay(&node.host, delay));
        let _links = links.collect::<Result<Vec<_>>>()?;
        every_node_accepts_changes(&cluster, 200)?;
        cluster.until_healthy()?;
        fails_over(&mut cluster)
    });
}

#[test]
fn changes_and_a_failover_succeed_while_each_sync_takes_600_ms() {
    exclusive_scenario("slow-disks", |lab| {
        let mut cluster = healthy(lab)?;
        let disks =
            cluster.nodes.values().map(|node| node.host.slow_syncs(Duration::from_millis(600)));
        let disks = disks.collect::<Result<Vec<_>>>()?;
        every_node_accepts_changes(&cluster, 0)?;
        for disk in &disks {
            ensure!(std::fs::read_to_string(disk.log())?.contains("DELAYED"), "no sync was slow");
        }
        fails_over(&mut cluster)
    });
}

#[test]
fn changes_succeed_on_machines_that_pause_for_most_of_each_second() {
    exclusive_scenario("starved", |lab| {
        let cluster = healthy(lab)?;
        let changes = || every_node_accepts_changes(&cluster, 0);
        std::thread::scope(|scope| {
            let changes = scope.spawn(changes);
            std::thread::scope(|scope| {
                // The pauses differ, so that the machines do not run in step.
                for (node, pause) in cluster.nodes.values().zip([700, 800, 900]) {
                    let [runs, pauses] = [200, pause].map(Duration::from_millis);
                    let is_over = || changes.is_finished();
                    scope.spawn(move || node.host.starve(runs, pauses, is_over).unwrap());
                }
            });
            changes.join().map_err(|_| anyhow!("the changes panicked"))?
        })
    });
}

fn healthy(lab: &Lab) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
    cluster.start_all()?;
    cluster.until_complete()?;
    Ok(cluster)
}

/// Applies a configuration with a comment of so many kilobytes.
fn apply(cluster: &LabCluster, node: &str, label: &str, kilobytes: usize) -> Result<()> {
    let path = cluster.operator.dir().join("change.yaml");
    let comment = format!("# {}\n", "x".repeat(97)).repeat(kilobytes * 10);
    std::fs::write(&path, format!("machine: {{nodeLabels: {{step: {label}}}}}\n{comment}"))?;
    cluster
        .ctl_at(node, &["config", "apply", "-f", &path.display().to_string(), "--yes"])?
        .success()
        .map(drop)
}

/// Once the timers have adapted, no change may fail and no election may start.
fn every_node_accepts_changes(cluster: &LabCluster, kilobytes: usize) -> Result<()> {
    for name in cluster.names() {
        until("a first change", SERVES_WITHIN, || apply(cluster, &name, &name, 0))?;
    }
    let (before, start) = (elections(cluster)?, Instant::now());
    for name in cluster.names() {
        apply(cluster, &name, &name, kilobytes)?;
        apply(cluster, &name, "small", 0)?;
    }
    report(format_args!("six changes took {:.1?}", start.elapsed()));
    ensure!(elections(cluster)? == before, "an election has started");
    Ok(())
}

fn elections(cluster: &LabCluster) -> Result<usize> {
    let logs = cluster
        .nodes
        .values()
        .map(|node| std::fs::read_to_string(node.host.dir().join("musterd.log")));
    logs.map(|log| Ok(log?.matches("starting an election").count())).sum()
}

fn fails_over(cluster: &mut LabCluster) -> Result<()> {
    let old = leader(cluster)?;
    cluster.kill(&old)?;
    let (other, start) = (if old == "cp-1" { "cp-2" } else { "cp-1" }, Instant::now());
    until("a change by the next leader", SERVES_WITHIN, || apply(cluster, other, "failover", 0))?;
    report(format_args!("a change succeeded {:.1?} after the leader's death", start.elapsed()));
    Ok(())
}
