//! The spreading of a release to ten nodes, next to one HTTP server.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::releases::{import, trust_releases};
use muster_tests::{ClusterPlan, Lab, LabCluster};

use super::measurement::Measurement;
use super::usage::{ResidentMemory, pid_of};
use super::{BenchRun, HEALTHY, say};

/// Interval at which the logs and the memory of the workers are read.
const POLL: Duration = Duration::from_millis(25);

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    spread(bench, 20, |server| (server + 1.0, "the server's time and 1 s"))?;
    if bench.quick { Ok(()) } else { spread(bench, 500, |server| (server, "the server's time")) }
}

/// Measures a release of `size` MB. `target` gets the seconds of the HTTP server.
fn spread(bench: &mut BenchRun, size: u32, target: fn(f64) -> (f64, &'static str)) -> Result<()> {
    say(&format!("spreading: {size} MB to 10 nodes"));
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(1).workers(10))?;
    cluster.start_all()?;
    cluster.until_complete()?;
    trust_releases(&cluster)?;
    let directory = cluster.operator.dir().join("9.3.0");
    fs::create_dir(&directory)?;
    let mut random = File::open("/bin/false")?
        .chain(File::open("/dev/urandom")?)
        .take(u64::from(size) * 1_000_000);
    io::copy(&mut random, &mut File::create(directory.join("musterctl"))?)?;
    let (took, memory) = from_peers(&cluster)?;
    let sent = u32::try_from(lab.sent(&[&cluster.node("cp-1").host])?[0] / 1_000_000)?;
    let (limit, text) = target(from_one_server(bench, &lab, &cluster, size)?);
    let what = (format!("{size} MB to 10 nodes"), "musterd");
    bench.report.add(Measurement::one(what, "s", took, 1).at_most(limit, text));
    let what = (format!("{size} MB: sent by the first holder"), "musterd");
    let copies = Measurement::one(what, "copies", f64::from(sent) / f64::from(size), 1);
    bench.report.add(copies.at_most(1.2, "1.2"));
    let what = (format!("{size} MB: most anonymous memory of a worker"), "musterd");
    bench.report.add(Measurement::one(what, "MiB", memory, 1));
    Ok(())
}

/// Imports the release. Returns the seconds from then until the cluster lists it as complete, and the peak memory in MiB.
fn from_peers(cluster: &LabCluster) -> Result<(f64, f64)> {
    let workers =
        cluster.nodes.values().map(|node| &node.host).filter(|host| host.name() != "cp-1");
    let workers =
        workers.map(|host| Ok((host.dir().join("musterd.log"), pid_of(host, "musterd")?)));
    let mut workers = workers.collect::<Result<Vec<_>>>()?;
    import(cluster, "9.3.0", Path::new("/bin/false"))?;
    let (start, mut memory) = (Instant::now(), 0.0_f64);
    // Each `release list` asks all nodes, which would take a share of the CPU.
    while !workers.is_empty() || cluster.run("release list -o json")?.success()?.contains("worker-")
    {
        ensure!(start.elapsed() < HEALTHY, "some nodes lack the release: {workers:?}");
        std::thread::sleep(POLL);
        for (_, pid) in &workers {
            memory = memory.max(ResidentMemory::of(*pid)?.anonymous);
        }
        workers.retain(|(log, _)| {
            !fs::read_to_string(log).is_ok_and(|log| log.contains("has all of a release"))
        });
    }
    Ok((start.elapsed().as_secs_f64(), memory))
}

/// Serves the same file by plain HTTP. Each worker downloads it, syncs it and computes its digest. Returns the seconds.
fn from_one_server(
    bench: &mut BenchRun,
    lab: &Lab,
    cluster: &LabCluster,
    size: u32,
) -> Result<f64> {
    let server = &cluster.node("cp-1").host;
    let mut httpd = server.command("busybox");
    httpd.args(["httpd", "-f", "-h"]).arg(cluster.operator.dir());
    let _httpd = server.spawn(httpd, "httpd")?;
    let fetch = format!(
        "curl -fsS --noproxy '*' --retry 3 --retry-connrefused -o file http://{}/9.3.0.release && sync file && openssl sha256 file",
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
        (format!("{size} MB: sent by the first holder"), subject),
        "copies",
        f64::from(sent) / f64::from(size),
        1,
    ));
    Ok(took)
}
