//! Cost by the number of nodes: 3, 5 and 7 control-plane nodes; 10 to 200 workers. All of them
//! share this machine, so times at the upper end are those of an overloaded machine.
//!
//! With `MUSTER_BENCH_WORKERS=200` it runs only three control-plane nodes with so many workers, and keeps the
//! logs of all nodes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::measurement::{Measurement, Samples};
use super::member_view::{MemberView, until_all};
use super::members::views;
use super::usage::{CostMeter, TrafficMeter, pid_of};
use super::{BenchRun, healthy, say};
use muster_tests::cluster::HEALTHY;
use muster_tests::lab::Lab;
use muster_tests::{ClusterPlan, LabCluster};

/// Timeout for all nodes to see all nodes that were started.
const LIMIT: Duration = Duration::from_mins(3);

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    if let Ok(workers) = std::env::var("MUSTER_BENCH_WORKERS") {
        let workers = workers.parse().context("MUSTER_BENCH_WORKERS is a number of workers")?;
        let lab = Lab::new()?;
        let outcome = one(bench, &lab, 3, workers);
        say(&format!("growth: logs in {}", lab.save_logs("growth").display()));
        return outcome;
    }
    let sizes: &[(u8, u8)] = if bench.quick {
        &[(3, 0), (3, 10)]
    } else {
        &[(3, 0), (5, 0), (7, 0), (3, 10), (3, 40), (3, 100), (3, 200)]
    };
    sizes.iter().try_for_each(|(control_planes, workers)| {
        one(bench, &Lab::new()?, *control_planes, *workers)
    })
}

fn one(bench: &mut BenchRun, lab: &Lab, control_planes: u8, workers: u8) -> Result<()> {
    let size = format!("{control_planes} control-plane nodes, {workers} workers");
    say(&format!("growth: {size}"));
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(control_planes).workers(workers))?;
    let mut views = views(&cluster);
    // The control plane comes first in this order.
    let start = Instant::now();
    cluster.start_all()?;
    let (started, others) = (Instant::now(), views.len() - 1);
    let all = |one: &MemberView| one.seen.len() == others;
    let seen = until_all("all to see all", LIMIT, &mut views, all)? - started;
    let what = format!("{size}: last start to seen by all");
    let measurement = Measurement::one((what, "musterd"), "s", seen.as_secs_f64(), 1);
    bench.report.add(measurement.note(format!("all started within {:.1?}", started - start)));
    healthy(&cluster)?;
    // Waits for work that a start leaves behind: twice as long again, within bounds.
    std::thread::sleep((seen * 2).clamp(Duration::from_secs(5), HEALTHY / 3));
    at_rest(bench, (lab, &cluster), &size)
}

fn at_rest(bench: &mut BenchRun, (lab, cluster): (&Lab, &LabCluster), size: &str) -> Result<()> {
    let span = Duration::from_secs(bench.amount(10, 3).into());
    let nodes: Vec<_> = cluster.nodes.iter().collect();
    let hosts: Vec<_> = nodes.iter().map(|(_, node)| &node.host).collect();
    let pids = hosts.iter().map(|host| pid_of(host, "musterd")).collect::<Result<Vec<_>>>()?;
    let (traffic_meter, costs_meter) = (TrafficMeter::begin(lab, hosts)?, CostMeter::begin(pids)?);
    std::thread::sleep(span);
    let (costs, sent) = (costs_meter.end()?, traffic_meter.end()?);
    for (role, prefix) in [("control plane", "cp-"), ("worker", "worker-")] {
        let (mut memory, mut processor) = (Samples::default(), Samples::default());
        let mut bytes = Samples::default();
        for (at, (name, _)) in nodes.iter().enumerate() {
            if name.starts_with(prefix) {
                memory.push(costs[at].memory.resident);
                processor.push(costs[at].processor);
                bytes.push(sent[at]);
            }
        }
        if memory.is_empty() {
            continue;
        }
        let subject = format!("musterd, {role}");
        let mut add = |what: &str, unit, samples: &Samples| {
            let measurement =
                Measurement::spread((format!("{size}: {what}"), &*subject), unit, samples, 95);
            bench.report.add(measurement);
        };
        add("resident memory at rest", "MiB", &memory);
        add("processor time at rest", "% of a core", &processor);
        add("sent at rest by the host, etcd included", "bytes/s", &bytes);
    }
    Ok(())
}
