//! `shutdown --cluster` without Kubernetes. The driver only records its calls. The test switches the machines off and on.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::healing::set_grace_period;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use serde_json::Value;

const DRIVER: &str = r#"echo "$(hostname) $1" >>calls"#;

const OFF: &str = "shutdown --cluster --yes -o json";

fn calls(cluster: &LabCluster) -> Vec<String> {
    let calls = fs::read_to_string(cluster.operator.dir().join("calls")).unwrap_or_default();
    calls.lines().map(str::to_owned).collect()
}

fn switched_off(cluster: &LabCluster) -> Vec<String> {
    let calls = calls(cluster);
    calls.iter().filter_map(|call| Some(call.strip_suffix(" poweroff")?.to_owned())).collect()
}

/// Returns `NAME=STATE` of each node in the output.
fn states(output: &str) -> Result<String> {
    let json: Value = serde_json::from_str(output)?;
    let nodes = json["nodes"].as_array().context("no nodes")?.iter();
    let states: Vec<_> = nodes.map(|node| format!("{}={}", node["name"], node["state"])).collect();
    Ok(states.join(" ").replace('"', ""))
}

/// Repeats the check that nothing has happened.
fn stays(what: &str, seconds: u64, holds: impl Fn() -> Result<bool>) -> Result<()> {
    always(what, Duration::from_secs(seconds), || match holds() {
        Ok(true) => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

#[test]
fn a_ups_switches_off_without_a_quorum_and_learns_which_nodes_stay_on() {
    scenario("ups", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(2))?;
        cluster.node_mut("worker-2").version = DaemonVersion::Previous;
        cluster.start_all()?;
        cluster.until_members("all nodes", |all| all["members"][4].is_object())?;
        cluster.until_healthy()?;
        let dir = cluster.operator.dir().display().to_string();
        let key = cluster.run(&format!("operator keygen {dir}/ups.key"))?.success()?;
        let add = format!("operator add ups --key {} --role shutdown --out {dir}/ups", key.trim());
        cluster.run(&add)?.success()?;
        let add = format!("context add {dir}/ups --key {dir}/ups.key");
        let as_ups = |cluster: &LabCluster, line: &str| {
            let mut command = cluster.operator.client(muster_tests::ctl::binary("musterctl")?);
            command.args(line.split(' ')).env("MUSTER_CONFIG", format!("{dir}/ups-contexts"));
            muster_tests::ctl::output_of(&mut command)
        };
        as_ups(&cluster, &add)?.success()?;
        for line in ["members", "shutdown worker-1", "service stop etcd -n cp-1 --yes"] {
            as_ups(&cluster, line)?.failure(5)?;
        }
        for options in ["", " --yes --within 5s", " --yes -n cp-1", " cp-1", " --settle 1s"] {
            cluster.run(&format!("shutdown --cluster{options}"))?.failure(2)?;
        }
        cluster.run("shutdown worker-1 --within 1m")?.failure(2)?;
        let plan = as_ups(&cluster, "shutdown --cluster --dry-run")?.failure(1)?;
        ensure!(plan.contains("it has no driver") && plan.contains("too old"), "{plan}");
        cluster.run("health")?.success()?;

        cluster.kill("cp-2")?;
        cluster.kill("cp-3")?;
        let others = "cp-2=unreached cp-3=unreached";
        let first = as_ups(&cluster, OFF)?;
        let expected = format!("cp-1=stays-on {others} worker-1=stays-on worker-2=unreached");
        ensure!(first.code == Some(1) && states(&first.out)? == expected, "{first:?}");

        cluster.write_hook("driver", DRIVER)?;
        let second = as_ups(&cluster, OFF)?;
        let expected = expected.replace("stays-on", "switching-off");
        ensure!(second.code == Some(1) && states(&second.out)? == expected, "{second:?}");
        ensure!(switched_off(&cluster) == ["worker-1", "cp-1"], "{:?}", calls(&cluster));

        cluster.reboot("worker-1")?;
        cluster.start("cp-3")?;
        cluster.reboot("cp-1")?;
        cluster.start("cp-2")?;
        cluster.until_healthy()?;
        cluster.until_shown("audit --action shut-down-cluster -o json", "without quorum")?;
        ensure!(switched_off(&cluster).len() == 2, "{:?}", calls(&cluster));
        Ok(())
    });
}

#[test]
fn a_node_goes_off_in_time_without_the_caller_and_after_a_crash() {
    scenario("off-alone", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        cluster.write_hook("driver", DRIVER)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        // Each round of calls waits for this node.
        cluster.node("worker-2").host.freeze()?;
        let begun = Instant::now();
        std::thread::scope(|scope| {
            let caller = scope.spawn(|| cluster.run("shutdown --cluster --yes --within 40s"));
            let record = cluster.node("worker-1").host.dir().join("state/cluster-shutdown");
            eventually("the order", || {
                ensure!(!fs::read(&record)?.is_empty());
                Ok(())
            })?;
            cluster.operator.kill_all()?;
            cluster.node("cp-1").host.kill_all()?;
            caller.join().ok().context("a panic")?.map(drop)
        })?;
        cluster.kill("worker-1")?;
        ensure!(calls(&cluster).is_empty());
        cluster.start("worker-1")?;
        eventually("the driver", || {
            ensure!(switched_off(&cluster) == ["worker-1"]);
            Ok(())
        })?;
        // It has left the others their time for the pods.
        ensure!((32..45).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
        Ok(())
    });
}

#[test]
fn healing_replaces_no_node_that_goes_off_first_or_comes_on_late() {
    scenario("off-healing", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.write_hook("driver", DRIVER)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        eventually("the standby", || cluster.run("node standby worker-1")?.success())?;
        set_grace_period(&cluster, Duration::from_secs(5))?;
        cluster.run(OFF)?.success()?;
        ensure!(switched_off(&cluster).len() == 4, "{:?}", calls(&cluster));

        let has_event = |cluster: &LabCluster, name: &str| {
            let events = eventually("the events", || cluster.run("events -o json")?.success())?;
            Ok::<_, anyhow::Error>(events.contains(&format!("\"{name}\"")))
        };
        cluster.kill("cp-3")?;
        stays("no healing on the way down", 15, || Ok(!has_event(&cluster, "healing")?))?;
        let others = ["worker-1", "cp-2", "cp-1"];
        others.iter().try_for_each(|name| cluster.kill(name))?;
        others.iter().try_for_each(|name| cluster.start(name))?;
        cluster.until_event("healing")?;
        stays("no healing of a late node", 20, || Ok(!has_event(&cluster, "replace-node")?))?;

        cluster.start("cp-3")?;
        cluster.until_complete()?;
        let follower = if cluster.members()?["leader"] == "cp-3" { "cp-2" } else { "cp-3" };
        cluster.kill(follower)?;
        cluster.until_event("replace-node").map(drop)
    });
}

