//! Three control-plane nodes and a worker with dual stack: from power-on to a workload, then through restarts and power
//! cuts.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Result, anyhow, ensure};
use muster_tests::ctl::CommandOutput;
use muster_tests::dns::TestDnsServer;
use muster_tests::lab::{AddressFamilies, Lab, inside};
use muster_tests::recovery::{confirm, plan_at};
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, exclusive_scenario, report};
use muster_types::kubernetes::API_SERVER_PORT;
use muster_types::{DEFAULT_PORT, ETCD_CLIENT_PORT, ETCD_PEER_PORT};
use serde_json::Value;

use super::kubectl::{Kubectl, Pod, until_ready, until_shown};
use super::machine::{minor, pid, shell};
use super::manifests::{config_map, set_manifests};
use super::rotation::{ALL_KEYS, NEW_KEY};
use super::{endpoint, images, status};

/// Pause between two repeated checks, which take processor time from the cluster.
const CHECK_PAUSE: Duration = Duration::from_millis(200);

#[test]
fn a_workload_is_served_through_restarts_of_the_api_and_power_cuts() {
    exclusive_scenario("kubernetes", |lab| {
        // Dual stack needs 1.21.
        let families = if minor()? > 20 { AddressFamilies::Both } else { AddressFamilies::Ipv4 };
        let plan = ClusterPlan { families, ..ClusterPlan::of(3).workers(1).kubernetes() };
        let mut cluster = LabCluster::plan(lab, &plan)?;
        // The first certificates are due once the clocks are right.
        cluster.nodes.values().try_for_each(|node| node.host.set_clock(-13 * 3600))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        no_write_fails_during_a_renewal(&cluster)?;
        let kubectl = until_ready(&cluster)?;
        kubectl.until_nodes("True True True True")?;
        kubectl.run("cordon cp-3")?.success()?;
        status::agrees_with_kubectl(&cluster, &kubectl)?;
        set_manifests(&cluster, &config_map("name: first", "b"), &[])?;
        pods_reach_each_other(&kubectl)?;
        images::one_upload_reaches_all_nodes(&cluster, &kubectl)?;
        kubectl.until("get configmap first -o name", "configmap/first")?;
        endpoint::a_kubelet_reads_the_secrets_of_its_own_pods_only(&cluster, &kubectl)?;
        endpoint::serves_many_connections_at_a_time(&cluster)?;
        let embedded = Kubectl::new(&cluster, &["--embed"])?;
        under_load(&cluster, &embedded, "restart kube-apiserver --settle 2s --watch")?.success()?;

        // It takes minutes, so only tests/soak.sh adds it.
        if std::env::var_os("MUSTER_ROTATION").is_some() {
            return no_request_fails_during_a_rotation(&mut cluster);
        }

        a_rebooted_worker_needs_only_an_api_server(lab, &mut cluster, &embedded)?;
        endpoint::a_distant_version_does_not_join(&cluster, &embedded, "cp-3")?;
        names_and_writes_are_served_while_a_node_dies(lab, &mut cluster, &embedded)?;
        status::shows_a_lost_node(&cluster)?;
        images::a_lost_node_does_not_stop_an_import(&cluster)?;

        // A new choice would take the lowest address.
        let worker = cluster.node("worker-1").host.clone();
        let addresses = kubelet_addresses(&worker)?;
        shell(&worker, "ip address add fd76::1/64 dev eth0 nodad")?.success()?;
        for name in ["cp-1", "cp-2", "worker-1"] {
            cluster.kill(name)?;
        }
        lab.heal()?;
        let _upstream = the_worker_serves_its_pods_alone(lab, &mut cluster)?;
        ["cp-1", "cp-2", "cp-3"].into_iter().try_for_each(|name| cluster.start(name))?;
        cluster.until_healthy()?;
        kubectl.until_served()?;
        let restarted = eventually("the worker's kubelet", || kubelet_addresses(&worker))?;
        ensure!(restarted == addresses, "a restart has changed {addresses} to {restarted}");
        // Any later leader knows the objects that the first one has created.
        set_manifests(&cluster, "", &[])?;
        kubectl.until("get configmap first --ignore-not-found -o name", "")?;
        // The cordon of a person stays.
        kubectl.until("get node cp-3 -o jsonpath={.spec.unschedulable}", "true")?;
        images::a_node_fetches_the_archive_that_it_missed(&cluster)?;
        one_control_plane_node_continues(&mut cluster, &embedded)
    });
}

