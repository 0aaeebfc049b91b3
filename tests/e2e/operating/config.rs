//! The cluster's configuration, as operators use it: real nodes, and kernel parameters of their own network.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{binary, output_of};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario, until};
use serde_json::{Value, json};

/// A kernel parameter that each network namespace has, with its default.
const PARAMETER: &str = "net.ipv4.ip_default_ttl";
const DEFAULT: &str = "64";

fn document(ttl: u32) -> String {
    format!("machine:\n  sysctls: {{{PARAMETER}: {ttl}}}\n")
}

/// Writes a configuration on the operator's machine, and returns its path.
fn write(cluster: &LabCluster, name: &str, text: &str) -> Result<String> {
    let path = cluster.operator.dir().join(name);
    std::fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

fn parameter(cluster: &LabCluster, node: &str) -> Result<String> {
    let mut command = cluster.node(node).host.command("cat");
    command.arg(format!("/proc/sys/{}", PARAMETER.replace('.', "/")));
    Ok(output_of(&mut command)?.out.trim().to_owned())
}

fn until_parameter(cluster: &LabCluster, nodes: &[&str], expected: &str) -> Result<()> {
    for node in nodes {
        until(&format!("{PARAMETER} to be {expected} on {node}"), HEALTHY, || {
            match parameter(cluster, node) {
                Ok(found) if found == expected => Ok(()),
                Ok(found) => Err(found),
                Err(error) => Err(format!("{error:#}")),
            }
        })?;
    }
    Ok(())
}

fn status_of(cluster: &LabCluster, node: &str) -> Result<Value> {
    let status = cluster.ctl(&["config", "status", "-o", "json"])?.json()?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    nodes.iter().find(|one| one["node"] == node).cloned().context("the node is not listed")
}

#[test]
fn every_node_applies_a_version_restores_drift_and_returns_to_an_earlier_one() {
    scenario("config", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let all = ["cp-1", "cp-2", "cp-3", "worker-1"];
        let first = write(&cluster, "first.yaml", &document(70))?;
        let dry = cluster.ctl(&["config", "apply", "-f", &first, "--dry-run"])?.success()?;
        ensure!(dry.contains(&format!("+ machine.sysctls.{PARAMETER}: 70")), "{dry}");
        ensure!(parameter(&cluster, "cp-1")? == DEFAULT, "a dry run changed something");
        cluster.ctl(&["config", "apply", "-f", &first, "-m", "longer paths"])?.success()?;
        until_parameter(&cluster, &all, "70")?;

        // Something else changes it, and the node says so.
        let mut change = cluster.node("worker-1").host.command("sysctl");
        ensure!(output_of(change.args(["-w", &format!("{PARAMETER}=65")]))?.code == Some(0));
        until_parameter(&cluster, &["worker-1"], "70")?;
        eventually("the report of the drift", || {
            let restored = status_of(&cluster, "worker-1")?["restored"].to_string();
            ensure!(restored.contains("ip_default_ttl"), "the drift is not shown: {restored}");
            Ok(())
        })?;

        // A directory counts as one document, and twice the same changes nothing.
        write(&cluster, "settings/10-all.yaml", &document(71))?;
        let patch = format!(
            "patches:\n  - match: {{role: worker}}\n    patch: {{machine: {{sysctls: {{{PARAMETER}: 72}}}}}}\n"
        );
        let file = write(&cluster, "settings/20-workers.yaml", &patch)?;
        let directory = Path::new(&file).parent().context("a parent")?.display().to_string();
        let applied = cluster.ctl(&["config", "apply", "-f", &directory, "-o", "json"])?.json()?;
        ensure!(applied["version"] == 3 && applied["changed"] == true, "{applied}");
        let again = cluster.ctl(&["config", "apply", "-f", &directory, "-o", "json"])?.json()?;
        ensure!(again["version"] == 3 && again["changed"] == false, "{again}");
        until_parameter(&cluster, &all[..3], "71")?;
        until_parameter(&cluster, &all[3..], "72")?;

        // One of two operators who began at version 2, and one with a mistake.
        let late = cluster.ctl(&["config", "apply", "-f", &first, "--if-version", "2"])?;
        ensure!(late.code == Some(1) && late.err.contains("version 3 by"), "{late:?}");
        let bad = write(&cluster, "bad.yaml", "machine: {sysctls: {ttl: 1}, sysctl: 2}\n")?;
        let bad = cluster.ctl(&["config", "apply", "-f", &bad])?;
        ensure!(bad.code == Some(78) && bad.err.contains("nothing was changed"), "{bad:?}");
        ensure!(bad.err.contains("/bad.yaml:1: "), "{bad:?}");

        let diff = cluster.ctl(&["config", "diff", "2"])?;
        ensure!(diff.code == Some(2) && diff.out.contains("+patches:"), "{diff:?}");
        cluster.ctl(&["config", "rollback", "1", "--yes"])?.success()?;
        until_parameter(&cluster, &all, DEFAULT)?;
        let history = cluster.ctl(&["config", "history"])?.success()?;
        ensure!(history.lines().count() == 5 && history.contains("longer paths"), "{history}");
        of_two_operators_one_wins_and_the_other_sees_the_difference(&cluster)?;
        a_dry_run_asks_the_machines(&cluster)?;
        a_file_is_restored_compared_and_never_shown(&cluster)
    });
}

