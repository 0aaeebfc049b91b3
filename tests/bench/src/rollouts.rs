//! Rollouts: their duration and the gaps in writes next to a careful script, a broken release, and the spreading
//! of a large one.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use muster_tests::checker::access::{Access, Addresses};
use muster_tests::lab::inside;
use muster_tests::releases::{import, trust_releases};
use muster_tests::{Cluster, Lab, Plan, Version, eventually};

use super::measurement::{Measurement, Samples};
use super::write_request::write_request;
use super::{Bench, say};

const NODES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// Time after which a writer turns to the next node.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);

pub(super) fn run(bench: &mut Bench) -> Result<()> {
    upgrades(bench)?;
    spreading(bench)
}

fn upgrades(bench: &mut Bench) -> Result<()> {
    say("rollouts: upgrades");
    let lab = Lab::new()?;
    let mut cluster = Cluster::plan(&lab, &Plan::of(3))?;
    cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
    cluster.start_all()?;
    cluster.until_healthy()?;
    trust_releases(&cluster)?;
    import(&cluster, "0.2.0", &Version::Current.musterd()?)?;
    import(&cluster, "0.3.0", &Version::Current.musterd()?)?;
    import(&cluster, "0.4.0", Path::new("/bin/false"))?;
    let mut minor = 3;
    compare(bench, &mut cluster, "musterctl upgrade", |cluster| {
        minor = 5 - minor;
        cluster
            .run(&format!("upgrade --release 0.{minor}.0 --settle 1s --watch"))?
            .success()
            .map(drop)
    })?;
    compare(bench, &mut cluster, "script of restarts", |cluster| {
        NODES.into_iter().try_for_each(|name| {
            cluster.stop(name)?;
            cluster.start(name)?;
            cluster.until_healthy().map(|()| std::thread::sleep(Duration::from_secs(1)))
        })
    })?;
    let start = Instant::now();
    cluster.run("upgrade --release 0.4.0 --settle 1s --watch")?.failure(1)?;
    let what = "a release that does not start: order to restored node and verdict";
    bench.report.add(Measurement::one((what, "musterd"), "s", start.elapsed().as_secs_f64(), 1));
    Ok(())
}

/// Measures one way to take all three nodes through a restart, while two clients write.
fn compare(
    bench: &mut Bench,
    cluster: &mut Cluster,
    subject: &str,
    mut way: impl FnMut(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let addresses = Addresses::default();
    for name in NODES {
        addresses.set(name, cluster.node(name).host.address());
    }
    let (access, operator) = (Access::of(cluster, addresses)?, cluster.operator.clone());
    let [mut took, mut to_etcd, mut to_muster] = [(); 3].map(|()| Samples::default());
    for _ in 0..bench.amount(5, 1) {
        let is_over = AtomicBool::new(false);
        let write = async || {
            let (etcd, mut muster) =
                (NODES.map(|name| access.etcd(name)), NODES.map(|name| access.operator(name)));
            let etcd =
                longest_gap(&is_over, async |at| etcd[at].put(b"key", b"value").await.is_ok());
            let muster = longest_gap(&is_over, async |at| {
                muster[at].create_token(write_request()).await.is_ok()
            });
            Ok(tokio::join!(etcd, muster))
        };
        let gaps = std::thread::scope(|scope| {
            let writers = scope.spawn(|| inside(&operator, write));
            let (start, result) = (Instant::now(), way(cluster));
            took.push_seconds(start.elapsed());
            is_over.store(true, Ordering::Relaxed);
            result.and(writers.join().map_err(|_| anyhow!("a writer panicked"))?)
        })?;
        to_etcd.push_seconds(gaps.0);
        to_muster.push_seconds(gaps.1);
    }
    for (what, samples) in [
        ("3 nodes, 1 s to settle", took),
        ("longest gap in writes to etcd", to_etcd),
        ("longest gap in writes to Muster", to_muster),
    ] {
        bench.report.add(Measurement::spread((what, subject), "s", &samples, 95));
    }
    Ok(())
}

async fn longest_gap(is_over: &AtomicBool, mut write: impl AsyncFnMut(usize) -> bool) -> Duration {
    let (mut at, mut last, mut longest) = (0, Instant::now(), Duration::ZERO);
    while !is_over.load(Ordering::Relaxed) {
        if tokio::time::timeout(WRITE_TIMEOUT, write(at)).await == Ok(true) {
            (longest, last) = (longest.max(last.elapsed()), Instant::now());
        } else {
            at = (at + 1) % NODES.len();
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    longest.max(last.elapsed())
}

fn spreading(bench: &mut Bench) -> Result<()> {
    let size = bench.amount(500, 20);
    say(&format!("rollouts: {size} MB to 10 nodes"));
    let lab = Lab::new()?;
    let mut cluster = Cluster::plan(&lab, &Plan::of(1).workers(10))?;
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
    Ok(())
}
