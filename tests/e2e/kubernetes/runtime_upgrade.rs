//! A release replaces containerd, its shim, runc and the CNI plugins under running pods.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::machines::{PROGRAMS, prepared};
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, exclusive_scenario};

use super::kubectl::Kubectl;

const OPTIONS: &str = "--settle 1s --allow-outage --watch";

/// A shim starts itself again by its own path, so the release has the real one.
const SHIM: &str = "containerd-shim-runc-v2";

/// Programs of the release that leave a file when they do more than print their version.
const MARKED: [&str; 7] =
    ["containerd", "ctr", "runc", "bridge", "host-local", "loopback", "portmap"];

/// Returns the number of processes on this host that run the shim of the node's first slot.
fn shims_of_release(cluster: &LabCluster) -> Result<usize> {
    let shim = cluster.node("cp-1").host.dir().join("state/slots/a").join(SHIM);
    let programs = fs::read_dir("/proc")?
        .filter_map(|entry| fs::read_link(entry.ok()?.path().join("exe")).ok());
    Ok(programs
        .filter(|program| program.to_string_lossy().starts_with(&*shim.to_string_lossy()))
        .count())
}

#[test]
fn a_release_replaces_the_runtime_and_its_shims_outlive_their_slot() {
    exclusive_scenario("runtime-upgrade", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        start_with_slots(&mut cluster)?;
        let kubectl = Kubectl::new(&cluster, &["--embed"])?;
        let [first] = kubectl.deploy()?;
        let containers = || kubectl.run("get pods -o jsonpath={..containerID}")?.success();
        let node = cluster.node("cp-1").host.dir().to_owned();
        let mark = |name: &str| node.join(format!("{name}-has-run"));
        for name in MARKED {
            let script = format!(
                "cd \"$OLDPWD\"\n[ \"$1\" = --version ] || : >{}\nexec {PROGRAMS}/{name} \"$@\"",
                mark(name).display()
            );
            cluster.write_hook(&format!("9.3.0/{name}"), &script)?;
        }
        fs::copy(prepared().join(SHIM), cluster.operator.dir().join("9.3.0").join(SHIM))?;
        import_script(&cluster, "9.3.0", "", DaemonVersion::Current)?;

        let before = containers()?;
        cluster.run(&format!("upgrade --release 9.3.0 {OPTIONS}"))?.success()?;
        kubectl.until_served()?;
        ensure!(containers()? == before, "the upgrade has restarted a container");
        ensure!(mark("containerd").exists() && mark("runc").exists(), "the installed ones run");
        kubectl.run(&format!("delete pod {} --grace-period=1", first.name))?.success()?;
        let [pod] = kubectl.deploy()?;
        ensure!(mark("bridge").exists() && shims_of_release(&cluster)? == 1);

        let before = containers()?;
        cluster.run(&format!("rollback {OPTIONS}"))?.success()?;
        // As the next release does.
        fs::remove_dir_all(node.join("state/slots/a"))?;
        kubectl.until(&format!("exec {} -- echo runs", pod.name), "runs")?;
        ensure!(containers()? == before && shims_of_release(&cluster)? == 1);
        kubectl.run("delete pods --all --grace-period=1")?.success()?;
        eventually("the old shim to end", || {
            ensure!(shims_of_release(&cluster)? == 0);
            Ok(())
        })?;
        kubectl.until_served()
    });
}
