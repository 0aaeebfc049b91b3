//! Backups next to etcd's own tools with zstd and age, and a rebuild next to a first start.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use muster_tests::cluster::newer_etcd;
use muster_tests::machines::in_workspace;
use muster_tests::resource_usage::measure;
use muster_tests::{ClusterPlan, Lab, LabCluster};

use super::measurement::{Measurement, Samples};
use super::usage::pid_of;
use super::{BenchRun, say};

/// Fills etcd with values of 1 MiB that zstd shrinks to about half.
const FILL: &str = "head -c 524288 /dev/urandom | basenc --base16 -w0 | etcdctl put";

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(1).newer_etcd(&["cp-1"]))?;
    cluster.start_all()?;
    cluster.until_healthy()?;
    let mut filled = 0;
    for (mebibytes, times) in [(4, bench.amount(15, 3)), (bench.amount(2048, 64), 3)] {
        say(&format!("backups: {mebibytes} MiB"));
        let fill = format!("for n in $(seq {} {mebibytes}); do {FILL} key-$n; done", filled + 1);
        cluster.etcdctl_shell(&fill)?.success()?;
        filled = mebibytes;
        compare(bench, &cluster, mebibytes, times)?;
    }
    Ok(())
}

fn compare(bench: &mut BenchRun, cluster: &LabCluster, size: u32, times: u32) -> Result<()> {
    let home = cluster.operator.dir().display();
    let (age, etcdutl) =
        (in_workspace("target/age/usr/bin/age"), newer_etcd()?.with_file_name("etcdutl"));
    let (age, etcdutl) = (age.display(), etcdutl.display());
    let shell =
        |line: String| cluster.etcdctl_shell(&format!("cd {home}; set -e; {line}"))?.success();
    let ctl = |line: String| cluster.run(&line)?.success();
    // etcdctl takes a snapshot only into a file.
    let save = format!("etcdctl snapshot save db; zstd -1 <db | {age} -e -i init/backup.key >peer");
    let check =
        format!("{age} -d -i init/backup.key peer | zstd -d >db; {etcdutl} snapshot status db");
    let verify = format!("backup verify {home}/own --identity {home}/init/backup.key");
    let [mut taken, mut saved, mut verified, mut checked, mut resident] =
        [(); 5].map(|()| Samples::default());
    let musterd = pid_of(&cluster.node("cp-1").host, "musterd")?;
    for _ in 0..times {
        shell("rm -f own peer db; sync".to_owned())?;
        let (usage, ()) =
            measure(musterd, || time(&mut taken, || ctl(format!("backup {home}/own"))))?;
        resident.push(f64::from(u32::try_from(usage.peak.resident)?) / 1024.0);
        time(&mut saved, || shell(format!("{save}; sync peer")))?;
        shell("rm db; sync".to_owned())?;
        time(&mut verified, || ctl(verify.clone()))?;
        time(&mut checked, || shell(check.clone()))?;
    }
    for (what, ours, peer, theirs) in [
        ("backup", &taken, "etcdctl, zstd, age", &saved),
        ("check of a backup", &verified, "age, zstd, etcdutl", &checked),
    ] {
        let what = format!("{what} of {size} MiB");
        let of_peer = Measurement::spread((&what, peer), "s", theirs, 95);
        let own = Measurement::spread((&what, "musterctl"), "s", ours, 95);
        bench.report.add(own.at_most(of_peer.main() / 2.0, "half of the peer's"));
        bench.report.add(of_peer);
    }
    let what = (format!("resident memory during a backup of {size} MiB"), "musterd");
    let memory = Measurement::spread(what, "MiB", &resident, 95);
    bench.report.add(memory.all_below(150.0, "below 150 MiB"));
    Ok(())
}

fn time(samples: &mut Samples, work: impl FnOnce() -> Result<String>) -> Result<()> {
    let start = Instant::now();
    work()?;
    samples.push_seconds(start.elapsed());
    Ok(())
}

pub(super) fn rebuilds(bench: &mut BenchRun) -> Result<()> {
    for nodes in [1, 3] {
        let (mut first, mut rebuilt) = (Samples::default(), Samples::default());
        for _ in 0..bench.amount(3, 1) {
            say(&format!("rebuilds: {nodes} nodes"));
            let kept = tempfile::tempdir()?;
            let plan = ClusterPlan::of(nodes).kubernetes();
            first_start(&plan, kept.path(), &mut first)?;
            rebuild(&plan, kept.path(), &mut rebuilt)?;
        }
        let what = format!("{nodes} nodes of Kubernetes: power-on to `musterctl health`");
        let of_first = Measurement::spread((&what, "first start"), "s", &first, 95);
        let own = Measurement::spread((&what, "rebuild"), "s", &rebuilt, 95);
        bench.report.add(own.at_most(of_first.main() * 2.0, "at most twice a first start"));
        bench.report.add(of_first);
    }
    Ok(())
}

/// Leaves a backup and its key in `kept`.
fn first_start(plan: &ClusterPlan, kept: &Path, samples: &mut Samples) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, plan)?;
    time(samples, || {
        cluster.start_all()?;
        cluster.run("health --wait --timeout 4m")?.success()
    })?;
    cluster.run(&format!("backup {}/backup", kept.display()))?.success()?;
    std::fs::copy(cluster.operator.dir().join("init/backup.key"), kept.join("key"))?;
    Ok(())
}

fn rebuild(plan: &ClusterPlan, kept: &Path, samples: &mut Samples) -> Result<()> {
    let lab = Lab::new()?;
    let [backup, key] = ["backup", "key"].map(|name| kept.join(name).display().to_string());
    let options = ["--from-backup", &backup, "--identity", &key];
    let mut cluster = LabCluster::plan_with(&lab, plan, &options)?;
    time(samples, || {
        cluster.start_all()?;
        cluster.run("restore --yes --timeout 4m")?.success()?;
        cluster.run("health --wait --timeout 4m")?.success()
    })
}
