//! The cost of durable images: a node's containerd unpacks one image with its default, which syncs each layer, and without.
//! A pull through CRI unpacks through the same service. The image is on the disk of `TMPDIR`.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::machines::prepared;
use muster_tests::{ClusterPlan, Lab, LabCluster, LabHost, eventually};

use super::measurement::{Measurement, Samples};
use super::usage::{pid_of, processor_time};
use super::{BenchRun, say};

const IMAGE: &str = "bench.example/large:1";
const SIZE: &str = "200 MB in 5 layers and 10,000 files";

/// Writes `image.tar`.
const BUILD: &str = r#"
    for n in 1 2 3 4 5; do
      mkdir -p root/$n && head -c 40000000 /dev/urandom | split -a 4 -b 20000 - root/$n/
      tar -C root -cf $n.tar $n && ids="$ids${ids:+,}\"sha256:$(sha256sum <$n.tar | cut -d' ' -f1)\""
    done
    echo "{\"architecture\": \"$(uname -m)\", \"os\": \"linux\", \"rootfs\": {\"type\": \"layers\", \"diff_ids\": [$ids]}}" >config.json
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$0\"], \"Layers\": [\"1.tar\", \"2.tar\", \"3.tar\", \"4.tar\", \"5.tar\"]}]" >manifest.json
    tar -cf image.tar ?.tar config.json manifest.json && rm -r root ?.tar"#;

const WITHOUT_SYNCS: &str = r#"machine: {containerd: {dropIns: {fast: 'plugins."io.containerd.service.v1.diff-service".sync_fs = false'}}}"#;

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(1).kubernetes())?;
    let mut build = cluster.operator.command("sh");
    output_of(build.args(["-ec", BUILD, IMAGE]).current_dir(cluster.operator.dir()))?.success()?;
    cluster.start_all()?;
    cluster.until_complete()?;
    measure(bench, &cluster, "with syncs")?;

    let start = Instant::now();
    cluster.run(&format!("image unpack {IMAGE}"))?.success()?;
    let what = (format!("`image unpack` of {SIZE}"), "musterd");
    bench.report.add(Measurement::one(what, "s", start.elapsed().as_secs_f64(), 1));

    let host = &cluster.node("cp-1").host;
    let (file, before) = (cluster.operator.dir().join("fast.yaml"), pid_of(host, "containerd")?);
    std::fs::write(&file, WITHOUT_SYNCS)?;
    cluster.run(&format!("config apply --yes -f {}", file.display()))?.success()?;
    cluster.run("config rollout --settle 1s --allow-outage --watch")?.success()?;
    ensure!(pid_of(host, "containerd")? != before, "containerd has its former configuration");
    measure(bench, &cluster, "without syncs")
}

fn measure(bench: &mut BenchRun, cluster: &LabCluster, subject: &str) -> Result<()> {
    let host = &cluster.node("cp-1").host;
    let pid = pid_of(host, "containerd")?;
    let archive = cluster.operator.dir().join("image.tar").display().to_string();
    let [mut unpacks, mut processor, mut rests] = [(); 3].map(|()| Samples::default());
    for time in 1..=bench.amount(9, 3) {
        say(&format!("images: {subject}, import {time}"));
        eventually("the removal", || ctr(host, pid, &["images", "remove", "--sync", IMAGE]))?;
        sync(host.dir())?;
        let (start, used) = (Instant::now(), processor_time(pid)?);
        ctr(host, pid, &["images", "import", "--local", &archive])?;
        unpacks.push_seconds(start.elapsed());
        processor.push_seconds(processor_time(pid)?.saturating_sub(used));
        let start = Instant::now();
        sync(host.dir())?;
        rests.push_seconds(start.elapsed());
    }
    for (what, samples) in [
        (format!("import of {SIZE}"), unpacks),
        ("processor time of containerd for it".to_owned(), processor),
        ("sync of what it has left unwritten".to_owned(), rests),
    ] {
        bench.report.add(Measurement::spread((what, subject), "s", &samples, 95));
    }
    Ok(())
}

fn ctr(host: &LabHost, containerd: u32, arguments: &[&str]) -> Result<String> {
    let socket = format!("/proc/{containerd}/root/run/muster/containerd/containerd.sock");
    let mut ctr = host.client(prepared().join("ctr"));
    output_of(ctr.args(["--address", &socket, "--namespace", "k8s.io"]).args(arguments))?.success()
}

fn sync(directory: &Path) -> Result<String> {
    output_of(std::process::Command::new("sync").arg("-f").arg(directory))?.success()
}
