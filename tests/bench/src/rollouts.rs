//! Rollouts: their duration and the gaps in writes next to a careful script, a broken release, and the spreading
//! of a large one.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::releases::{import, start_with_slots, trust_releases};
use muster_tests::writers::BackgroundWriters;
use muster_tests::{ClusterPlan, DaemonVersion, Lab, LabCluster, eventually};

use super::measurement::{Measurement, Samples};
use super::{BenchRun, say};

const NODES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

const WRITERS: BackgroundWriters =
    BackgroundWriters { pause: Duration::from_millis(5), timeout: Duration::from_millis(250) };

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    upgrades(bench)?;
    spreading(bench)
}

fn upgrades(bench: &mut BenchRun) -> Result<()> {
    say("rollouts: upgrades");
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3))?;
    start_with_slots(&mut cluster)?;
    import(&cluster, "0.2.0", &DaemonVersion::Current.musterd()?)?;
    import(&cluster, "0.3.0", &DaemonVersion::Current.musterd()?)?;
    import(&cluster, "0.4.0", Path::new("/bin/false"))?;
    let mut minor = 3;
    compare(bench, &mut cluster, "musterctl upgrade", |cluster| {
        minor = 5 - minor;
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
    cluster.run("upgrade --release 0.4.0 --settle 1s --watch")?.failure(1)?;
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

fn spreading(bench: &mut BenchRun) -> Result<()> {
    let size = bench.amount(500, 20);
    say(&format!("rollouts: {size} MB to 10 nodes"));
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(1).workers(10))?;
    cluster.start_all()?;
    cluster.until_complete()?;
    trust_releases(&cluster)?;
    let directory = cluster.operator.dir().join("0.2.0");
    fs::create_dir(&directory)?;
    let mut random = File::open("/bin/false")?
        .chain(File::open("/dev/urandom")?)
        .take(u64::from(size) * 1_000_000);
    io::copy(&mut random, &mut File::create(directory.join("musterctl"))?)?;
    import(&cluster, "0.2.0", Path::new("/bin/false"))?;
    let start = Instant::now();
    eventually("all nodes to have it", || {
        let listed = cluster.run("release list -o json")?.success()?;
        ensure!(!listed.contains("worker-"), "{listed}");
        Ok(())
    })?;
    let sent = u32::try_from(lab.sent(&[&cluster.node("cp-1").host])?[0] / 1_000_000)?;
    bench.report.add(Measurement::one(
        (format!("{size} MB to 10 nodes"), "musterd"),
        "s",
        start.elapsed().as_secs_f64(),
        1,
    ));
    let copies = Measurement::one(
        ("sent by the first holder", "musterd"),
        "copies",
        f64::from(sent) / f64::from(size),
        1,
    );
    bench.report.add(copies.at_most(1.2, "1.2"));
    from_one_server(bench, &lab, &cluster, size)
}

/// Serves the same file by plain HTTP. Each worker downloads it, syncs it and computes its digest.
fn from_one_server(bench: &mut BenchRun, lab: &Lab, cluster: &LabCluster, size: u32) -> Result<()> {
    let server = &cluster.node("cp-1").host;
    let mut httpd = server.command("busybox");
    httpd.args(["httpd", "-f", "-h"]).arg(cluster.operator.dir());
    let _httpd = server.spawn(httpd, "httpd")?;
    let fetch = format!(
        "curl -fsS --noproxy '*' --retry 3 --retry-connrefused -o file http://{}/0.2.0.release && sync file && openssl sha256 file",
        server.address()
    );
    let (before, start) = (lab.sent(&[server])?[0], Instant::now());
    std::thread::scope(|scope| {
        let workers = cluster
            .nodes
            .values()
            .map(|node| &node.host)
            .filter(|host| host.name() != server.name());
        let downloads: Vec<_> = workers
            .map(|host| {
                scope.spawn(|| {
                    output_of(host.command("sh").args(["-c", &fetch]).current_dir(host.dir()))?
                        .success()
                })
            })
            .collect();
        downloads
            .into_iter()
            .try_for_each(|download| download.join().expect("it does not panic").map(drop))
    })?;
    let (took, subject) = (start.elapsed().as_secs_f64(), "one HTTP server");
    let sent = u32::try_from((lab.sent(&[server])?[0] - before) / 1_000_000)?;
    bench.report.add(Measurement::one((format!("{size} MB to 10 nodes"), subject), "s", took, 1));
    bench.report.add(Measurement::one(
        ("sent by the first holder", subject),
        "copies",
        f64::from(sent) / f64::from(size),
        1,
    ));
    Ok(())
}
