//! A dead node leaves its Services, and no other does. The leases of controllers are handed over.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::lab::{Lab, run};
use muster_tests::service_load::{time_of_failures, until_served_by};
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, exclusive_scenario, report};

use super::kubectl::{Kubectl, configure, until_ready};
use super::machine::pid;

/// Twice the time in which a dead node is noticed.
const OBSERVATION: Duration = Duration::from_secs(7);

const MANAGER: &str = "kube-controller-manager";

/// A cluster with a pod of the Service `web` on each node. The only pod of the Service `only` is on the worker.
struct Services {
    cluster: LabCluster,
    kubectl: Kubectl,
    client: LabHost,
    web: SocketAddr,
}

fn start_services(lab: &Lab) -> Result<Services> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1).kubernetes())?;
    cluster.start_all()?;
    let kubectl = until_ready(&cluster)?;
    kubectl.deploy::<2>()?;
    kubectl.run("scale deployment web --replicas=4")?.success()?;
    let only = r#"run only --image=muster.internal/busybox:1 --port=80 --expose --overrides={"spec":{"nodeName":"worker-1"}} -- sleep 1d"#;
    kubectl.run(only)?.success()?;
    let address = kubectl.run("get service web -o jsonpath={.spec.clusterIP}")?.success()?;
    let web = SocketAddr::new(address.trim().parse()?, 80);
    let client = cluster.node("cp-1").host.clone();
    until_served_by(&client, web, 4)?;
    kubectl.until(&endpoints_of_worker("only"), "true")?;
    Ok(Services { cluster, kubectl, client, web })
}

#[test]
fn a_dead_machine_leaves_its_services_before_kubernetes_notices_it() {
    exclusive_scenario("failover", |lab| {
        let Services { mut cluster, kubectl, client, web } = start_services(lab)?;
        let failures = time_of_failures(&client, web, || {
            isolate(lab, &cluster, &cluster.node("worker-1").host)?;
            cluster.kill("worker-1")?;
            kubectl.until(&endpoints_of_worker("web"), "false")?;
            // Kubernetes changes the Node before its pods, so the order proves that Muster has acted.
            let node = r#"get node worker-1 -o jsonpath={..conditions[?(@.type=="Ready")].status}{.spec.taints}"#;
            let node = eventually("the Node", || kubectl.run(node)?.success())?;
            ensure!(node == "True", "Kubernetes has noticed the dead Node first: {node}");
            let last = eventually("the other Service", || {
                kubectl.run(&endpoints_of_worker("only"))?.success()
            })?;
            ensure!(last == "true", "a Service was emptied");
            Ok(())
        })?;
        report(format_args!("requests failed for {failures:?} after the power cut"));
        until_served_by(&client, web, 3)?;
        eventually("the event", || ensure_events(&cluster, "pods-withdrawn", 1))?;

        lab.heal()?;
        cluster.start("worker-1")?;
        until_served_by(&client, web, 4)
    });
}

#[test]
fn a_node_stays_in_its_services_unless_its_machine_is_gone_and_failover_is_on() {
    exclusive_scenario("failover-exceptions", |lab| {
        let Services { mut cluster, kubectl, client, web } = start_services(lab)?;
        a_dead_musterd_is_no_dead_machine(lab, &mut cluster, &kubectl)?;
        until_served_by(&client, web, 4)?;
        kubectl.until(&endpoints_of_worker("only"), "true")?;
        an_isolated_leader_withdraws_no_other_node(lab, &cluster, &kubectl)?;

        configure(&cluster, "cluster: {fastFailover: false}")?;
        isolate(lab, &cluster, &cluster.node("worker-1").host)?;
        stays_in_service(&kubectl, "turned off")?;
        configure(&cluster, "cluster: {fastFailover: true}")?;
        kubectl.until(&endpoints_of_worker("web"), "false")?;
        // A running kubelet may put its pod back before the leader does.
        let kubelet = pid(&cluster.node("worker-1").host, "kubelet")?;
        signal("-STOP", kubelet)?;
        lab.heal()?;
        eventually("the event", || ensure_events(&cluster, "pods-restored", 1))?;
        signal("-CONT", kubelet)?;
        until_served_by(&client, web, 4)
    });
}

