//! Commands with `--node` act on that node, and not on the one that answers: cp-1, the only endpoint here.
//!
//! `image`, `kubernetes status` and the drains need Kubernetes, and that suite checks them. tests/os/workers.sh checks
//! the file that `os config` leaves on each disk.

use std::collections::BTreeMap;
use std::fs;
use std::thread::ScopedJoinHandle;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::CommandOutput;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::Value;

const NODES: [&str; 4] = ["cp-1", "cp-2", "cp-3", "worker-1"];

fn run(cluster: &LabCluster, line: &str) -> Result<CommandOutput> {
    cluster.ctl_at("cp-1", &line.split(' ').collect::<Vec<_>>())
}

fn succeed(cluster: &LabCluster, line: &str) -> Result<String> {
    run(cluster, line)?.success().with_context(|| line.to_owned())
}

#[test]
fn every_command_reaches_the_selected_node_and_no_other() {
    scenario("selected-nodes", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        reads_show_what_only_that_machine_has(&cluster)?;
        lists_and_plans_have_only_that_node(&cluster)?;
        settings_change_only_there(&cluster)?;
        etcd_changes_only_there(&cluster)?;
        no_other_node_answers_for_one_that_is_down(&mut cluster)
    });
}

/// Each machine gets an interface, an address and a route with its number.
fn reads_show_what_only_that_machine_has(cluster: &LabCluster) -> Result<()> {
    for (number, node) in NODES.iter().enumerate() {
        cluster.node(node).host.script(&format!(
            "ip link add mark{number} type bridge; ip address add 192.0.2.{number}1/32 dev lo
             ip route add unreachable 198.51.100.{number}1"
        ))?;
    }
    for (line, mark) in [
        ("interfaces", "mark#"),
        ("ls /proc/sys/net/ipv4/conf", "mark#"),
        ("read /proc/sys/kernel/hostname", "NODE\n"),
        ("routes", "198.51.100.#1"),
    ] {
        for selected in ["cp-2", "worker-1"] {
            let shown = succeed(cluster, &format!("{line} -n {selected}"))?;
            for (number, node) in NODES.iter().enumerate() {
                let mark = mark.replace('#', &number.to_string()).replace("NODE", node);
                let has_mark = shown.contains(&mark);
                ensure!(has_mark == (*node == selected), "{line} -n {selected}, {node}: {shown}");
            }
        }
    }
    let log = succeed(cluster, "logs musterd --tail all -n worker-1")?;
    ensure!(
        log.lines().any(|line| line.contains("starting") && line.contains("worker-1")),
        "{log}"
    );
    // Otherwise the worker would answer on the link.
    cluster.node("cp-2").host.script("ip route add unreachable 192.0.2.31")?;
    for (node, code) in [("worker-1", 0), ("cp-2", 1)] {
        let ping = run(cluster, &format!("ping 192.0.2.31 --count 1 -n {node}"))?;
        ensure!(ping.code == Some(code), "{ping:?}");
    }
    // Only a control-plane node has an etcd.
    for (line, mark) in [("services", "etcd"), ("netstat", ":2380")] {
        for (node, has_etcd) in [("worker-1", false), ("cp-2", true)] {
            let shown = succeed(cluster, &format!("{line} -n {node}"))?;
            ensure!(shown.contains(mark) == has_etcd, "{line} -n {node}: {shown}");
        }
    }
    Ok(())
}

fn lists_and_plans_have_only_that_node(cluster: &LabCluster) -> Result<()> {
    for (line, list, field) in [
        ("status", "/nodes", "name"),
        ("version", "/servers", "node"),
        ("pki show", "/nodes", "node"),
        ("etcd status", "/members", "node"),
        ("restart --dry-run", "/rollout/nodes", "name"),
    ] {
        let shown: Value =
            serde_json::from_str(&succeed(cluster, &format!("{line} -n cp-2 -o json"))?)?;
        let items = shown.pointer(list).and_then(Value::as_array).context(line)?;
        ensure!(items.len() == 1 && items[0][field] == "cp-2", "{line}: {shown}");
    }
    // It would remove the archive from all nodes.
    run(cluster, "image archives --remove 5f0e3c1a9b27 -n cp-2")?.failure(2).map(drop)
}

