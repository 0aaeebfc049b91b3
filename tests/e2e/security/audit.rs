//! The audit log of a running cluster: followed across faults, copied to files, and closed to operators that lose
//! access. And the way back when all keys are lost.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::lab::LabProcess;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario, until};
use serde_json::{Value, json};

/// Time limit for an entry to reach a follower.
const SOON: Duration = Duration::from_mins(2);

/// A command with `-f`, and its output.
struct Follower(LabProcess);

impl Follower {
    /// Follows the log with the contexts in `contexts` of the operator's machine.
    fn start(cluster: &LabCluster, contexts: &str, args: &[&str]) -> Result<Self> {
        let mut command = cluster.operator.command(binary("musterctl")?);
        command.args(args).args(["-f", "-o", "json"]);
        command.env("MUSTER_CONFIG", cluster.operator.dir().join(contexts));
        Ok(Self(cluster.operator.spawn(command, &format!("{}-{contexts}", args[0]))?))
    }

    fn output(&self) -> Result<String> {
        Ok(fs::read_to_string(self.0.log())?)
    }

    fn entries(&self) -> Result<Vec<Value>> {
        let output = self.output()?;
        let lines = output.lines().filter(|line| line.starts_with('{'));
        lines.map(|line| serde_json::from_str(line).with_context(|| line.to_owned())).collect()
    }