fn a_dead_musterd_is_no_dead_machine(
    lab: &Lab,
    cluster: &mut LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let worker = &cluster.node("worker-1").host;
    let musterd = pid(worker, "musterd")?;
    // This shell would end the machine after `musterd`.
    signal("-STOP", pid(worker, "dash")?)?;
    signal("-STOP", musterd)?;
    stays_in_service(kubectl, "a frozen musterd")?;
    signal("-KILL", musterd)?;
    lab.partition(&[leader(cluster)?], &[worker])?;
    stays_in_service(kubectl, "a killed musterd, on a machine that the leader cannot reach")?;
    lab.heal()?;
    lab.lose(20)?;
    std::thread::sleep(OBSERVATION);
    lab.heal()?;
    cluster.reboot("worker-1")?;
    cluster.until_healthy()?;
    ensure_events(cluster, "pods-withdrawn", 0)
}

/// For the majority the leader's own machine is gone, so its pod may leave.
fn an_isolated_leader_withdraws_no_other_node(
    lab: &Lab,
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let leader = leader(cluster)?;
    let changes = format!(
        r#"get pods --field-selector=spec.nodeName!={} -o jsonpath={{..conditions[?(@.type=="Ready")]}}"#,
        leader.name()
    );
    let before = kubectl.run(&changes)?.success()?;
    isolate(lab, cluster, leader)?;
    std::thread::sleep(OBSERVATION);
    lab.heal()?;
    cluster.until_healthy()?;
    kubectl.until(&changes, &before)
}

#[test]
fn the_lease_of_a_controller_is_released_once_its_process_has_exited() {
    exclusive_scenario("leases", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        let (kubectl, host) = (until_ready(&cluster)?, cluster.node("cp-1").host.clone());
        let holder = |unit: &str| {
            let line = format!("get lease -n kube-system {unit} -o jsonpath={{..holderIdentity}}");
            let holder = kubectl.run(&line)?.success()?;
            ensure!(holder.starts_with("cp-1."), "the holder is {holder:?}");
            Ok(holder)
        };
        let until_other = |unit: &str, old: &str| {
            eventually("another holder", || {
                Some(holder(unit)?).filter(|new| new != old).context("it is the same")
            })
        };
        let first = eventually("a holder", || holder(MANAGER))?;

        signal("-STOP", pid(&host, MANAGER)?)?;
        always("the lease of a frozen process", OBSERVATION, || match holder(MANAGER) {
            Ok(now) if now == first => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
        signal("-CONT", pid(&host, MANAGER)?)?;

        let begun = Instant::now();
        cluster.run(&format!("service restart {MANAGER} -n cp-1 --yes"))?.success()?;
        let second = until_other(MANAGER, &first)?;
        let took = begun.elapsed();
        report(format_args!("the next controller manager had the lease after {took:?}"));
        ensure!(took < Duration::from_secs(14), "the lease has expired: {took:?}");

        let scheduler = eventually("a scheduler", || holder("kube-scheduler"))?;
        cluster.reboot("cp-1")?;
        for (unit, old) in [(MANAGER, second), ("kube-scheduler", scheduler)] {
            until_other(unit, &old)?;
            let log = std::fs::read_to_string(host.dir().join("musterd.log"))?;
            ensure!(log.contains(&old), "the lease of {unit} has expired");
        }
        cluster.until_healthy()
    });
}

fn endpoints_of_worker(service: &str) -> String {
    format!(
        r#"get endpointslices -l kubernetes.io/service-name={service} -o jsonpath={{..endpoints[?(@.nodeName=="worker-1")].conditions.ready}}"#
    )
}

fn stays_in_service(kubectl: &Kubectl, what: &str) -> Result<()> {
    always(what, OBSERVATION, || match kubectl.run(&endpoints_of_worker("web")) {
        Ok(output) if output.out == "true" => Ok(()),
        other => Err(format!("{other:?}")),
    })
}

/// Checks the number of such events about the worker.
fn ensure_events(cluster: &LabCluster, event: &str, count: usize) -> Result<()> {
    let mut events = cluster.events(event)?;
    events.retain(|one| one.source.contains("worker-1") || one.subject.contains("worker-1"));
    ensure!(events.len() == count, "{events:?}");
    Ok(())
}

fn isolate(lab: &Lab, cluster: &LabCluster, host: &LabHost) -> Result<()> {
    let all = cluster.nodes.values().map(|node| &node.host);
    lab.partition(&[host], &all.filter(|other| other.name() != host.name()).collect::<Vec<_>>())
}

fn leader(cluster: &LabCluster) -> Result<&LabHost> {
    eventually("a leader", || {
        let status = cluster.members()?;
        Ok(&cluster.nodes.get(status["leader"].as_str().unwrap_or_default()).context("none")?.host)
    })
}

fn signal(signal: &str, pid: u32) -> Result<()> {
    run("kill", &[signal, &pid.to_string()]).map(drop)
}
