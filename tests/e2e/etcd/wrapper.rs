//! A script in the place of etcd, which starts it without `exec`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::json;

fn until_no_etcd_runs(cluster: &LabCluster) -> Result<()> {
    eventually("the end of etcd", || {
        for pid in cluster.node("cp-1").host.pids()? {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            ensure!(name != "etcd\n", "process {pid} is etcd");
        }
        Ok(())
    })
}

#[test]
fn the_etcd_of_a_wrapper_ends_with_its_unit_and_with_musterd() {
    scenario("etcd-wrapper", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let wrapper = lab.dir().join("wrapper");
        fs::write(&wrapper, "#!/bin/sh\netcd \"$@\"\nexit $?\n")?;
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
        let mut document = cluster.document()?;
        document["machine"]["etcd"] = json!({"binary": wrapper});
        cluster.write_config(&cluster.config, &document)?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.etcd_put("kept", "yes")?;

        cluster.run("service stop etcd -n cp-1 --yes")?.success()?;
        until_no_etcd_runs(&cluster)?;
        cluster.run("service start etcd -n cp-1")?.success()?;
        ensure!(eventually("a read", || cluster.etcd_get("kept"))? == "yes");

        cluster.node_mut("cp-1").process.take().context("musterd does not run")?.kill()?;
        until_no_etcd_runs(&cluster)
    });
}
