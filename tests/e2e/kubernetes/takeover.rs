//! Kubernetes and its clients do not notice an upgrade, a restart or a crash of `musterd`.

use anyhow::{Context as _, Result, ensure};
use muster_tests::floating::{FLOATING_V4, has_address, until_held};
use muster_tests::releases::{import_script, start_with_slots};
use muster_tests::steady_clients::SteadyClients;
use muster_tests::takeover::{self, all_units, crash};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, exclusive_scenario};

use super::availability::repeat_during;
use super::kubectl::until_ready;

/// A line for each pod, with its node and the last change of its readiness.
const READINESS: &str = r#"get pods --no-headers -o custom-columns=:.spec.nodeName,:.metadata.uid,:.status.conditions[?(@.type=="Ready")].lastTransitionTime"#;

fn no_request_fails(clients: &SteadyClients, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let requests = clients.during(work)?;
    ensure!(requests.sent > 0 && requests.failures.is_empty(), "{requests:#?}");
    Ok(())
}

#[test]
fn four_nodes_are_upgraded_and_crash_and_only_the_cold_start_restarts_units() {
    exclusive_scenario("kubernetes-takeover", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1).kubernetes())?;
        start_with_slots(&mut cluster)?;
        import_script(&cluster, "9.1.0", "", DaemonVersion::Current)?;
        until_ready(&cluster)?.until_nodes("True True True True")?;
        let clients = SteadyClients::deploy(&cluster, 3)?.through(&cluster.node("worker-1").host);
        cluster.until_healthy()?;
        let (mut before, readiness) = (all_units(&cluster)?, clients.kubectl(READINESS)?);
        ensure!(before["cp-1"].len() == 7 && before["worker-1"].len() == 3, "{before:?}");

        let plan = cluster.run("upgrade --release 9.1.0 --dry-run -o json")?.json()?;
        ensure!(plan["restarts"][0]["what"] == "coldStart", "{plan}");
        let cold = plan["restarts"][0]["nodes"][0].as_str().context("a node")?;
        no_request_fails(&clients, || {
            cluster.run("upgrade --release 9.1.0 --settle 1s --watch")?.success()?;
            cluster.nodes.values().try_for_each(|node| {
                crash(&node.host)?;
                cluster.until_healthy()
            })
        })?;

        let mut after = all_units(&cluster)?;
        let (old, new) = before.remove(cold).zip(after.remove(cold)).context("its units")?;
        ensure!(old.iter().all(|(unit, pid)| new.get(unit).is_some_and(|new| new != pid)));
        ensure!(before == after, "units have restarted: {before:?} and {after:?}");
        let elsewhere = |listed: &str| -> Vec<String> {
            listed.lines().filter(|line| !line.starts_with(cold)).map(str::to_owned).collect()
        };
        let now = clients.kubectl(READINESS)?;
        ensure!(elsewhere(&now) == elsewhere(&readiness), "{readiness} and {now}");
        Ok(())
    });
}

#[test]
fn the_only_node_restarts_musterd_without_an_outage_and_a_stop_ends_its_units() {
    exclusive_scenario("kubernetes-takeover-one", |lab| {
        let floating = format!("--floating-address={FLOATING_V4}");
        let plan = ClusterPlan::of(1).kubernetes();
        let mut cluster = LabCluster::plan_with(lab, &plan, &[&floating])?;
        cluster.node_mut("cp-1").is_under_init = true;
        cluster.start_all()?;
        until_ready(&cluster)?;
        let clients = SteadyClients::deploy(&cluster, 1)?;
        until_held(&cluster, FLOATING_V4, None)?;
        cluster.until_healthy()?;
        let host = cluster.node("cp-1").host.clone();
        let (before, readiness) = (all_units(&cluster)?, clients.kubectl(READINESS)?);
        let musterd = takeover::musterd(&host)?;
        no_request_fails(&clients, || {
            let is_held = || {
                ensure!(has_address(&host, FLOATING_V4)?, "the floating address is gone");
                Ok(())
            };
            repeat_during(is_held, || {
                cluster.run("restart --keep-units --settle 1s --watch")?.success().map(drop)
            })?;
            ensure!(takeover::musterd(&host)? != musterd);
            crash(&host)?;
            cluster.until_healthy()
        })?;
        ensure!(all_units(&cluster)? == before && clients.kubectl(READINESS)? == readiness);

        // The new musterd supervises what it has taken over.
        cluster.run("service restart kube-scheduler -n cp-1")?.success()?;
        cluster.until_healthy()?;
        ensure!(takeover::units(&host)?["kube-scheduler"] != before["cp-1"]["kube-scheduler"]);
        let init = takeover::process(&host, "muster-init")?;
        takeover::signal(init, rustix::process::Signal::TERM)?;
        muster_tests::eventually("the end of the units", || {
            for unit in before["cp-1"].keys() {
                ensure!(takeover::process(&host, unit).is_err(), "{unit} runs");
            }
            Ok(())
        })
    });
}
