//! `musterctl dashboard` in tmux: the time to its first frame with nodes, and its cost on both sides.
//!
//! `MUSTER_BENCH_WORKERS` sets the number of workers.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::terminal::Tmux;
use muster_tests::{ClusterPlan, Lab, LabCluster};

use super::measurement::{Measurement, Samples};
use super::usage::{CostMeter, pid_of};
use super::{BenchRun, HEALTHY, say};

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let workers = match std::env::var("MUSTER_BENCH_WORKERS") {
        Ok(workers) => workers.parse().context("MUSTER_BENCH_WORKERS is a number of workers")?,
        Err(_) => u8::try_from(bench.amount(197, 2))?,
    };
    let nodes = 3 + u32::from(workers);
    say(&format!("dashboard: {nodes} nodes"));
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3).workers(workers))?;
    cluster.start_all()?;
    cluster.until_complete()?;
    let (host, tmux) = (&cluster.node("cp-1").host, Tmux::start(&cluster, 160, 50)?);
    let (line, node) = (format!("musterctl dashboard -e {}", host.ip()), pid_of(host, "musterd")?);
    let mut frames = Samples::default();
    for _ in 0..bench.amount(9, 3) {
        frames.push_millis(first_frame(&tmux, &line)?);
        tmux.press(&["q"])?;
        tmux.until_restored(0)?;
    }
    let what = format!("{nodes} nodes: start to the first frame that lists them");
    bench
        .report
        .add(Measurement::spread((what, "musterctl"), "ms", &frames, 95).at_most(300.0, "300 ms"));

    let span = Duration::from_secs(bench.amount(60, 5).into());
    let costs = |pids| {
        let meter = CostMeter::begin(pids)?;
        sleep(span);
        meter.end()
    };
    sleep(span / 3);
    let idle = costs(vec![node])?[0].processor;
    first_frame(&tmux, &line)?;
    sleep(span / 3);
    let busy = costs(vec![tmux.program()?, node])?;
    let what = format!("{nodes} nodes: processor time of the dashboard");
    let client = Measurement::one((&*what, "musterctl"), "% of a core", busy[0].processor, 1);
    bench.report.add(client.at_most(5.0, "5 %"));
    let served = Measurement::one((what, "musterd"), "% of a core", busy[1].processor - idle, 1);
    bench.report.add(served.at_most(2.0, "2 %").note(format!("above {idle:.1} % at rest")));
    Ok(())
}

/// Starts the dashboard. The time includes two runs of `tmux`.
fn first_frame(tmux: &Tmux, line: &str) -> Result<Duration> {
    let start = Instant::now();
    tmux.press(&[line, "Enter"])?;
    while !tmux.screen()?.contains("control-plane") {
        ensure!(start.elapsed() < HEALTHY, "the dashboard shows no node");
        sleep(Duration::from_millis(5));
    }
    Ok(start.elapsed())
}