/// Blocks Muster's own port between all machines. etcd and the API servers still serve.
fn a_rebooted_worker_needs_only_an_api_server(
    lab: &Lab,
    cluster: &mut LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    for from in cluster.nodes.values() {
        for to in cluster.nodes.values() {
            lab.block_port(&from.host, &to.host, &format!("udp dport {DEFAULT_PORT}"))?;
        }
    }
    cluster.reboot("worker-1")?;
    let worker = &cluster.node("worker-1").host;
    let boot_id = std::fs::read_to_string(worker.dir().join("boot_id"))?;
    kubectl.until("get node worker-1 -o jsonpath={.status.nodeInfo.bootID}", boot_id.trim())?;
    kubectl.until_nodes("True True True True")?;
    let (saved, kubelet) = (
        eventually("the saved certificates", || certificates(cluster, "worker-1"))?,
        pid(worker, "kubelet")?,
    );
    lab.heal()?;
    eventually("a kubelet with new certificates", || {
        ensure!(certificates(cluster, "worker-1")?.is_disjoint(&saved));
        Ok(())
    })?;
    cluster.until_healthy()?;
    ensure!(pid(worker, "kubelet")? == kubelet, "kubelet has restarted for the same authorities");
    Ok(())
}

/// Returns the option with the node's addresses, from the running kubelet.
fn kubelet_addresses(host: &LabHost) -> Result<String> {
    let line = std::fs::read_to_string(format!("/proc/{}/cmdline", pid(host, "kubelet")?))?;
    let option = line.split('\0').find(|word| word.starts_with("--node-ip="));
    option.map(str::to_owned).ok_or_else(|| anyhow!("no --node-ip in {line:?}"))
}

/// Repeats `check` from the start of `work` until its end. No check may fail.
pub(super) fn repeat_during(
    check: impl Fn() -> Result<()> + Send,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    std::thread::scope(|scope| {
        let (working, ended) = mpsc::channel::<()>();
        let checks = scope.spawn(move || {
            check()?;
            while ended.recv_timeout(CHECK_PAUSE) == Err(RecvTimeoutError::Timeout) {
                check()?;
            }
            check()
        });
        let result = work();
        drop(working);
        checks.join().map_err(|_| anyhow!("a check panicked"))?.and(result)
    })
}

/// Returns the digest and the path of each certificate of a node's units, except kubelet's long-lived one.
fn certificates(cluster: &LabCluster, name: &str) -> Result<BTreeSet<String>> {
    let script = "grep -l 'PRIVATE KEY' kube*/*.pem | xargs grep -l CERTIFICATE | grep -v kubelet-server | xargs sha256sum";
    let listed = shell(&cluster.node(name).host, script)?.success()?;
    ensure!(listed.lines().count() == if name == "worker-1" { 2 } else { 10 }, "{name}: {listed}");
    Ok(listed.lines().map(str::to_owned).collect())
}

/// Corrects the clocks, which are 13 hours behind.
fn no_write_fails_during_a_renewal(cluster: &LabCluster) -> Result<()> {
    // Its certificate outlasts the step of the clocks.
    let local =
        Kubectl::new(cluster, &["--embed", "--ttl=48h"])?.on(&cluster.node("worker-1").host);
    eventually("a first write", || write(&local)?.success())?;
    let mut before = BTreeSet::new();
    for name in cluster.nodes.keys() {
        before.extend(eventually("the first certificates", || certificates(cluster, name))?);
    }
    let etcds = || ["cp-1", "cp-2", "cp-3"].map(|name| pid(&cluster.node(name).host, "etcd").ok());
    let first_etcds = etcds();
    let renew = || {
        cluster.nodes.values().try_for_each(|node| node.host.set_clock(0))?;
        for (name, node) in &cluster.nodes {
            eventually("new certificates", || {
                let after = certificates(cluster, name)?;
                ensure!(after.is_disjoint(&before), "{name}: {:?}", after.intersection(&before));
                if name != "worker-1" {
                    serves_new_certificates(&node.host)?;
                }
                Ok(())
            })?;
        }
        ensure!(etcds() == first_etcds, "an etcd has restarted");
        Ok(())
    };
    repeat_during(|| write(&local)?.success().map(drop), renew)
}

/// Checks that the API server and etcd present certificates of the last four hours.
fn serves_new_certificates(host: &LabHost) -> Result<()> {
    for (port, days) in [(API_SERVER_PORT, 1), (ETCD_CLIENT_PORT, 7), (ETCD_PEER_PORT, 7)] {
        let served = format!("openssl s_client -connect {}:{port} </dev/null", host.address());
        let left = (days * 24 - 4) * 3600;
        shell(host, &format!("{served} | openssl x509 -checkend {left}"))?.success()?;
    }
    Ok(())
}

