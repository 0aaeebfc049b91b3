//! The duration of a scrape of a control-plane node, which has the most metrics.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_tests::lab::inside;
use muster_tests::metrics::METRICS_PORT;
use muster_tests::{ClusterPlan, Lab, LabCluster, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::BenchRun;
use super::measurement::{Measurement, Samples};

/// Time between two scrapes: more than the node's own pause.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3).workers(1))?;
    cluster.start_all()?;
    cluster.until_complete()?;
    cluster.apply_config(&format!("machine: {{metrics: {{listen: {METRICS_PORT}}}}}"))?;
    let text = eventually("the metrics", || cluster.scrape("cp-1", "/metrics"))?;
    let (address, scrapes) = (cluster.node("cp-1").host.address(), bench.amount(200, 50));
    let samples = inside(&cluster.operator, async move || {
        let mut samples = Samples::default();
        for _ in 0..scrapes {
            sleep(PAUSE).await;
            let (start, mut reply) = (Instant::now(), Vec::new());
            let mut stream = TcpStream::connect((address, METRICS_PORT)).await?;
            stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\n\r\n").await?;
            stream.read_to_end(&mut reply).await?;
            samples.push_millis(start.elapsed());
            ensure!(reply.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&reply));
        }
        Ok(samples)
    })?;
    let series = text.lines().filter(|line| !line.starts_with('#')).count();
    let scrape =
        Measurement::spread(("scrape of a control-plane node", "musterd"), "ms", &samples, 95);
    bench.report.add(scrape.at_most(10.0, "10 ms").note(format!("{series} series")));
    Ok(())
}
