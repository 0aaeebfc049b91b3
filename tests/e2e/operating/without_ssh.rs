//! Nodes that an operator diagnoses without a shell on them: every command of the guide's table, on a
//! control-plane node and on a worker; several nodes of which one is down; a log that is followed.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::binary;
use muster_tests::documented_steps::commands_without_ssh;
use muster_tests::resource_usage::measure;
use muster_tests::{ClusterPlan, LabCluster, scenario, until};
use serde_json::Value;

/// Time limit for a command that does not end to show something.
const FIRST_OUTPUT: Duration = Duration::from_mins(1);

#[test]
fn an_operator_looks_inside_every_node_without_ssh() {
    scenario("without-ssh", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(2))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        every_command_of_the_readme_works(&cluster)?;
        a_stopped_unit_is_reported_until_it_is_started(&cluster)?;
        a_followed_log_has_every_line_once(&cluster)?;
        a_flood_of_output_costs_no_memory_and_stops_no_call(&cluster)?;
        files_are_read_by_name_and_secrets_are_audited(&cluster)?;
        a_node_that_is_down_does_not_hide_the_others(&mut cluster)?;
        a_closed_pipe_hides_no_failure(&cluster)
    });
}

/// The bug: the exit code was 0. One node must be down.
fn a_closed_pipe_hides_no_failure(cluster: &LabCluster) -> Result<()> {
    let endpoint = cluster.node("cp-1").host.address().to_string();
    for (line, code) in [
        ("probe 127.0.0.1:1", 1),
        ("ping 127.0.0.1 --count 1", 0),
        ("logs musterd -n all", 4),
        ("logs musterd -f -n cp-1", 0),
    ] {
        let mut command = cluster.operator.command(binary("musterctl")?);
        command.args(line.split(' ')).args(["-e", &endpoint, "--context"]).arg(cluster.context());
        let (_, closed) = std::io::pipe()?;
        let output = command.stdout(closed).output()?;
        ensure!(output.status.code() == Some(code), "{line}: {output:?}");
    }
    Ok(())
}

fn list<'a>(answer: &'a Value, field: &str) -> &'a [Value] {
    answer[field].as_array().map_or(&[], Vec::as_slice)
}

fn ask(cluster: &LabCluster, arguments: &[&str]) -> Result<Value> {
    cluster.ctl(&[arguments, &["-o", "json"]].concat())?.json()
}

fn every_command_of_the_readme_works(cluster: &LabCluster) -> Result<()> {
    for line in commands_without_ssh()? {
        if let Some(patch) = line.strip_prefix("config patch -p ") {
            let changes =
                cluster.ctl(&["config", "patch", "-p", patch.trim_matches('"')])?.success()?;
            ensure!(changes.contains("worker-1"), "{changes}");
            continue;
        }
        for node in ["cp-2", "worker-1"] {
            let line = line.replace("NODE", node);
            let arguments: Vec<_> = line.split_whitespace().collect();
            if ["-f", "--watch"].iter().any(|endless| arguments.contains(endless)) {
                // A worker has no etcd.
                if node == "cp-2" || !line.contains("etcd") {
                    let followed = Followed::start(cluster, &arguments)?;
                    until(&format!("`{line}` to show something"), FIRST_OUTPUT, || {
                        let shown = followed.lines();
                        if shown.len() > 1 { Ok(()) } else { Err(shown) }
                    })?;
                }
                continue;
            }
            let output = cluster.ctl(&arguments)?;
            if node == "worker-1" && line.contains("etcd") {
                let error = output.failure(1)?;
                ensure!(error.contains("there is no unit \"etcd\" here"), "{line}: {error}");
                continue;
            }
            let shown = output.success().with_context(|| line.clone())?;
            ensure!(!shown.trim().is_empty(), "`{line}` shows nothing");
            // A log or a file of one node is as it is there.
            let is_plain = ["read", "logs", "dmesg"].iter().any(|plain| line.starts_with(plain));
            let names_node = is_plain || shown.contains(node);
            ensure!(names_node, "`{line}` does not name its node: {shown}");
        }
    }
    let clocks = ask(cluster, &["time", "-n", "all"])?;
    ensure!(list(&clocks, "clocks").len() == 5, "{clocks}");
    ensure!(
        list(&clocks, "clocks")
            .iter()
            .all(|clock| clock["offsetMs"].as_i64().is_some_and(|ms| ms.abs() < 1000)),
        "the nodes share a clock: {clocks}"
    );
    Ok(())
}