fn names_and_writes_are_served_while_a_node_dies(
    lab: &Lab,
    cluster: &mut LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let others = ["cp-1", "cp-2", "worker-1"].map(|name| cluster.node(name).host.clone());
    let dig = "dig +short +tries=1 @169.254.20.10 kubernetes.default.svc.cluster.local";
    let query = || {
        for host in &others {
            let answer = shell(host, dig)?;
            ensure!(answer.out.trim() == "10.96.0.1", "{}: {answer:?}", host.address());
        }
        Ok(())
    };
    let (sender, times) = mpsc::channel();
    let write_through_each = || {
        for host in &others {
            let start = Instant::now();
            eventually("a write", || write(&kubectl.on(host))?.success())?;
            sender.send(start.elapsed())?;
        }
        Ok(())
    };
    let lose = || {
        // A machine without power resets no connection.
        lab.partition(&[&cluster.node("cp-3").host], &others.each_ref())?;
        cluster.kill("cp-3")?;
        for host in &others {
            let local = kubectl.on(host);
            local.until_served()?;
            local.until_nodes("True True Unknown True")?;
        }
        Ok(())
    };
    repeat_during(query, || repeat_during(write_through_each, lose))?;
    let times: Vec<Duration> = times.try_iter().collect();
    let longest = times.iter().max().copied().unwrap_or_default();
    report(format_args!(
        "{} writes during the loss of a machine; the longest gap was {longest:?}",
        times.len()
    ));
    Ok(())
}

/// Starts the worker while all other machines are off. Returns the DNS server of its machine.
fn the_worker_serves_its_pods_alone(lab: &Lab, cluster: &mut LabCluster) -> Result<TestDnsServer> {
    let worker = cluster.node("worker-1").host.clone();
    let names = [("outside".to_owned(), [192, 0, 2, 9].into())].into();
    let upstream = TestDnsServer::serve(&lab.host("dns")?, "lab.example", &names)?;
    let mut resolv_conf = format!("nameserver {}\n", upstream.address().ip()).into_bytes();
    // The bug: a comment that is not UTF-8 hid all servers.
    resolv_conf.extend(b"# r\xe9seau\n");
    std::fs::write(worker.dir().join("etc/resolv.conf"), resolv_conf)?;
    cluster.start("worker-1")?;
    let dig =
        |name: &str| shell(&worker, &format!("dig +tries=1 +timeout=1 @169.254.20.10 {name}"));
    until_shown("192.0.2.9", || dig("outside.lab.example"))?;
    until_shown("status: SERVFAIL", || dig("web.default.svc.cluster.local"))?;
    // The test takes the place of one API server.
    let server =
        inside(&cluster.node("cp-2").host, async || Ok(TcpListener::bind("0.0.0.0:6443")?))?;
    server.set_nonblocking(true)?;
    let _client = inside(&worker, async || Ok(TcpStream::connect("127.0.0.1:7445")?))?;
    eventually("the connection through the worker's endpoint", || Ok(server.accept()?))?;
    Ok(upstream)
}

fn one_control_plane_node_continues(cluster: &mut LabCluster, kubectl: &Kubectl) -> Result<()> {
    ["cp-2", "cp-3"].into_iter().try_for_each(|name| cluster.kill(name))?;
    confirm(cluster, "cp-1", &plan_at(cluster, "cp-1")?)?;
    let local = kubectl.on(&cluster.node("worker-1").host);
    local.until("get nodes -o jsonpath={..metadata.name}", "cp-1 worker-1")?;
    local.until_nodes("True True")?;
    local.until("scale deployment web --replicas=1", "deployment.apps/web scaled")?;
    local.until("get deployment web -o jsonpath={.status.replicas}", "1")?;
    cluster.start("cp-2")?;
    let host = &cluster.node("cp-2").host;
    eventually("the fence", || {
        ensure!(host.dir().join("state/fenced").exists() && pid(host, "musterd").is_err());
        ensure!(pid(host, "kube-apiserver").is_err() && pid(host, "kubelet").is_err());
        Ok(())
    })
}

fn pods_reach_each_other(kubectl: &Kubectl) -> Result<()> {
    let [one, other] = kubectl.deploy()?;
    let service = kubectl.run("get service web -o jsonpath={.spec.clusterIP}")?.success()?;
    let get = |host: &str| one.get(host);
    for host in [&format!("{}:8080", other.address), &service, "web"] {
        kubectl.until(&get(host), &other.name)?;
    }
    if minor()? > 20 {
        the_second_family_works(kubectl, &one, &other)?;
    }
    // A pod reaches itself through its service, and its address is not translated on the way to another.
    kubectl.until(&get("web.default.svc.cluster.local"), &one.name)?;
    until_shown(&one.address, || kubectl.run(&format!("logs {}", other.name)))
}

