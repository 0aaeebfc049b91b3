//! Kubernetes: the time from power-on to ready nodes next to kubeadm, and Muster's parts of a running cluster.

mod client;
mod dns;
mod endpoint;
mod gaps;
mod moves;
pub(crate) mod objects;
pub(crate) mod policies;
mod power_on;
pub(crate) mod recovery;

use std::time::Duration;

use anyhow::Result;
use muster_tests::{ClusterPlan, Lab, LabCluster};

use self::client::Kubeconfig;
use self::power_on::Times;
use super::measurement::{Measurement, Samples};
use super::peers::kubeadm::PreloadedDisk;
use super::usage::{CostMeter, ResidentMemory, pid_of};
use super::{BenchRun, say};

/// Time for a new cluster to settle, and again for which its cost is measured.
const SPAN: Duration = Duration::from_secs(5);

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    say("kubernetes: making the images for kubeadm");
    let disk = PreloadedDisk::install()?;
    let times = bench.amount(5, 1);
    for nodes in [1, 3] {
        let (mut ours, mut theirs) = (Times::default(), Times::default());
        for time in 1..=times {
            say(&format!("kubernetes: kubeadm, {nodes} nodes, {time} of {times}"));
            power_on::kubeadm(&Lab::new()?, nodes, &disk, &mut theirs)?;
            say(&format!("kubernetes: musterd, {nodes} nodes, {time} of {times}"));
            let lab = Lab::new()?;
            let (mut cluster, kubeconfig) = power_on::muster(&lab, nodes, &mut ours)?;
            if time == times {
                power_on::add(bench, nodes, &ours, &theirs);
                if nodes == 3 {
                    running_cluster(bench, &cluster, &kubeconfig)?;
                    worker_at_rest(bench, &mut cluster)?;
                }
            }
        }
    }
    Ok(())
}

fn running_cluster(
    bench: &mut BenchRun,
    cluster: &LabCluster,
    kubeconfig: &Kubeconfig,
) -> Result<()> {
    std::thread::sleep(SPAN);
    cost_at_rest(bench, cluster, "cp-", "control-plane node")?;
    gaps::run(bench, cluster, kubeconfig)
}

/// Measures the API endpoint and the DNS of one node.
pub(super) fn serving(bench: &mut BenchRun) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(1).kubernetes())?;
    let kubeconfig = start(&mut cluster)?;
    std::thread::sleep(SPAN);
    let host = &cluster.node("cp-1").host;
    endpoint::run(bench, host, &kubeconfig)?;
    dns::run(bench, &cluster, host, &["kubernetes.default.svc.cluster.local".to_owned()])?;
    let resident = ResidentMemory::of(pid_of(host, "musterd")?)?.resident;
    let what = ("resident memory after the loads on the endpoint and DNS", "musterd");
    bench.report.add(Measurement::one(what, "MiB", resident, 1));
    Ok(())
}

/// Starts a cluster, and writes the operator's `kubeconfig`.
fn start(cluster: &mut LabCluster) -> Result<Kubeconfig> {
    cluster.start_all()?;
    cluster.until_complete()?;
    let file = cluster.operator.dir().join("kubeconfig");
    cluster.ctl(&["kubeconfig", &file.display().to_string(), "--embed"])?.success()?;
    Kubeconfig::read(&file)
}

/// The worker joins last, so that it takes no part in the other measurements.
fn worker_at_rest(bench: &mut BenchRun, cluster: &mut LabCluster) -> Result<()> {
    cluster.start("worker-1")?;
    cluster.until_complete()?;
    std::thread::sleep(SPAN);
    cost_at_rest(bench, cluster, "worker-", "worker")
}

/// Measures the two programs of Muster on each node whose name has this prefix. The endpoint, DNS and the pod network
/// are parts of `musterd`.
fn cost_at_rest(
    bench: &mut BenchRun,
    cluster: &LabCluster,
    prefix: &str,
    role: &str,
) -> Result<()> {
    let mut pids = Vec::new();
    for node in cluster.nodes.values().filter(|node| node.host.name().starts_with(prefix)) {
        pids.extend([pid_of(&node.host, "musterd")?, pid_of(&node.host, "muster-init")?]);
    }
    let meter = CostMeter::begin(pids)?;
    std::thread::sleep(SPAN);
    let [mut resident, mut anonymous, mut processor] = [(); 3].map(|()| Samples::default());
    for node in meter.end()?.chunks(2) {
        resident.push(node.iter().map(|cost| cost.memory.resident).sum());
        anonymous.push(node.iter().map(|cost| cost.memory.anonymous).sum());
        processor.push(node.iter().map(|cost| cost.processor).sum());
    }
    for (what, unit, samples) in [
        ("resident memory", "MiB", resident),
        ("anonymous memory", "MiB", anonymous),
        ("processor time", "% of a core", processor),
    ] {
        let what = (format!("{role} at rest: {what}"), "musterd and muster-init");
        bench.report.add(Measurement::spread(what, unit, &samples, 95));
    }
    Ok(())
}
