//! Nodes that join or return get the cluster's release without an operator.

use anyhow::{Context as _, Result, ensure};
use muster_tests::releases::{import_script, trust_releases};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use muster_types::VERSION;

fn until_running(cluster: &LabCluster, name: &str, release: &str) -> Result<()> {
    eventually(&format!("{name} to keep {release}"), || {
        let status = cluster.run("status -o json")?.json()?;
        let mut nodes = status["nodes"].as_array().context("nodes")?.iter();
        let boot = &nodes.find(|node| node["name"] == name).context("no member")?["boot"];
        ensure!(boot["release"] == release && boot["attemptsLeft"].is_null(), "{boot}");
        Ok(())
    })
}

#[test]
fn a_node_that_joins_or_was_skipped_gets_the_release_and_a_failure_is_not_repeated() {
    scenario("convergence", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(4))?;
        for (name, node) in &mut cluster.nodes {
            node.is_under_init = name != "worker-4";
        }
        cluster.start("cp-1")?;
        cluster.start("worker-1")?;
        cluster.until_shown("members", "worker-1")?;
        cluster.until_healthy()?;
        trust_releases(&cluster)?;
        cluster.write_hook("9.3.0/etcdutl", "exit 1")?;
        import_script(
            &cluster,
            "9.3.0",
            "case $0 in */worker-2/*) exit 1 ;; esac",
            DaemonVersion::Current,
        )?;
        cluster.stop("worker-1")?;
        cluster.run("upgrade --release 9.3.0 --settle 1s --allow-outage")?.success()?;
        cluster.run("rollout skip worker-1")?.success()?;
        cluster.until_shown("status", "worker-1 lacks 9.3.0: it is down")?;
        ensure!(cluster.node("cp-1").host.dir().join("state/slots/a/etcdutl").is_file());

        cluster.start("worker-2")?;
        cluster.until_shown("status", "worker-2 lacks 9.3.0: its upgrade has failed")?;
        for name in ["worker-1", "worker-3", "worker-4"] {
            cluster.start(name)?;
        }
        until_running(&cluster, "worker-1", "9.3.0")?;
        until_running(&cluster, "worker-3", "9.3.0")?;
        cluster.until_shown(
            "health",
            "worker-4 lacks 9.3.0: musterd was started without muster-init",
        )?;
        let audit = cluster.run("audit")?.success()?;
        let attempts =
            audit.lines().filter(|line| line.contains("disrupt-node") && line.contains("worker-2"));
        ensure!(attempts.count() == 1, "{audit}");

        cluster.run("node remove worker-4 --yes")?.success()?;
        cluster.run("rollback --settle 1s --allow-outage --watch")?.success()?;
        until_running(&cluster, "worker-3", VERSION)?;
        let status = cluster.run("status")?;
        ensure!(!format!("{status:?}").contains("lacks"), "{status:?}");
        Ok(())
    });
}