fn of_two_operators_one_wins_and_the_other_sees_the_difference(cluster: &LabCluster) -> Result<()> {
    let apply = |node: &str, ttl| {
        cluster.ctl_at(
            node,
            &["apply", "-f", &write(cluster, node, &document(ttl))?, "--if-version", "4"],
        )
    };
    let (one, other) = std::thread::scope(|scope| {
        let other = scope.spawn(|| apply("cp-2", 92));
        (apply("cp-1", 91), other.join().expect("it does not panic"))
    });
    let mut both = [one?, other?];
    both.sort_by_key(|output| output.code);
    let [winner, loser] = both;
    winner.success()?;
    let error = loser.failure(1)?;
    ensure!(
        ["version 5 by admin", ": 91", ": 92"].iter().all(|part| error.contains(part)),
        "{error}"
    );
    let patch = cluster.run("config diff 2 5 --as-patch")?.out;
    ensure!(patch.starts_with(&format!("machine:\n  sysctls:\n    {PARAMETER}: 9")), "{patch}");
    let shown = cluster.run("config get --version 3 --effective -n worker-1")?.success()?;
    ensure!(shown.trim_end().ends_with(": 72"), "{shown}");
    Ok(())
}

fn a_dry_run_asks_the_machines(cluster: &LabCluster) -> Result<()> {
    let patch = "machine: {sysctls: {net.ipv4.conf.eth9.forwarding: 1}, kubelet: {extraArgs: {v: 2}}, \
        install: {disk: /dev/none}, network: {interfaces: [{interface: eth0}, {interface: eth9}]}}";
    eventually("the problems of a machine", || {
        let dry = cluster.ctl(&["config", "patch", "--dry-run", "-p", patch])?;
        let parts = [
            "! worker-1: net/ipv4/conf/eth9/forwarding: the kernel has no",
            "runs no Kubernetes",
            "! cp-2: /dev/none: the machine has no such disk",
            "! cp-2: eth9: the machine has no such link",
            "elsewhere managed by the host",
            "(live)",
        ];
        ensure!(dry.code == Some(1) && parts.iter().all(|part| dry.out.contains(part)), "{dry:?}");
        ensure!(!dry.out.contains("eth0: the machine"), "{dry:?}");
        Ok(())
    })?;
    cluster
        .ctl(&["config", "patch", "-p", "machine: {nodeLabels: {a: b}, sysctl: 1}"])?
        .failure(78)?;
    ensure!(cluster.run("config get -o json")?.json()?["version"] == 5);
    Ok(())
}

