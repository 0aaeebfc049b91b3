//! Three control-plane nodes and a worker: from power-on to a workload, then through restarts and power cuts.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use muster_tests::{Cluster, Plan, exclusive_scenario, report};

use super::kubectl::{Kubectl, until_ready, until_shown};

#[test]
fn a_workload_is_served_through_restarts_of_the_api_and_power_cuts() {
    exclusive_scenario("kubernetes", |lab| {
        let mut cluster = Cluster::plan(lab, &Plan::of(3).workers(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        kubectl.until_nodes("True True True True")?;
        kubectl.run("cordon cp-3")?.success()?;
        pods_reach_each_other(&kubectl)?;
        let embedded = Kubectl::new(&cluster, &["--embed"])?;
        no_request_fails_while_the_api_servers_restart(&cluster, &embedded)?;

        // A machine without power resets no connection.
        let others = ["cp-1", "cp-2", "worker-1"].map(|name| &cluster.node(name).host);
        lab.partition(&[&cluster.node("cp-3").host], &others)?;
        cluster.kill("cp-3")?;
        for name in ["cp-1", "cp-2", "worker-1"] {
            let local = embedded.on(&cluster.node(name).host);
            local.until_served()?;
            local.until_nodes("True True Unknown True")?;
        }

        for name in ["cp-1", "cp-2", "worker-1"] {
            cluster.kill(name)?;
        }
        lab.heal()?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        kubectl.until_served()?;
        // The cordon of a person stays.
        kubectl.until("get node cp-3 -o jsonpath={.spec.unschedulable}", "true")
    });
}

fn pods_reach_each_other(kubectl: &Kubectl) -> Result<()> {
    let [one, other] = kubectl.deploy()?;
    let service = kubectl.run("get service web -o jsonpath={.spec.clusterIP}")?.success()?;
    let get =
        |host: &str| format!("exec {} -- timeout 5 wget -qO- http://{host}/hostname", one.name);
    for host in [&format!("{}:8080", other.address), &service, "web"] {
        kubectl.until(&get(host), &other.name)?;
    }
    // A pod reaches itself through its service, and its address is not translated on the way to another.
    kubectl.until(&get("web.default.svc.cluster.local"), &one.name)?;
    until_shown(&one.address, || kubectl.run(&format!("logs {}", other.name)))
}

fn no_request_fails_while_the_api_servers_restart(
    cluster: &Cluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let local = kubectl.on(&cluster.node("worker-1").host);
    std::thread::scope(|scope| {
        let rollout = scope
            .spawn(|| cluster.ctl(&["restart", "kube-apiserver", "--settle", "2s", "--watch"]));
        let (mut requests, mut longest) = (0, Duration::ZERO);
        while !rollout.is_finished() {
            let start = Instant::now();
            // A write: kubectl repeats a read whose connection is cut.
            local.run(&format!("create configmap write-{requests}"))?.success()?;
            (requests, longest) = (requests + 1, longest.max(start.elapsed()));
        }
        rollout.join().map_err(|_| anyhow!("musterctl panicked"))??.success()?;
        report(format_args!(
            "{requests} requests during the restarts; the longest took {longest:?}"
        ));
        ensure!(requests >= 10, "only {requests} requests were made");
        Ok(())
    })
}
