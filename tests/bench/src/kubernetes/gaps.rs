//! Failed writes and the longest time without a write, through the endpoint of a node whose API server stops.
//!
//! An endpoint prefers its node's server, so that is the one in use. The nodes take turns.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use hyper::Method;
use muster_tests::cluster::HEALTHY;
use muster_tests::lab::{self, inside};
use muster_tests::{LabCluster, LabHost};
use serde_json::json;
use tokio::time::sleep;

use super::client::{ENDPOINT, Kubeconfig};
use crate::measurement::{Measurement, Samples};
use crate::usage::pid_of;
use crate::{BenchRun, say};

/// Pause between a reply and the next write.
const PAUSE: Duration = Duration::from_millis(10);

/// Time before a stop, in which the clients connect. Also the time after it: the endpoint probes once a second.
const MARGIN: Duration = Duration::from_millis(1500);

/// The clients, which write at the same time, and whether each write has a new connection.
const CLIENTS: [(&str, bool); 2] = [("open connection", false), ("new connections", true)];

#[derive(Debug, Clone, Copy)]
enum Stop {
    Planned,
    Killed,
}

/// Writes of one client, over all stops of a kind.
#[derive(Debug, Default)]
struct Writes {
    sent: usize,
    /// Number of failures by their cause.
    failures: BTreeMap<String, u32>,
    /// Number of times that an unprocessed write was sent again.
    resent: u32,
    /// Longest time between two successful writes, for each stop.
    gaps: Samples,
}

pub(super) fn run(
    bench: &mut BenchRun,
    cluster: &LabCluster,
    kubeconfig: &Kubeconfig,
) -> Result<()> {
    // Once on each node.
    let times = bench.amount(3, 1);
    for (stop, how) in [(Stop::Planned, "restarted as planned"), (Stop::Killed, "killed")] {
        let mut writes = [Writes::default(), Writes::default()];
        for (time, node) in (1..=times).zip(cluster.nodes.values().cycle()) {
            say(&format!("kubernetes: API server {how}, {time} of {times}"));
            write_during(&node.host, kubeconfig, &mut writes, || {
                std::thread::sleep(MARGIN);
                stop_server(cluster, &node.host, stop)?;
                std::thread::sleep(MARGIN);
                Ok(())
            })?;
        }
        let what = |quantity| format!("one of three API servers {how}: {quantity}");
        for ((client, _), Writes { sent, failures, .. }) in CLIENTS.iter().zip(&writes) {
            let count = failures.values().sum::<u32>().into();
            let mut failed = Measurement::one((what("failed"), client), "writes", count, *sent);
            if !failures.is_empty() {
                failed = failed.note(format!("{failures:?}"));
            }
            bench.report.add(match stop {
                Stop::Planned => failed.at_most(0.0, "none"),
                Stop::Killed => failed,
            });
        }
        for ((client, _), Writes { sent, resent, .. }) in CLIENTS.iter().zip(&writes) {
            let name = (what("unprocessed and sent again"), *client);
            bench.report.add(Measurement::one(name, "writes", f64::from(*resent), *sent));
        }
        for ((client, _), Writes { gaps, .. }) in CLIENTS.iter().zip(&writes) {
            let gap = Measurement::spread((what("longest gap"), client), "s", gaps, 95);
            bench.report.add(gap.all_below(1.0, "max below 1 s"));
        }
    }
    Ok(())
}

/// Stops the API server of a node, and waits until the next one is ready.
fn stop_server(cluster: &LabCluster, host: &LabHost, stop: Stop) -> Result<()> {
    let pid = pid_of(host, "kube-apiserver")?;
    match stop {
        Stop::Planned => {
            let line = format!("restart kube-apiserver -n {} --settle 1s --watch", host.name());
            cluster.run(&line)?.success()?;
        }
        Stop::Killed => {
            lab::run("kill", &["-KILL", &pid.to_string()])?;
            // `health` would succeed before the node has reported the exit.
            std::thread::sleep(MARGIN);
        }
    }
    cluster.until_healthy()?;
    ensure!(pid_of(host, "kube-apiserver")? != pid, "the API server was not restarted");
    Ok(())
}

fn write_during(
    host: &LabHost,
    kubeconfig: &Kubeconfig,
    [open, new]: &mut [Writes; 2],
    work: impl FnOnce() -> Result<()> + Send,
) -> Result<()> {
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        let is_over = || work.is_finished();
        let (connections, _) = inside(host, || {
            futures::future::try_join(
                write(kubeconfig, CLIENTS[0].1, open, &is_over),
                write(kubeconfig, CLIENTS[1].1, new, &is_over),
            )
        })?;
        work.join().map_err(|_| anyhow!("the stop of an API server panicked"))??;
        ensure!(connections > 1, "the client did not use the server that was stopped");
        Ok(())
    })
}

/// Replaces one object again and again. Returns the number of connections that it has opened.
async fn write(
    kubeconfig: &Kubeconfig,
    reconnects: bool,
    writes: &mut Writes,
    is_over: &impl Fn() -> bool,
) -> Result<usize> {
    let mut client = kubeconfig.client(ENDPOINT);
    let name = format!("bench-{reconnects}-{}", std::time::UNIX_EPOCH.elapsed()?.as_micros());
    let object = |number: usize| {
        json!({"metadata": {"name": name}, "data": {"number": number.to_string()}}).to_string()
    };
    let collection = "/api/v1/namespaces/default/configmaps";
    client.send(Method::POST, collection, object(0)).await.context("cannot create a ConfigMap")?;
    let (start, path) = (Instant::now(), format!("{collection}/{name}"));
    let (mut last, mut longest) = (start, Duration::ZERO);
    while !is_over() && start.elapsed() < HEALTHY {
        if reconnects {
            client.disconnect();
        }
        writes.sent += 1;
        let written = client.send(Method::PUT, &path, object(writes.sent)).await;
        longest = longest.max(last.elapsed());
        match written {
            Ok(_) => last = Instant::now(),
            Err(error) => *writes.failures.entry(error.root_cause().to_string()).or_default() += 1,
        }
        sleep(PAUSE).await;
    }
    writes.gaps.push_seconds(longest);
    writes.resent += client.resent;
    Ok(client.connections)
}
