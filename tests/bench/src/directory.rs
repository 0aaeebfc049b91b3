//! Memory of a real worker by the size of its directory. Some other workers run, so it has sessions; their number
//! is reported. The rest are admitted and have no daemon. So this worker gets every view and writes every file.
//! Then the time of the commands that are about all members.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use musterd::machine::membership_file::NodeMembership;

use super::joins::{admit, client_hosts};
use super::measurement::Measurement;
use super::member_view::LogFollower;
use super::usage::{ResidentMemory, pid_of};
use super::{BenchRun, say};
use muster_tests::cluster::eventually;
use muster_tests::ctl::{CommandOutput, binary};
use muster_tests::lab::{Lab, LabHost};
use muster_tests::{ClusterPlan, LabCluster};

const WORKER: &str = "worker-1";

/// Workers with a daemon: more than a node keeps sessions with.
const RUNNING_WORKERS: u8 = 56;

/// The default log filter, with a line for the start and the end of each session.
const SESSION_LOG: &str = "info,openraft=off,quinn=warn,mdns_sd=error,foca=error,\
    muster_transport::endpoint::sessions::manager=debug";

const COMMANDS: [&str; 7] = [
    "members",
    "status",
    "health",
    "config status",
    "node can-go",
    "restart -n role=worker --settle 1s",
    "rollout status",
];

/// Time limit of the joins for one size.
const LIMIT: Duration = Duration::from_mins(30);

/// Rest before memory is read.
const SETTLE: Duration = Duration::from_secs(10);

/// Target for the resident memory of a worker, in MiB.
const TARGET: f64 = 24.0;

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let sizes: &[u32] = if bench.quick { &[200] } else { &[1000, 10_000] };
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3).workers(RUNNING_WORKERS))?;
    let hosts = client_hosts(&lab)?;
    start_worker(&mut cluster)?;
    for name in cluster.names().iter().filter(|name| *name != WORKER) {
        cluster.start(name)?;
    }
    cluster.until_complete()?;
    measure(bench, &cluster, &format!("{} members", cluster.nodes.len()))?;
    let mut next_number = 0;
    for size in sizes {
        say(&format!("directory: admitting up to {size} members"));
        grow(&cluster, &hosts, *size, &mut next_number)?;
        let file = cluster.node(WORKER).host.dir().join("state/membership.json");
        eventually("the worker to store all members", || {
            let stored = NodeMembership::load(&file)?.context("a membership")?.member_count();
            ensure!(stored >= *size as usize, "{stored} members");
            Ok(())
        })?;
        measure(bench, &cluster, &format!("{size} members"))?;
    }
    cluster.stop(WORKER)?;
    start_worker(&mut cluster)?;
    measure(bench, &cluster, "as many, after a restart")?;
    measure_commands(bench, &cluster)
}

/// Runs the commands about all members, and a rollout up to its first worker that runs.
fn measure_commands(bench: &mut BenchRun, cluster: &LabCluster) -> Result<()> {
    let seconds = |what: &str, begun: Instant| {
        let what = (format!("as many: {what}"), "musterctl");
        Measurement::one(what, "s", begun.elapsed().as_secs_f64(), 1)
    };
    for line in COMMANDS {
        let begun = Instant::now();
        let CommandOutput { out, err, .. } = cluster.run(&format!("{line} -o json"))?;
        // Some report the absent workers by their exit code.
        ensure!(out.contains("joiner-"), "`{line}` has no answer: {err}");
        bench.report.add(seconds(line, begun));
    }
    let begun = Instant::now();
    cluster.until_shown("rollout status -o json", r#""progress": "done""#)?;
    bench.report.add(seconds("that restart, until a worker is back", begun));
    Ok(())
}

/// Starts the measured worker, which logs its sessions.
fn start_worker(cluster: &mut LabCluster) -> Result<()> {
    let config = cluster.config.clone();
    let node = cluster.node_mut(WORKER);
    let mut command = node.host.command(binary("musterd")?);
    command.arg("--config").arg(config).arg("--state-dir").arg(node.host.dir().join("state"));
    command.env("MUSTER_LOG", SESSION_LOG);
    node.process = Some(node.host.spawn(command, "musterd")?);
    Ok(())
}

/// Counts a node's sessions with members, by its log since its last start.
fn open_sessions(host: &LabHost) -> Result<usize> {
    let mut open = BTreeMap::<String, usize>::new();
    for line in LogFollower::of(&host.dir().join("musterd.log")).lines()? {
        let peer_after = |text| Some(line.split_once(text)?.1.split(' ').next()?.to_owned());
        if line.contains(" starting name=") {
            open.clear();
        } else if let Some(peer) = peer_after("session with member peer=") {
            *open.entry(peer).or_default() += 1;
        } else if let Some(peer) = peer_after("session ended peer=") {
            // The hello session of a candidate ends with the same line.
            open.entry(peer).and_modify(|count| *count = count.saturating_sub(1));
        }
    }
    Ok(open.values().sum())
}

/// Admits workers until the cluster has `size` members. Continues after a join that an election interrupts.
fn grow(cluster: &LabCluster, hosts: &[LabHost], size: u32, next_number: &mut u32) -> Result<()> {
    let end = Instant::now() + LIMIT;
    loop {
        let members = eventually("the number of members", || {
            cluster.members()?["members"].as_array().map(Vec::len).context("a list of members")
        })?;
        let missing = size.saturating_sub(u32::try_from(members)?);
        if missing == 0 {
            return Ok(());
        }
        ensure!(Instant::now() < end, "only {members} of {size} members after {LIMIT:?}");
        let numbers = *next_number..*next_number + missing;
        *next_number = numbers.end;
        if let Err(error) = admit(cluster, hosts, numbers, end) {
            say(&format!("directory: {error:#}; continuing"));
        }
    }
}

fn measure(bench: &mut BenchRun, cluster: &LabCluster, size: &str) -> Result<()> {
    std::thread::sleep(SETTLE);
    let memory = ResidentMemory::of(pid_of(&cluster.node(WORKER).host, "musterd")?)?;
    let measurement = |kind: &str, value: f64| {
        Measurement::one((format!("{size}: {kind} memory"), "musterd, worker"), "MiB", value, 1)
    };
    let resident = measurement("resident", memory.resident);
    let sessions = format!("{} open sessions", open_sessions(&cluster.node(WORKER).host)?);
    bench.report.add(resident.at_most(TARGET, format!("at most {TARGET} MiB")).note(sessions));
    bench.report.add(measurement("anonymous", memory.anonymous));
    Ok(())
}
