//! Rollouts: their duration and the gaps in writes next to a careful script, and a broken release.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use muster_tests::cluster::HEALTHY;
use muster_tests::releases::{import, start_with_slots};
use muster_tests::steady_clients::SteadyClients;
use muster_tests::takeover;
use muster_tests::writers::BackgroundWriters;
use muster_tests::{ClusterPlan, DaemonVersion, Lab, LabCluster};
use rustix::process::Signal;

use super::measurement::{Measurement, Samples};
use super::{BenchRun, say};

const NODES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

const WRITERS: BackgroundWriters =
    BackgroundWriters { pause: Duration::from_millis(5), timeout: Duration::from_millis(250) };

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    say("rollouts: upgrades");
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3))?;
    start_with_slots(&mut cluster)?;
    import(&cluster, "9.3.0", &DaemonVersion::Current.musterd()?)?;
    import(&cluster, "9.4.0", &DaemonVersion::Current.musterd()?)?;
    import(&cluster, "9.5.0", Path::new("/bin/false"))?;
    let mut minor = 3;
    compare(bench, &mut cluster, "musterctl upgrade", |cluster| {
        minor = 7 - minor;
        cluster
            .run(&format!("upgrade --release 9.{minor}.0 --settle 1s --watch"))?
            .success()
            .map(drop)
    })?;
    compare(bench, &mut cluster, "script of upgrades", |cluster| {
        upgrade_by_hand(cluster, LabCluster::stop)
    })?;
    let engine = compare(bench, &mut cluster, "musterctl restart", |cluster| {
        cluster.run("restart --settle 1s --watch")?.success().map(drop)
    })?;
    let bare = compare(bench, &mut cluster, "script of restarts", |cluster| {
        by_hand(cluster, LabCluster::stop)
    })?;
    let what = ("time per node above restart and settle time", "musterctl restart");
    let overhead = Measurement::one(what, "s", (engine.mean() - bare.mean()) / 3.0, bare.len());
    bench.report.add(overhead.at_most(1.0, "1 s"));
    let start = Instant::now();
    cluster.run("upgrade --release 9.5.0 --settle 1s --watch")?.failure(1)?;
    let what = "a release that does not start: order to restored node and verdict";
    bench.report.add(Measurement::one((what, "musterd"), "s", start.elapsed().as_secs_f64(), 1));
    drop((cluster, lab));
    with_kubernetes(bench)
}

/// An upgrade of `musterd` alone, under clients of a Service, of DNS and of the API.
fn with_kubernetes(bench: &mut BenchRun) -> Result<()> {
    say("rollouts: upgrades with Kubernetes");
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3).workers(1).kubernetes())?;
    start_with_slots(&mut cluster)?;
    for version in ["9.3.0", "9.4.0"] {
        import(&cluster, version, &DaemonVersion::Current.musterd()?)?;
    }
    let clients = SteadyClients::deploy(&cluster, 3)?.through(&cluster.node("worker-1").host);
    let mut minor = 3;
    let own = count_failures(bench, &clients, "musterctl upgrade", || {
        minor = 7 - minor;
        let line =
            format!("upgrade --release 9.{minor}.0 -n role=control-plane --settle 1s --watch");
        cluster.run(&line)?.success().map(drop)
    })?;
    let script = count_failures(bench, &clients, "script of upgrades", || {
        upgrade_by_hand(&mut cluster, |cluster, name| {
            // The machine's first process passes no signal on, and ends with `muster-init`.
            let host = cluster.node(name).host.clone();
            takeover::signal(takeover::process(&host, "muster-init")?, Signal::TERM)?;
            let process = cluster.node_mut(name).process.take();
            process.context("the node does not run")?.wait_exit(HEALTHY).map(drop)
        })
    })?;
    let what = ("with Kubernetes: time of the upgrade over the script's", "musterctl upgrade");
    let ratio = Measurement::one(what, "times", own.mean() / script.mean(), own.len());
    bench.report.add(ratio.at_most(0.5, "0.5"));
    Ok(())
}

/// Returns the durations of one way to upgrade.
fn count_failures(
    bench: &mut BenchRun,
    clients: &SteadyClients,
    subject: &str,
    mut way: impl FnMut() -> Result<()>,
) -> Result<Samples> {
    let (mut took, mut failed) = (Samples::default(), 0);
    for _ in 0..bench.amount(3, 1) {
        let start = Instant::now();
        failed += u32::try_from(clients.during(&mut way)?.failures.len())?;
        took.push_seconds(start.elapsed());
    }
    let what = ("with Kubernetes: failed requests to a Service, DNS and the API", subject);
    bench.report.add(Measurement::one(what, "requests", failed.into(), took.len()));
    let what = ("with Kubernetes: 3 nodes, 1 s to settle", subject);
    bench.report.add(Measurement::spread(what, "s", &took, 95));
    Ok(took)
}

/// Saves etcd's data, then copies the program to each node before it stops that one.
fn upgrade_by_hand(
    cluster: &mut LabCluster,
    stop: impl Fn(&mut LabCluster, &str) -> Result<()>,
) -> Result<()> {
    let snapshot = cluster.operator.dir().join("snapshot");
    cluster.run(&format!("etcd snapshot {}", snapshot.display()))?.success()?;
    fs::remove_file(snapshot)?;
    by_hand(cluster, |cluster, name| {
        let copy = cluster.node(name).host.dir().join("musterd");
        fs::copy(DaemonVersion::Current.musterd()?, &copy)?;
        File::open(copy)?.sync_all()?;
        stop(cluster, name)
    })
}

/// Does what a careful script does with each node: stop it, start it, wait for health, wait a second more.
fn by_hand(
    cluster: &mut LabCluster,
    stop: impl Fn(&mut LabCluster, &str) -> Result<()>,
) -> Result<()> {
    NODES.into_iter().try_for_each(|name| {
        stop(cluster, name)?;
        cluster.start(name)?;
        cluster.until_healthy().map(|()| std::thread::sleep(Duration::from_secs(1)))
    })
}

/// Measures one way to take all three nodes through a restart, while two clients write. Returns its durations.
fn compare(
    bench: &mut BenchRun,
    cluster: &mut LabCluster,
    subject: &str,
    mut way: impl FnMut(&mut LabCluster) -> Result<()>,
) -> Result<Samples> {
    let [mut took, mut to_etcd, mut to_muster] = [(); 3].map(|()| Samples::default());
    let (runs, mut failed) = (bench.amount(5, 1), 0);
    for _ in 0..runs {
        let start = Instant::now();
        let [etcd, muster] = WRITERS.during(cluster, &mut way)?;
        took.push_seconds(start.elapsed());
        to_etcd.push_seconds(etcd.longest_gap);
        to_muster.push_seconds(muster.longest_gap);
        failed = failed.max(etcd.failed).max(muster.failed);
    }
    bench.report.add(Measurement::one(
        ("most turns of one client to another node", subject),
        "turns",
        failed.into(),
        runs as usize,
    ));
    for (what, samples) in [
        ("3 nodes, 1 s to settle", &took),
        ("longest gap in writes to etcd", &to_etcd),
        ("longest gap in writes to Muster", &to_muster),
    ] {
        bench.report.add(Measurement::spread((what, subject), "s", samples, 95));
    }
    Ok(took)
}
