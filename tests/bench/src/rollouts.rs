//! Rollouts: their duration and the gaps in writes next to a careful script, and a broken release.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use muster_tests::releases::{import, start_with_slots};
use muster_tests::writers::BackgroundWriters;
use muster_tests::{ClusterPlan, DaemonVersion, Lab, LabCluster};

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
            .run(&format!("upgrade --release 0.{minor}.0 --settle 1s --watch"))?
            .success()
            .map(drop)
    })?;
    compare(bench, &mut cluster, "script of upgrades", |cluster| {
        let snapshot = cluster.operator.dir().join("snapshot");
        cluster.run(&format!("etcd snapshot {}", snapshot.display()))?.success()?;
        fs::remove_file(snapshot)?;
        by_hand(cluster, |cluster, name| {
            let copy = cluster.node(name).host.dir().join("musterd");
            fs::copy(DaemonVersion::Current.musterd()?, &copy)?;
            Ok(File::open(copy)?.sync_all()?)
        })
    })?;
    let engine = compare(bench, &mut cluster, "musterctl restart", |cluster| {
        cluster.run("restart --settle 1s --watch")?.success().map(drop)
    })?;
    let bare = compare(bench, &mut cluster, "script of restarts", |cluster| {
        by_hand(cluster, |_, _| Ok(()))
    })?;
    let what = ("time per node above restart and settle time", "musterctl restart");
    let overhead = Measurement::one(what, "s", (engine.mean() - bare.mean()) / 3.0, bare.len());
    bench.report.add(overhead.at_most(1.0, "1 s"));
    let start = Instant::now();
    cluster.run("upgrade --release 9.5.0 --settle 1s --watch")?.failure(1)?;
    let what = "a release that does not start: order to restored node and verdict";
    bench.report.add(Measurement::one((what, "musterd"), "s", start.elapsed().as_secs_f64(), 1));
    Ok(())
}

/// Does what a careful script does with each node: prepare, restart, wait for health, wait a second more.
fn by_hand(
    cluster: &mut LabCluster,
    prepare: impl Fn(&LabCluster, &str) -> Result<()>,
) -> Result<()> {
    NODES.into_iter().try_for_each(|name| {
        prepare(cluster, name)?;
        cluster.stop(name)?;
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
