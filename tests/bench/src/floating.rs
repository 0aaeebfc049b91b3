//! Time from the power cut of the holder of a floating address until another machine reaches an API server there.

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_tests::floating::{FLOATING_V4, apply, cut_power, until_held};
use muster_tests::lab::inside;
use muster_tests::{ClusterPlan, Lab, LabCluster, LabHost};
use muster_types::kubernetes::API_SERVER_PORT;

use super::measurement::{Measurement, Samples};
use super::{BenchRun, HEALTHY, say};

/// Time limit of a connection, and so the resolution of the measurement.
const ATTEMPT: Duration = Duration::from_millis(20);

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3).kubernetes())?;
    cluster.start_all()?;
    cluster.until_complete()?;
    apply(&cluster, &format!("{{vip: {{ip: {FLOATING_V4}}}}}"), "")?.success()?;
    let (times, mut gaps) = (bench.amount(10, 2), Samples::default());
    for time in 1..=times {
        say(&format!("floating: power cut {time} of {times}"));
        let holder = until_held(&cluster, FLOATING_V4, None)?;
        // The client's cache then has the holder's MAC address.
        until_connected(&cluster.operator)?;
        let start = Instant::now();
        cut_power(&lab, &mut cluster, &holder)?;
        until_connected(&cluster.operator)?;
        gaps.push_seconds(start.elapsed());
        lab.heal()?;
        cluster.start(&holder)?;
        cluster.until_healthy()?;
    }
    let what = ("power cut of the holder to a connection at the floating address", "musterd");
    bench.report.add(Measurement::spread(what, "s", &gaps, 95).all_below(3.0, "max below 3 s"));
    Ok(())
}

fn until_connected(client: &LabHost) -> Result<()> {
    inside(client, async || {
        let (start, server) = (Instant::now(), SocketAddr::new(FLOATING_V4, API_SERVER_PORT));
        while let Err(error) = TcpStream::connect_timeout(&server, ATTEMPT) {
            ensure!(start.elapsed() < HEALTHY, "no connection to {server}: {error}");
            std::thread::sleep(ATTEMPT / 4);
        }
        Ok(())
    })
}