    fn until_seen(&self, word: &str) -> Result<()> {
        until(&format!("an entry with {word}"), SOON, || match self.output() {
            Ok(output) if output.contains(word) => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }
}

/// Returns the log indices of entries.
fn indices(entries: &[Value]) -> Vec<u64> {
    entries.iter().filter_map(|entry| entry["index"].as_u64()).collect()
}

fn create_token(cluster: &LabCluster) -> Result<String> {
    let created = cluster.ctl(&["token", "create", "--role", "worker", "-o", "json"])?.json()?;
    Ok(created["details"]["id"].as_str().context("no id")?.to_owned())
}

/// The same entries as in the cluster, each once, although the node that served them and the leader end.
fn a_follower_misses_nothing_when_nodes_end(cluster: &mut LabCluster) -> Result<()> {
    let nodes = ["cp-1", "cp-2", "cp-3"].map(|name| cluster.node(name).host.address().to_string());
    let [one, two, three] = nodes.each_ref().map(String::as_str);
    let endpoints = ["-e", one, "-e", two, "-e", three];
    let follower = Follower::start(
        cluster,
        "contexts",
        &[&["audit", "--limit", "0"][..], &endpoints].concat(),
    )?;
    let events = Follower::start(
        cluster,
        "contexts",
        &[&["events", "--after", "0"][..], &endpoints].concat(),
    )?;
    follower.until_seen("found-cluster")?;
    for name in ["cp-1", "cp-2", "cp-3"] {
        cluster.kill(name)?;
        let token = create_token(cluster)?;
        follower.until_seen(&token)?;
        events.until_seen(&format!(r#""node {name}","event":"node-down""#))?;
        cluster.start(name)?;
        cluster.until_healthy()?;
    }
    let last = create_token(cluster)?;
    follower.until_seen(&last)?;
    let all = cluster.ctl(&["audit", "--limit", "0", "-o", "json"])?.json()?;
    let all = indices(all["entries"].as_array().context("no entries")?);
    let seen = indices(&follower.entries()?);
    let same = seen.len().min(all.len());
    ensure!(seen.len() >= all.len() && seen[..same] == all, "{seen:?} instead of {all:?}");
    events_are_those_of_the_cluster(cluster, &events)
}

fn events_are_those_of_the_cluster(cluster: &LabCluster, follower: &Follower) -> Result<()> {
    for event in ["node-up", "leader-elected", "unit-started", r#"worker-1","event":"node-started"#]
    {
        follower.until_seen(event)?;
    }
    eventually("the same events", || {
        let seen = follower.entries()?;
        let all = cluster.run("events --tail all -o json")?.json()?;
        ensure!(all["events"] == json!(seen), "{seen:?} instead of {all}");
        let rest = cluster.run(&format!("events --after {} -o json", seen[9]["cursor"]))?.json()?;
        ensure!(rest["events"] == json!(seen[10..]), "{rest}");
        Ok(())
    })
}

/// Each node's file has each entry once, restarts included.
fn every_node_has_written_every_entry_once(cluster: &LabCluster) -> Result<()> {
    let all = cluster.ctl(&["audit", "--limit", "0", "-o", "json"])?.json()?;
    let all = indices(all["entries"].as_array().context("no entries")?);
    for name in ["cp-1", "cp-2", "cp-3"] {
        let path = audit_file(cluster, name);
        until(&format!("the audit file of {name}"), SOON, || {
            let text = fs::read_to_string(&path).map_err(|error| error.to_string())?;
            let entries: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
            let found = indices(&entries.map_err(|error| error.to_string())?);
            if found.starts_with(&all) { Ok(()) } else { Err(format!("{found:?}, not {all:?}")) }
        })?;
    }
    Ok(())
}

fn a_worker_writes_what_was_done_to_it_with_the_results(cluster: &LabCluster) -> Result<()> {
    cluster.until_healthy()?;
    cluster.run("read /etc/passwd -n cp-1")?.success()?;
    cluster.run("read /etc/passwd -n worker-1")?.success()?;
    cluster.run(&format!("read /{}/etc/missing -n worker-1", "long".repeat(40)))?.failure(1)?;
    eventually("the audit file of the worker", || {
        let text = fs::read_to_string(audit_file(cluster, "worker-1"))?;
        for (file, outcome) in [("passwd", "begun"), ("passwd", "ok"), ("missing", "failed: ")] {
            ensure!(
                text.contains(&format!(r#"/{file} of worker-1","outcome":"{outcome}"#)),
                "{text}"
            );
        }
        ensure!(text.lines().all(|line| line.contains("worker-1")), "{text}");
        let events = cluster.run("events")?.success()?;
        ensure!(events.contains("/etc/passwd") && !events.contains("/etc/missing"), "{events}");
        Ok(())
    })
}

fn audit_file(cluster: &LabCluster, name: &str) -> PathBuf {
    cluster.node(name).host.dir().join("audit.jsonl")
}

/// A reader whose key was stolen follows the log through a worker's relay.
fn an_open_stream_ends_with_the_access(cluster: &LabCluster) -> Result<()> {
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let key = cluster.ctl(&["operator", "keygen", &path("mallory.key")])?.success()?;
    let add = ["operator", "add", "mallory", "--role", "reader", "--key", key.trim(), "--out"];
    cluster.ctl(&[&add[..], &[&path("mallory")]].concat())?.success()?;
    let mallory = |args: &[&str]| -> Result<CommandOutput> {
        let mut command = cluster.operator.command(binary("musterctl")?);
        output_of(command.args(args).env("MUSTER_CONFIG", path("contexts-of-mallory")))
    };
    mallory(&["context", "add", &path("mallory"), "--key", &path("mallory.key")])?.success()?;
    let worker = cluster.node("worker-1").host.address().to_string();
    let mut follower = Follower::start(cluster, "contexts-of-mallory", &["audit", "-e", &worker])?;
    let mut logs =
        Follower::start(cluster, "contexts-of-mallory", &["logs", "musterd", "-n", "worker-1"])?;
    logs.until_seen("line")?;
    follower.until_seen("found-cluster")?;

    for _ in 0..40 {
        mallory(&["token", "create", "--role", "control-plane"])?.failure(5)?;
    }
    follower.until_seen("deny-call")?;
    // Denials are recorded after their calls have returned.
    let denied = eventually("the burst of denials", || {
        let denied = cluster.ctl(&["audit", "--actor", "mallory", "-o", "json"])?.json()?;
        let denied = denied["entries"].as_array().context("no entries")?;
        ensure!(denied.len() >= 20, "{} entries", denied.len());
        Ok(denied.clone())
    })?;
    let is_complete = |entry: &Value| {
        entry["operatorKey"] == key.trim()
            && entry["address"].is_string()
            && entry["subject"] == "CreateToken"
    };
    ensure!(denied.len() < 30, "{} entries", denied.len());
    ensure!(denied.iter().all(is_complete), "{denied:?}");

    eventually("a denied secret to be recorded", || {
        mallory(&["config", "get", "--show-secrets"])?.failure(5)?;
        ensure!(follower.output()?.contains("GetConfig"));
        Ok(())
    })?;
    cluster.ctl(&["operator", "remove", "mallory"])?.success()?;
    ensure!(logs.0.wait_exit(SOON)?.code() == Some(5), "{}", logs.output()?);
    let status = follower.0.wait_exit(SOON)?;
    let output = follower.output()?;
    ensure!(status.code() == Some(5), "{status}: {output}");
    ensure!(output.contains("is not an operator of this cluster"), "{output}");
    Ok(())
}

/// Runs `musterd operator reset` on the console of a machine.
fn reset(cluster: &LabCluster, node: &str, key: &str, more: &[&str]) -> Result<CommandOutput> {
    let host = &cluster.node(node).host;
    let mut command = host.command(binary("musterd")?);
    command.args(["operator", "reset", key, "--state-dir"]).arg(host.dir().join("state"));
    output_of(command.args(more))
}

fn lost_keys_are_replaced_by_a_majority_only(cluster: &LabCluster) -> Result<()> {
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let key = cluster.ctl(&["operator", "keygen", &path("new.key")])?.success()?;
    let key = key.trim();
    let refused = reset(cluster, "worker-1", key, &[])?.failure(78)?;
    ensure!(refused.contains("this machine is a worker"), "{refused}");
    for _ in 0..3 {
        let pending = reset(cluster, "cp-1", key, &[])?;
        ensure!(pending.err.contains("1 of 2 machines have consented"), "{pending:?}");
        pending.success()?;
    }
    let listed = cluster.ctl(&["operator", "list"])?.success()?;
    ensure!(!listed.contains(key), "one machine is enough: {listed}");
    let health = cluster.ctl(&["health"])?;
    ensure!(health.code == Some(3) && health.out.contains("root on cp-1 wants"), "{health:?}");

    let made = path("context-of-reset");
    let done = reset(cluster, "cp-3", key, &["--out", &made])?;
    ensure!(done.err.contains("recovered-admin is an admin"), "{done:?}");
    done.success()?;
    let recovered = |args: &[&str]| -> Result<CommandOutput> {
        let mut command = cluster.operator.command(binary("musterctl")?);
        output_of(command.args(args).env("MUSTER_CONFIG", path("contexts-of-recovered")))
    };
    recovered(&["context", "add", &made, "--key", &path("new.key")])?.success()?;
    recovered(&["operator", "change", "admin", "--role", "reader"])?.success()?;
    let again = reset(cluster, "cp-1", key, &[])?;
    ensure!(again.err.contains("recovered-admin is an admin"), "{again:?}");
    let audit = recovered(&["audit", "--since", "10m"])?.success()?;
    for action in ["consent-to-reset", "reset-operators"] {
        ensure!(audit.contains(action), "no {action}: {audit}");
    }
    // A session with a node that was killed above may end only now.
    recovered(&["health", "--wait"])?.success().map(drop)
}

#[test]
fn the_audit_log_is_complete_and_operators_can_be_reset() {
    scenario("audit", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        let mut document = cluster.document()?;
        let patches = document["patches"].as_array_mut().context("no patches")?;
        for name in cluster.nodes.keys() {
            let machine = json!({"audit": {"file": audit_file(&cluster, name)}});
            patches.push(json!({"match": {"name": name}, "patch": {"machine": machine}}));
        }
        cluster.write_config(&cluster.config, &document)?;
        cluster.start_all()?;
        cluster.until_complete()?;
        a_follower_misses_nothing_when_nodes_end(&mut cluster)?;
        an_open_stream_ends_with_the_access(&cluster)?;
        a_worker_writes_what_was_done_to_it_with_the_results(&cluster)?;
        every_node_has_written_every_entry_once(&cluster)?;
        lost_keys_are_replaced_by_a_majority_only(&cluster)
    });
}
