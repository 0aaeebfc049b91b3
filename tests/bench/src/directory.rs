//! Memory of a real worker by the size of its directory. The other workers are admitted and have no daemon.
//! So this worker gets every view and writes every file, but has no sessions with them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use musterd::membership::NodeMembership;

use super::joins::{admit, client_hosts};
use super::measurement::Measurement;
use super::usage::{ResidentMemory, pid_of};
use super::{BenchRun, say};
use muster_tests::cluster::eventually;
use muster_tests::lab::{Lab, LabHost};
use muster_tests::{ClusterPlan, LabCluster};

const WORKER: &str = "worker-1";

/// Time limit of the joins for one size.
const LIMIT: Duration = Duration::from_mins(15);

/// Rest before memory is read.
const SETTLE: Duration = Duration::from_secs(10);

/// Target for the resident memory of a worker, in MiB.
const TARGET: f64 = 24.0;

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let sizes: &[u32] = if bench.quick { &[200] } else { &[1000, 10_000] };
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3).workers(1))?;
    let hosts = client_hosts(&lab)?;
    cluster.start_all()?;
    cluster.until_complete()?;
    measure(bench, &cluster, "4 members")?;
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
    cluster.start(WORKER)?;
    measure(bench, &cluster, "as many, after a restart")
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
    bench.report.add(resident.at_most(TARGET, format!("at most {TARGET} MiB")));
    bench.report.add(measurement("anonymous", memory.anonymous));
    Ok(())
}