fn a_stopped_unit_is_reported_until_it_is_started(cluster: &LabCluster) -> Result<()> {
    let refused = cluster.ctl(&["service", "stop", "etcd", "-n", "cp-3"])?.failure(2)?;
    ensure!(refused.contains("2 of 3 members of etcd remain"), "{refused}");
    // The bug: it restarted one of them, and failed for the others.
    let refused = cluster.run("service restart etcd -n role=control-plane")?.failure(2)?;
    ensure!(refused.contains("musterctl restart etcd -n cp-1,cp-2,cp-3"), "{refused}");
    let phase = |answer: &Value| list(answer, "units")[0]["phase"].clone();
    let stopped = cluster.run("service stop etcd -n cp-3 --yes -o json")?;
    ensure!(stopped.err.contains("2 of 3 members of etcd remain"), "{stopped:?}");
    let stopped = stopped.json()?;
    ensure!(phase(&stopped) == "stopped", "{stopped}");
    let status = ask(cluster, &["status", "-n", "cp-3"])?;
    ensure!(status.to_string().contains("an operator has stopped it"), "{status}");
    muster_tests::eventually("the failure tolerance", || {
        let health = cluster.run("health")?.out;
        ensure!(
            health.contains("the etcd of cp-3: if one more fails")
                && health.contains("try `musterctl logs etcd"),
            "{health}"
        );
        Ok(())
    })?;
    let refused = cluster.run("service restart etcd -n cp-1,cp-2")?.failure(2)?;
    ensure!(refused.contains("etcd will have no majority"), "{refused}");
    let restarted = cluster.run("service restart etcd -n cp-1 --yes")?;
    ensure!(restarted.err.contains("etcd will have no majority (1 of 3"), "{restarted:?}");
    restarted.success()?;
    let started = ask(cluster, &["service", "etcd", "start", "-n", "cp-3"])?;
    ensure!(phase(&started) == "running", "{started}");
    // The bug: a restart started a stopped etcd, ended it at once, and started it again.
    cluster.run("service stop etcd -n cp-3 --yes")?.success()?;
    let log = cluster.node("cp-3").host.dir().join("musterd.log");
    let starts = || fs::read_to_string(&log).map(|log| log.matches("unit started").count());
    let before = starts()?;
    cluster.run("service restart etcd -n cp-3 --yes")?.success()?;
    cluster.until_healthy()?;
    ensure!(starts()? == before + 1, "etcd has not started exactly once");
    let audit = ask(cluster, &["audit"])?.to_string();
    for action in ["stop-unit", "start-unit", "etcd of cp-3"] {
        ensure!(audit.contains(action), "{action}: {audit}");
    }
    let musterd = cluster.ctl(&["service", "stop", "musterd", "-n", "cp-3"])?.failure(1)?;
    ensure!(musterd.contains("musterctl restart"), "{musterd}");
    Ok(())
}

fn a_followed_log_has_every_line_once(cluster: &LabCluster) -> Result<()> {
    let etcd = cluster.node("cp-2").host.dir().join("state/etcd/log");
    let followed =
        Followed::start(cluster, &["logs", "etcd", "-n", "cp-2", "-f", "--tail", "all"])?;
    let pid = || -> Result<Value> {
        let shown = ask(cluster, &["service", "status", "etcd", "-n", "cp-2"])?;
        Ok(list(&shown, "units")[0]["pid"].clone())
    };
    for _ in 0..3 {
        let before = pid()?;
        ask(cluster, &["service", "restart", "etcd", "-n", "cp-2"])?;
        ensure!(pid()? != before, "etcd was not restarted");
        cluster.until_healthy()?;
    }
    until("the log to be followed", HEALTHY, || {
        let written = read_log(&etcd).map_err(|error| format!("{error:#}"))?;
        let shown = followed.lines();
        // etcd writes on meanwhile.
        let is_same = shown.len() + 20 > written.len() && written.starts_with(&shown);
        if is_same { Ok(()) } else { Err(format!("{} of {} lines", shown.len(), written.len())) }
    })?;
    let one = cluster.ctl(&["logs", "etcd", "-n", "cp-2", "--tail", "1"])?.success()?;
    ensure!(one.lines().count() == 1, "{one}");
    let both =
        cluster.ctl(&["logs", "musterd", "-n", "cp-1,worker-1", "--since", "1h"])?.success()?;
    for prefix in ["cp-1: ", "worker-1: "] {
        ensure!(both.lines().any(|line| line.starts_with(prefix)), "{prefix}: {both}");
    }
    Ok(())
}

