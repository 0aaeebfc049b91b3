//! A dead node leaves its Services and loses its pods, and no other does. The leases of controllers are handed over.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::database::Database;
use muster_tests::lab::{Lab, run};
use muster_tests::machines::in_workspace;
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
    database: Database,
}

fn start_services(lab: &Lab) -> Result<Services> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1).kubernetes())?;
    let database = Database::prepare(lab, cluster.nodes.values().map(|node| &node.host))?;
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
    Ok(Services { cluster, kubectl, client, web, database })
}

#[test]
fn a_dead_machine_loses_its_stateless_pods_at_once_and_the_others_by_a_fence() {
    exclusive_scenario("failover", |lab| {
        let Services { mut cluster, kubectl, client, web, database } = start_services(lab)?;
        let others = in_workspace("tests/e2e/kubernetes/dead_pods.yaml");
        let files =
            format!("-f {} -f {}", others.display(), database.manifest("worker-1")?.display());
        kubectl.run(&format!("apply {files}"))?.success()?;
        until_on_worker(&kubectl, "moves only recreates tolerates web web-db")?;
        database.until_writers(1)?;
        cluster.run("node fence worker-1 --yes")?.failure(1)?;

        let failures = time_of_failures(&client, web, || {
            isolate(lab, &cluster, &cluster.node("worker-1").host)?;
            cluster.kill("worker-1")?;
            until_on_worker(&kubectl, "only recreates tolerates web-db")?;
            // Kubernetes changes the Node before its pods, so the order proves that Muster has acted.
            let node = r#"get node worker-1 -o jsonpath={..conditions[?(@.type=="Ready")].status}"#;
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
        kubectl.until("get deployment moves -o jsonpath={.status.readyReplicas}", "1")?;
        eventually("the event", || ensure_events(&cluster, "pods-withdrawn", 1))?;
        until_on_worker(&kubectl, "only recreates tolerates web-db")?;
        let waiting = cluster.until_health_check("waiting-pods", "warning")?;
        ensure!(waiting.detail.contains("default/web-db-0"), "{waiting:?}");

        eventually("the plan", || cluster.run("node fence worker-1 --dry-run")?.success())?;
        // Without a terminal, nobody has said that it is off.
        ensure!(cluster.run("node fence worker-1")?.code != Some(0));
        ensure_events(&cluster, "fence-node", 0)?;
        let fenced = cluster.run("node fence worker-1 --yes -o json")?.json()?;
        ensure!(fenced["staying"].as_array().map(Vec::len) == Some(2), "{fenced}");
        let successor = database.until_writers(2)?;
        until_on_worker(&kubectl, "only tolerates")?;

        lab.heal()?;
        cluster.boot("worker-1")?;
        until_served_by(&client, web, 4)?;
        kubectl.until("get node worker-1 -o jsonpath={.spec.taints}", "")?;
        cluster.until_health_check("fences", "ok")?;
        ensure!(database.writers()?.last() == Some(&successor));
        Ok(())
    });
}

/// Waits until the pods on the worker that nobody has deleted are those of these applications.
fn until_on_worker(kubectl: &Kubectl, expected: &str) -> Result<()> {
    eventually("the pods of the worker", || {
        let listed =
            kubectl.run("get pods --field-selector=spec.nodeName=worker-1 -o json")?.json()?;
        let all = listed["items"].as_array().context("no list")?.iter().map(|pod| &pod["metadata"]);
        let kept = all.filter(|pod| pod["deletionTimestamp"].is_null());
        let mut pods: Vec<_> =
            kept.filter_map(|pod| pod["labels"]["app"].as_str().or(pod["name"].as_str())).collect();
        pods.sort_unstable();
        ensure!(pods.join(" ") == expected, "{pods:?}");
        Ok(())
    })
}

/// The bug: its pods stayed in their Services until another controller manager had the lease.
#[test]
fn the_holder_of_the_lease_leaves_its_services_while_it_has_the_lease() {
    exclusive_scenario("failover-holder", |lab| {
        let Services { mut cluster, kubectl, web, .. } = start_services(lab)?;
        let lease = format!("get lease -n kube-system {MANAGER} -o jsonpath={{..holderIdentity}}");
        let holder = kubectl.run(&lease)?.success()?;
        let name = holder.split('.').next().context("no holder")?;
        let worker = cluster.node("worker-1").host.clone();
        let kubectl = kubectl.on(&worker);
        let endpoint = endpoints_of_worker("web").replace("worker-1", name);
        let failures = time_of_failures(&worker, web, || {
            isolate(lab, &cluster, &cluster.node(name).host)?;
            cluster.kill(name)?;
            kubectl.until(&endpoint, "false")?;
            let now = eventually("the lease", || kubectl.run(&lease)?.success())?;
            ensure!(now == holder, "the lease has gone to {now} first");
            Ok(())
        })?;
        report(format_args!("requests failed for {failures:?} after the power cut of the holder"));
        until_served_by(&worker, web, 3)
    });
}

#[test]
fn a_node_stays_in_its_services_unless_its_machine_is_gone_and_failover_is_on() {
    exclusive_scenario("failover-exceptions", |lab| {
        let Services { mut cluster, kubectl, client, web, .. } = start_services(lab)?;
        // A deleted pod could not be put back.
        let stays = r#"{"spec":{"strategy":{"rollingUpdate":{"maxSurge":0}}}}"#;
        kubectl.run(&format!("patch deployment web -p {stays}"))?.success()?;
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
        kubectl.until("get node worker-1 -o jsonpath={.spec.taints}", "")?;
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

pub(super) fn isolate(lab: &Lab, cluster: &LabCluster, host: &LabHost) -> Result<()> {
    let all = cluster.nodes.values().map(|node| &node.host);
    lab.partition(&[host], &all.filter(|other| other.name() != host.name()).collect::<Vec<_>>())
}

pub(super) fn leader(cluster: &LabCluster) -> Result<&LabHost> {
    eventually("a leader", || {
        let status = cluster.members()?;
        Ok(&cluster.nodes.get(status["leader"].as_str().unwrap_or_default()).context("none")?.host)
    })
}

pub(super) fn signal(signal: &str, pid: u32) -> Result<()> {
    run("kill", &[signal, &pid.to_string()]).map(drop)
}