fn a_file_is_restored_compared_and_never_shown(cluster: &LabCluster) -> Result<()> {
    let path = cluster.node("worker-1").host.dir().join("motd");
    let with = |content: &str| {
        let change = json!({"machine": {"files": [{"path": path, "content": content}]}});
        write(
            cluster,
            content,
            &json!({"patches": [{"match": {"role": "worker"}, "patch": change}]}).to_string(),
        )
    };
    let applied =
        cluster.ctl(&["apply", "-f", &with("hunter2")?, "--yes", "-o", "json"])?.success()?;
    ensure!(!applied.contains("hunter2"), "{applied}");
    let until_written = || {
        eventually("the file", || {
            ensure!(std::fs::read(&path)? == b"hunter2");
            Ok(())
        })
    };
    until_written()?;
    std::fs::write(&path, "by hand")?;
    cluster.ctl(&["config", "diff", "--show-secrets", "-f", &with("hunter2")?])?.success()?;
    cluster.ctl(&["config", "diff", "--show-secrets", "-f", &with("another")?])?.failure(2)?;
    let hidden = cluster.ctl(&["config", "diff", "-f", &with("another")?])?;
    ensure!(hidden.code == Some(2) && !hidden.out.contains("hunter2"), "{hidden:?}");
    until_written()?;
    eventually("the event, and the digests", || {
        let events = cluster.run("events -n worker-1")?.success()?;
        ensure!(events.contains("/motd"), "{events}");
        let digest = |node| status_of(cluster, node).map(|status| status["digest"].clone());
        ensure!(digest("cp-1")? == digest("cp-2")? && digest("cp-1")? != digest("worker-1")?);
        let members = cluster.run("members -o json")?.json()?;
        ensure!((0..4).all(|at| members["members"][at]["configVersion"] == 6), "{members}");
        Ok(())
    })
}

/// The end of a trial does not depend on the node that took the call, on power, or on the network.
#[test]
fn a_version_that_nobody_confirms_is_reverted_after_a_power_cut_and_on_a_node_that_is_cut_off() {
    scenario("config-trial", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let written = format!("#\tA tab, and a blank line at the end.\n{}\n", document(80));
        let confirmed = write(&cluster, "confirmed.yaml", &written)?;
        let tried = write(&cluster, "tried.yaml", &document(81))?;
        let all = ["cp-1", "cp-2", "cp-3", "worker-1"];
        cluster.ctl(&["config", "apply", "-f", &confirmed, "--try", "10m"])?.success()?;
        for other in [
            &["apply", "-f", &tried][..],
            &["apply", "-f", &tried, "--dry-run"],
            &["config", "patch", "-f", &tried],
            &["config", "patch", "-f", &tried, "--dry-run"],
            &["apply", "-f", &confirmed],
        ] {
            let refused = cluster.ctl(other)?.failure(1)?;
            ensure!(refused.contains("is on trial"), "{refused}");
        }
        let dry = cluster.ctl(&["apply", "-f", &tried, "--dry-run", "--if-version", "2"])?;
        ensure!(dry.err.contains("unless you run `musterctl config confirm 2`"), "{dry:?}");
        dry.success()?;
        let status = cluster.run("config status -o json")?.json()?;
        ensure!(status["version"] == 2 && status["revertedInMs"].is_u64(), "{status}");
        let again =
            cluster.ctl(&["apply", "-f", &confirmed, "--try", "1h", "-o", "json"])?.json()?;
        ensure!(again["confirmWithinMs"].as_u64().is_some_and(|ms| ms <= 600_000), "{again}");
        let shown = cluster.run("config get --show-secrets")?.out;
        ensure!(shown == written, "it cannot be applied again: {shown:?}");
        cluster.ctl(&["config", "confirm"])?.success()?;
        until_parameter(&cluster, &all, "80")?;

        cluster.ctl(&["config", "apply", "-f", &tried, "--try", "20s"])?.success()?;
        until_parameter(&cluster, &all, "81")?;
        lab.isolate_all(&all.map(|name| &cluster.node(name).host))?;
        let (powerless, cut_off) = all.split_at(2);
        powerless.iter().try_for_each(|name| cluster.kill(name))?;
        until_parameter(&cluster, cut_off, "80")?;
        cluster.kill("cp-3")?;
        lab.heal()?;
        all[..3].iter().try_for_each(|name| cluster.start(name))?;
        until_parameter(&cluster, powerless, "80")?;
        until("the worker to have the version after the trial", HEALTHY, || {
            let status = status_of(&cluster, "worker-1").map_err(|error| format!("{error:#}"))?;
            if status["state"] == "applied" { Ok(()) } else { Err(status.to_string()) }
        })?;
        ensure!(parameter(&cluster, "worker-1")? == "80");
        for name in cut_off {
            let log = std::fs::read_to_string(cluster.node(name).host.dir().join("musterd.log"))?;
            let trials = log.matches("applied the configuration version=3").count();
            ensure!(trials == 1, "{name} has applied the version on trial {trials} times");
        }
        let late = cluster.run("config confirm")?.failure(1)?;
        ensure!(late.contains("has reverted it"), "{late}");
        let audit = cluster.ctl(&["audit"])?.success()?;
        ensure!(
            audit.contains("revert-config")
                && audit.contains("not confirmed within 20 s, back to version 2"),
            "{audit}"
        );
        a_change_that_isolates_a_node_ends_although_all_lose_power(&mut cluster)
    });
}