fn the_second_family_works(kubectl: &Kubectl, one: &Pod, other: &Pod) -> Result<()> {
    let second = |object: &str, path: &str| {
        kubectl.run(&format!("get {object} -o jsonpath={{{path}}}"))?.success()
    };
    kubectl
        .run(r#"patch service web -p {"spec":{"ipFamilyPolicy":"RequireDualStack"}}"#)?
        .success()?;
    let pod = second(&format!("pod {}", other.name), ".status.podIPs[1].ip")?;
    let service = second("service web", ".spec.clusterIPs[1]")?;
    for host in [format!("[{pod}]:8080"), format!("[{service}]")] {
        kubectl.until(&one.get(&host), &other.name)?;
    }
    let lookup = format!("exec {} -- nslookup -type=aaaa web.default.svc.cluster.local.", one.name);
    until_shown(&service, || kubectl.run(&lookup))
}

/// Replaces the keys of Kubernetes. All machines lose their power in the second phase.
fn no_request_fails_during_a_rotation(cluster: &mut LabCluster) -> Result<()> {
    let key = cluster.operator.dir().join(NEW_KEY);
    let rotate = &format!("pki rotate {ALL_KEYS} --key-file {} --settle 2s --watch", key.display());
    let renewed = |cluster: &LabCluster| Kubectl::new(cluster, &["--embed", "--force"]);
    under_load(cluster, &renewed(cluster)?, rotate)?.failure(1)?;
    let kubectl = renewed(cluster)?;
    cluster.run("rollout resume")?.success()?;
    cluster.until_shown("rollout status", "disrupted")?;
    cluster.run("rollout pause")?.success()?;
    cluster.names().iter().try_for_each(|name| cluster.kill(name))?;
    cluster.start_all()?;
    cluster.until_healthy()?;
    cluster.run("rollout resume")?.success()?;
    under_load(cluster, &kubectl, "rollout status --watch")?.failure(1)?;
    let kubectl = renewed(cluster)?;
    cluster.run("rollout resume")?.success()?;
    under_load(cluster, &kubectl, "rollout status --watch")?.success()?;
    kubectl.run("get secrets --all-namespaces")?.success()?;
    kubectl.until_served()
}

/// Writes through the worker's endpoint while a line of `musterctl` runs. No request may fail, unless the line allows
/// an outage. Only etcd may drop one for each member that hands its leadership over.
pub(super) fn under_load(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    line: &str,
) -> Result<CommandOutput> {
    let local = kubectl.on(&cluster.node("worker-1").host);
    let has_outage = line.contains("--allow-outage");
    std::thread::scope(|scope| {
        let rollout = scope.spawn(|| cluster.run(line));
        let (mut requests, mut dropped, mut longest) = (0, 0, Duration::ZERO);
        let mut last_success = Instant::now();
        while !rollout.is_finished() {
            let may_fail = has_outage || is_worker_disrupted(cluster);
            let written = write(&local)?;
            let is_dropped = !may_fail && written.err.contains("due to previous leader failure");
            dropped += usize::from(is_dropped);
            ensure!(dropped <= 3, "{written:?}");
            // The endpoint is a part of the worker's `musterd`, which a rotation restarts.
            ensure!(
                written.code == Some(0) || is_dropped || may_fail || is_worker_disrupted(cluster),
                "{written:?}"
            );
            (requests, longest) = (requests + 1, longest.max(last_success.elapsed()));
            if written.code == Some(0) {
                last_success = Instant::now();
            }
        }
        report(format_args!(
            "{requests} writes during the restarts; the longest gap was {longest:?}"
        ));
        ensure!(has_outage || requests >= 10, "only {requests} requests were made");
        rollout.join().map_err(|_| anyhow!("musterctl panicked"))?
    })
}

/// Makes a write. A read would prove less: kubectl repeats it if its connection is cut.
pub(super) fn write(kubectl: &Kubectl) -> Result<CommandOutput> {
    kubectl.run(&format!("create secret generic write-{}", UNIX_EPOCH.elapsed()?.as_micros()))
}

/// Returns false without an answer: the control plane is up while the worker holds the slot.
fn is_worker_disrupted(cluster: &LabCluster) -> bool {
    let Ok(output) = cluster.run("rollout status -o json") else { return false };
    let status: Value = serde_json::from_str(&output.out).unwrap_or_default();
    let mut nodes = status["rollout"]["nodes"].as_array().into_iter().flatten();
    nodes.any(|node| node["name"] == "worker-1" && node["progress"] == "disrupted")
}
