//! Time from the power-on of all machines until every node of Kubernetes is ready, and the cost of `musterd` then.

use std::time::{Duration, Instant};

use anyhow::Result;
use muster_tests::{Cluster, Lab, Plan};

use super::measurement::{Measurement, Samples};
use super::usage::{CostMeter, pid_of};
use super::{Bench, say};

/// Time for which the cost is measured.
const SPAN: Duration = Duration::from_secs(5);

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    for nodes in [1, 3] {
        let [mut ready, mut memory, mut processor] = [(); 3].map(|()| Samples::default());
        let times = bench.amount(5, 1);
        for time in 1..=times {
            say(&format!("kubernetes: {nodes} nodes, {time} of {times}"));
            let lab = Lab::new()?;
            let mut cluster = Cluster::plan(&lab, &Plan::of(nodes).kubernetes())?;
            let start = Instant::now();
            cluster.start_all()?;
            cluster.until_healthy()?;
            ready.push_seconds(start.elapsed());
            let meter = CostMeter::begin(vec![pid_of(&cluster.node("cp-1").host, "musterd")?])?;
            std::thread::sleep(SPAN);
            for cost in meter.end()? {
                memory.push(cost.memory.resident);
                processor.push(cost.processor);
            }
        }
        for (what, unit, samples) in [
            ("power-on to all ready", "s", ready),
            ("resident memory", "MiB", memory),
            ("processor time", "% of a core", processor),
        ] {
            let what = format!("{nodes} nodes of Kubernetes: {what}");
            bench.report.add(Measurement::spread((what, "musterd"), unit, &samples, 95));
        }
    }
    Ok(())
}