#[test]
fn a_trial_and_its_confirmation_name_the_nodes_that_are_off() {
    scenario("config-trial-off", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.kill("worker-1")?;
        cluster.until_shown("members", "down")?;
        let tried = write(&cluster, "tried.yaml", &document(81))?;
        for line in [&format!("config apply -f {tried} --try 10m"), "config confirm"] {
            let output = cluster.run(line)?;
            ensure!(output.err.contains("worker-1"), "{line}: {output:?}");
            output.success()?;
        }
        an_interrupted_edit_leaves_no_files(&cluster)
    });
}

/// The bug: a closed terminal left the secrets in the temporary directory.
fn an_interrupted_edit_leaves_no_files(cluster: &LabCluster) -> Result<()> {
    let (home, endpoint) = (cluster.operator.dir(), cluster.node("cp-1").host.ip().to_string());
    let temporary = home.join("edit");
    std::fs::create_dir(&temporary)?;
    // The test waits until its pipes are closed.
    let until_end = "exec >&- 2>&-; while test -e \"$1\" && kill -0 $PPID; do sleep 0.05; done";
    for (signal, then, expected) in [
        ("HUP", until_end, "interrupted by SIGHUP"),
        ("QUIT", until_end, "interrupted by SIGQUIT"),
        ("INT", "exit 3", "ended with"),
    ] {
        let editor = write(cluster, "editor.sh", &format!("kill -{signal} $PPID; {then}"))?;
        let mut edit = cluster.operator.command("env");
        edit.arg("--default-signal")
            .arg(binary("musterctl")?)
            .args(["config", "edit", "-e", &endpoint]);
        edit.env("MUSTER_CONFIG", home.join("contexts")).env("TMPDIR", &temporary);
        let error = output_of(edit.env("VISUAL", format!("sh {editor}")))?.failure(1)?;
        ensure!(error.contains(expected), "{error}");
        ensure!(std::fs::read_dir(&temporary)?.count() == 0, "SIG{signal} has left files");
    }
    Ok(())
}

/// The node that has taken the call stays off.
fn a_change_that_isolates_a_node_ends_although_all_lose_power(
    cluster: &mut LabCluster,
) -> Result<()> {
    // Its only route leads over a link for which it answers no ARP request, and sends none.
    // It learns addresses from the requests of others, and a unicast probe would tell them its own.
    let deaf = "net.ipv4.conf.all.arp_ignore: 8, net.ipv4.neigh.eth0.mcast_solicit: 0, \
                net.ipv4.neigh.eth0.ucast_solicit: 0";
    let text = format!(
        "{}patches: [{{match: {{role: worker}}, patch: {{machine: {{sysctls: {{{deaf}}}}}}}}}]",
        document(82)
    );
    cluster.until_healthy()?;
    cluster
        .ctl_at("cp-1", &["apply", "-f", &write(cluster, "deaf.yaml", &text)?, "--try", "20s"])?
        .success()?;
    until_parameter(cluster, &["worker-1"], "82")?;
    for name in cluster.names().into_iter().rev() {
        cluster.kill(&name)?;
        output_of(cluster.node(&name).host.command("ip").args(["neigh", "flush", "all"]))?
            .success()?;
    }
    let rest = ["cp-2", "cp-3", "worker-1"];
    rest.into_iter().try_for_each(|name| cluster.start(name))?;
    until_parameter(cluster, &rest, "80")?;
    eventually("the worker to be back", || {
        let status = status_of(cluster, "worker-1")?;
        ensure!(status["version"] == 6, "{status}");
        Ok(())
    })?;
    let log = std::fs::read_to_string(cluster.node("worker-1").host.dir().join("musterd.log"))?;
    let (_, since) = log.rsplit_once(" starting name=").context("a start")?;
    ensure!(since.contains("applied the configuration version=4"), "it was not isolated: {since}");
    Ok(())
}
