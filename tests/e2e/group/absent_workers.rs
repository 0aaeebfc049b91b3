//! A cluster in which many workers are off.

use anyhow::{Context as _, Result, ensure};
use muster_tests::lab::inside;
use muster_tests::{ClusterPlan, Lab, LabCluster, absent_worker, eventually, scenario};

/// More than a rollout observes, and more than a status asks at a time.
const ABSENT: u32 = 300;

/// The bug: a rollout asked only its next 17 workers, and waited indefinitely if these were off.
#[test]
fn workers_that_are_off_keep_no_other_from_a_status_or_a_rollout() {
    scenario("absent-workers", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let token = cluster.document()?["machine"]["token"].as_str().context("a token")?.parse()?;
        let (host, founder) = (lab.host("joiners")?, cluster.node("cp-1").host.address());
        inside(&host, || async {
            for number in 0..ABSENT {
                absent_worker::join(&host, founder, &token, number).await?;
            }
            Ok(())
        })?;
        // A machine that is off sends no ICMP errors.
        lab.cut_one_way(&host, &cluster.node("worker-1").host)?;

        eventually("the status of the worker that runs", || {
            let status = cluster.run("status -o json")?.json()?;
            let nodes = status["nodes"].as_array().context("no nodes")?;
            let last = nodes.last().context("no node")?;
            ensure!(last["name"] == "worker-1" && last["ready"] == true, "{last}");
            ensure!(nodes.len() == 302, "{} nodes", nodes.len());
            Ok(())
        })?;
        eventually("the answer for the worker that runs", || {
            let shown = cluster.run("node can-go")?.out;
            let words = |line: &str| line.split_whitespace().take(2).eq(["worker-1", "yes"]);
            ensure!(
                shown.lines().any(words) && shown.contains("joiner-0 does not answer"),
                "{shown}"
            );
            Ok(())
        })?;

        cluster.run("restart -n role=worker --settle 1s")?.success()?;
        eventually("the restart of the last worker of the plan", || {
            let status = cluster.run("rollout status -o json")?.json()?;
            let last = &status["rollout"]["nodes"][ABSENT as usize];
            ensure!(last["name"] == "worker-1" && last["progress"] == "done", "{last}");
            Ok(())
        })?;
        a_worker_behind_a_slow_link_gets_the_view(lab, &mut cluster)
    });
}

/// The bug: with a timeout of up to 3 s, `musterctl` gave up first, and blamed the node that had taken the call.
#[test]
fn a_short_timeout_still_names_the_silent_node() {
    scenario("short-timeout", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        lab.cut_one_way(&cluster.node("cp-1").host, &cluster.node("worker-1").host)?;
        for line in ["status", "time -n worker-1", "logs musterd -n worker-1"] {
            eventually(line, || {
                let output = cluster.run(&format!("{line} --timeout 1s"))?;
                let shown = output.out + &output.err;
                ensure!(shown.contains("worker-1 did not answer within"), "{shown}");
                Ok(())
            })?;
        }
        Ok(())
    });
}

/// The bug: a worker gave up a first view that took over 3 s, and began again. This one has about 20 KiB.
fn a_worker_behind_a_slow_link_gets_the_view(lab: &Lab, cluster: &mut LabCluster) -> Result<()> {
    cluster.stop("worker-1")?;
    let log = cluster.node("worker-1").host.dir().join("musterd.log");
    let views =
        || anyhow::Ok(std::fs::read_to_string(&log)?.matches("watching the cluster").count());
    let before = views()?;
    lab.shape(&cluster.node("worker-1").host, 4)?;
    cluster.start("worker-1")?;
    eventually("the first view", || {
        ensure!(views()? > before, "none is logged");
        Ok(())
    })
}