fn settings_change_only_there(cluster: &LabCluster) -> Result<()> {
    let file = cluster.operator.dir().join("label.yaml");
    for (command, selected) in
        [("patch machineconfig --patch-file", "cp-2"), ("apply-config -f", "worker-1")]
    {
        let label = format!("label-of-{selected}");
        fs::write(&file, format!("machine: {{nodeLabels: {{a: {label}}}}}"))?;
        succeed(cluster, &format!("{command} {} -n {selected}", file.display()))?;
        for node in NODES {
            let shown = succeed(cluster, &format!("config get -n {node}"))?;
            ensure!(shown.contains(&label) == (node == selected), "{command}, {node}: {shown}");
        }
    }
    Ok(())
}

/// Returns the process id of the etcd on each machine that has one.
fn etcd_processes(cluster: &LabCluster) -> Result<BTreeMap<&'static str, u32>> {
    let is_etcd = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "etcd\n")
    };
    let mut found = BTreeMap::new();
    for node in NODES {
        found.extend(
            cluster.node(node).host.pids()?.into_iter().find(is_etcd).map(|pid| (node, pid)),
        );
    }
    Ok(found)
}

fn etcd_changes_only_there(cluster: &LabCluster) -> Result<()> {
    for line in [
        "service stop etcd --yes",
        "service start etcd",
        "service restart etcd --yes",
        "restart etcd --watch --settle 1s",
    ] {
        let before = etcd_processes(cluster)?;
        succeed(cluster, &format!("{line} -n cp-2"))?;
        let after = etcd_processes(cluster)?;
        let changed: Vec<_> =
            NODES.into_iter().filter(|node| before.get(node) != after.get(node)).collect();
        ensure!(changed == ["cp-2"], "{line} has changed {changed:?}");
        if after.contains_key("cp-2") {
            cluster.until_healthy()?;
        }
    }
    succeed(cluster, "etcd defrag -n cp-3")?;
    for node in ["cp-1", "cp-2", "cp-3"] {
        let log = succeed(cluster, &format!("logs etcd --tail all -n {node}"))?;
        ensure!(log.contains("defragment") == (node == "cp-3"), "the defragmentation on {node}");
    }
    let leader = || -> Result<String> {
        let status = run(cluster, "etcd status -o json")?.json()?;
        let mut members = status["members"].as_array().into_iter().flatten();
        let leader = members.find(|member| member["leader"] == true).context("no leader")?;
        Ok(leader["node"].as_str().unwrap_or_default().to_owned())
    };
    // At least one of the two is not cp-1.
    for _ in 0..2 {
        let before = eventually("a leader of etcd", leader)?;
        succeed(cluster, &format!("etcd forfeit-leadership -n {before}"))?;
        ensure!(eventually("a leader of etcd", leader)? != before, "{before} still leads");
    }
    Ok(())
}

/// The hosts share their kernel, so most of these replies are alike on all of them.
fn no_other_node_answers_for_one_that_is_down(cluster: &mut LabCluster) -> Result<()> {
    cluster.stop("cp-3")?;
    let (config, snapshot) = (cluster.config.display(), cluster.operator.dir().join("snapshot.db"));
    let own = [
        format!("os config --file {config}"),
        format!("os config --dry-run --file {config}"),
        format!("etcd snapshot {}", snapshot.display()),
    ];
    let plain = "dmesg,processes,memory,cpu,disks,df,mounts,time,service status etcd,probe 127.0.0.1:50000,image list";
    let failures = std::thread::scope(|scope| {
        let check = |line: &str| -> Result<()> {
            let output = run(cluster, &format!("{line} -n cp-3"))?;
            let is_unanswered = matches!(output.code, Some(3 | 4)) && output.err.contains("cp-3");
            ensure!(is_unanswered, "{line}: {output:?}");
            Ok(())
        };
        let lines = plain.split(',').chain(own.iter().map(String::as_str));
        let checks: Vec<_> = lines.map(|line| scope.spawn(move || check(line))).collect();
        let ended = checks.into_iter().map(ScopedJoinHandle::join);
        ended.filter(|outcome| !matches!(outcome, Ok(Ok(())))).collect::<Vec<_>>()
    });
    ensure!(failures.is_empty(), "{failures:?}");
    Ok(())
}
