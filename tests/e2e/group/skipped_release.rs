//! The ways up from 20faab8c, which does not run beside this version. `tests/other-versions.sh second` builds it.

use anyhow::{Context as _, Result, ensure};
use muster_state::feature_level::SUPPORTED;
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::{ClusterPlan, DaemonVersion, Lab, LabCluster, eventually, scenario};

fn old_cluster(lab: &Lab, workers: u8) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(workers))?;
    cluster.nodes.values_mut().for_each(|node| node.version = DaemonVersion::Second);
    start_with_slots(&mut cluster)?;
    cluster.etcd_put("kept", "yes")?;
    Ok(cluster)
}

/// Waits until every node answers with a version that ends so.
fn until_all_run(cluster: &LabCluster, ending: &str) -> Result<()> {
    eventually("one version on every node", || {
        let status = cluster.run("status -o json")?.json()?;
        let nodes = status["nodes"].as_array().context("nodes")?;
        let runs = |node: &serde_json::Value| {
            node["version"].as_str().is_some_and(|version| version.ends_with(ending))
        };
        ensure!(nodes.len() == cluster.nodes.len() && nodes.iter().all(runs), "{status}");
        Ok(())
    })
}

#[test]
fn its_state_opens_after_a_stop_of_all_nodes_with_a_paused_rollout_and_a_filled_slot() {
    scenario("stop-and-start", |lab| {
        let mut cluster = old_cluster(lab, 1)?;
        import_script(&cluster, "0.1.1", "", DaemonVersion::Second)?;
        cluster.run("upgrade --release 0.1.1 --canary 1 --settle 1s --watch")?.success()?;
        let slot = |name: &String| cluster.node(name).host.dir().join("state/slots/a/musterd");
        ensure!(cluster.names().iter().any(|name| slot(name).is_file()));
        let stored = |cluster: &LabCluster| {
            let read = |line| eventually(line, || cluster.run(line)?.json());
            let rollouts = read("rollout list -o json")?;
            ensure!(rollouts["rollouts"][0]["phase"] == "paused", "{rollouts}");
            let lists = ["token list -o json", "operator list -o json", "config history -o json"];
            Ok((rollouts, lists.into_iter().map(read).collect::<Result<Vec<_>>>()?))
        };
        let before = stored(&cluster)?;

        for name in cluster.names() {
            cluster.stop(&name)?;
            cluster.node_mut(&name).version = DaemonVersion::Current;
        }
        cluster.start_all()?;
        until_all_run(&cluster, env!("CARGO_PKG_VERSION"))?;
        let after = stored(&cluster)?;
        ensure!(before == after, "{before:?} became {after:?}");

        cluster.run("rollout abort")?.success()?;
        cluster.until_healthy()?;
        ensure!(cluster.etcd_get("kept")? == "yes");
        cluster.run("upgrade finish --yes")?.success()?;
        cluster.until_shown("version", &format!("feature level {SUPPORTED}"))?;
        cluster.run("restart --settle 1s --watch")?.success()?;
        cluster.until_healthy()
    });
}

#[test]
fn a_rolling_upgrade_falls_back_and_names_the_two_ways_up() {
    scenario("skipped-release", |lab| {
        let cluster = old_cluster(lab, 0)?;
        import_script(&cluster, "9.3.0", "", DaemonVersion::Current)?;
        let end = cluster.run("upgrade --release 9.3.0 --settle 1s --watch")?;
        let names_ways = end.out.contains("6b7d5842 first") && end.out.contains("stop all nodes");
        ensure!(end.code == Some(1) && names_ways, "{end:?}");
        until_all_run(&cluster, "+second")?;
        cluster.run("rollout abort")?.success()?;
        cluster.until_healthy()?;
        ensure!(cluster.etcd_get("kept")? == "yes");
        Ok(())
    });
}