/// 250 MB into the pipe of etcd, as fast as they are taken. tests/bench.sh has the rate and the latencies.
fn a_flood_of_output_costs_no_memory_and_stops_no_call(cluster: &LabCluster) -> Result<()> {
    let pid = |unit| {
        ask(cluster, &["service", "status", unit, "-n", "cp-3"])?["units"][0]["pid"]
            .as_u64()
            .context("a process")
    };
    let flood = format!("yes {:099} | head -c 250000000 >/proc/{}/fd/2", 7, pid("etcd")?);
    let (usage, ()) = measure(pid("musterd")?.try_into()?, || {
        let mut flood = Command::new("sh").args(["-c", &flood]).spawn()?;
        while flood.try_wait()?.is_none() {
            cluster.ctl_at("cp-3", &["members"])?.success()?;
        }
        ensure!(flood.wait()?.success());
        Ok(())
    })?;
    ensure!(usage.peak.resident < usage.before.resident + (32 << 10), "{usage}");
    Ok(())
}

/// Returns the lines of both files of a log.
fn read_log(directory: &Path) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for name in ["etcd.log.1", "etcd.log"] {
        let text = fs::read_to_string(directory.join(name)).unwrap_or_default();
        lines.extend(text.lines().map(str::to_owned));
    }
    ensure!(!lines.is_empty(), "{} has no log", directory.display());
    Ok(lines)
}

fn files_are_read_by_name_and_secrets_are_audited(cluster: &LabCluster) -> Result<()> {
    let state = cluster.node("worker-1").host.dir().join("state");
    let path = |name: &str| state.join(name).display().to_string();
    let listed = ask(cluster, &["ls", &path(""), "-n", "worker-1"])?;
    ensure!(
        list(&listed, "files").iter().any(|file| file["name"] == "membership.json"),
        "{listed}"
    );
    let read = cluster.ctl(&["read", &path("membership.json"), "-n", "worker-1"])?.success()?;
    ensure!(read == fs::read_to_string(state.join("membership.json"))?, "another content: {read}");
    let audit = ask(cluster, &["audit"])?.to_string();
    ensure!(
        audit.contains("read-file") && audit.contains("membership.json of worker-1"),
        "{audit}"
    );
    let directory = cluster.ctl(&["read", &path(""), "-n", "worker-1"])?.failure(1)?;
    ensure!(directory.contains("is a directory"), "{directory}");
    Ok(())
}

fn a_node_that_is_down_does_not_hide_the_others(cluster: &mut LabCluster) -> Result<()> {
    cluster.kill("worker-2")?;
    let output = cluster.ctl(&["services", "-n", "all"])?;
    for node in ["cp-1", "cp-2", "cp-3", "worker-1"] {
        ensure!(output.out.contains(node), "{node} is hidden: {output:?}");
    }
    let error = output.failure(4)?;
    ensure!(error.contains("1 of 5 nodes failed\nworker-2: "), "{error}");
    let unknown = cluster.ctl(&["memory", "-n", "worker-1,worker-7"])?;
    let error = unknown.clone().failure(1)?;
    ensure!(error.contains("worker-7") && error.contains("members: cp-1"), "{error}");
    ensure!(unknown.out.is_empty(), "an unknown node is an error before any is asked: {unknown:?}");
    Ok(())
}

/// Command that does not end by itself, and the lines that it has written. Drop ends it.
struct Followed {
    command: Child,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Followed {
    fn start(cluster: &LabCluster, arguments: &[&str]) -> Result<Self> {
        let mut command: Command = cluster.operator.command(binary("musterctl")?);
        command.args(arguments).arg("-e").arg(cluster.node("cp-1").host.address().to_string());
        command.env("MUSTER_CONFIG", cluster.operator.dir().join("contexts"));
        let mut command = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(command.stdout.take().context("a pipe")?);
        let lines = Arc::new(Mutex::new(Vec::new()));
        let written = Arc::clone(&lines);
        // Ends with the command.
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                written.lock().expect("no thread panics").push(line);
            }
        });
        Ok(Self { command, lines })
    }

    fn lines(&self) -> Vec<String> {
        self.lines.lock().expect("no thread panics").clone()
    }
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.command.kill().ok();
        self.command.wait().ok();
    }
}