#[test]
fn an_open_rollout_rests_and_goes_on_after_the_switch_on() {
    scenario("off-rollout", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        cluster.write_hook("driver", DRIVER)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let until_called = |cluster: &LabCluster, call: &str| {
            eventually(call, || {
                ensure!(calls(cluster).iter().any(|it| it == call), "{:?}", calls(cluster));
                Ok(())
            })
        };
        let reboot = "reboot -n role=worker --order worker-1 --settle 1s --deadline 30s";
        cluster.run(reboot)?.success()?;
        until_called(&cluster, "worker-1 reboot")?;
        cluster.run(OFF)?.success()?;
        // The reboot was under way, so this machine returns. The deadline passes meanwhile.
        cluster.reboot("worker-1")?;
        stays("no further step", 31, || Ok(calls(&cluster).len() == 4))?;

        cluster.kill("worker-1")?;
        cluster.reboot("worker-2")?;
        cluster.reboot("cp-1")?;
        cluster.until_shown("rollout status", "worker-1 does not answer")?;
        stays("a running rollout", 5, || {
            Ok(!cluster.run("rollout status -o json")?.out.contains("\"paused\""))
        })?;
        cluster.start("worker-1")?;
        until_called(&cluster, "worker-2 reboot")?;
        cluster.reboot("worker-2")?;
        cluster.until_shown("rollout status", "is finished")
    });
}
