//! Three nodes with dual stack in three subnets, without a default route. A workload is served through changes of the
//! machines' networks.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_kubernetes::network::TUNNEL_PORT;
use muster_tests::lab::AddressFamilies;
use muster_tests::wait::until;
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, exclusive_scenario, report};
use muster_types::DEFAULT_PORT;
use serde_json::json;

use super::kubectl::{Kubectl, Pod, configure, until_ready, until_shown};
use super::machine::{minor, shell};

const HOST_PORT: &str = r#"patch deployment web -p {"spec":{"strategy":{"type":"Recreate","rollingUpdate":null},"template":{"spec":{"containers":[{"name":"web","ports":[{"containerPort":8080,"hostPort":8081}]}]}}}}"#;

/// Opens the ports of docs/reference/ports.md that were known before the tunnel.
const IPTABLES_FIREWALL: &str = "iptables -F INPUT; iptables -F FORWARD
    for rule in '-i lo' '-m conntrack --ctstate ESTABLISHED,RELATED' '-p udp --dport 50000' \
      '-p tcp -m multiport --dports 50000,10250,8081'; do iptables -A INPUT $rule -j ACCEPT; done
    iptables -P INPUT DROP; iptables -A FORWARD -j REJECT";

const NFTABLES_FIREWALL: &str = "nft 'flush ruleset; table inet filter {
    chain input { type filter hook input priority 0; policy drop; iif lo accept; ct state established accept
      meta l4proto ipv6-icmp accept; th dport { 50000, 10250 } accept; }
    chain forward { type filter hook forward priority 0; reject; }; }'";

struct Workload<'a> {
    cluster: &'a LabCluster,
    kubectl: Kubectl,
    /// One on each worker.
    pods: [Pod; 2],
}

#[test]
fn nodes_in_three_subnets_serve_a_deployment_by_name_and_repair_their_networks() {
    exclusive_scenario("kubernetes-routed", |lab| {
        // Dual stack needs 1.21.
        let families = if minor()? > 20 { AddressFamilies::Both } else { AddressFamilies::Ipv4 };
        let plan = ClusterPlan { families, ..ClusterPlan::of(1).workers(2).kubernetes() };
        let (mut cluster, router) = (LabCluster::plan(lab, &plan)?, lab.router()?);
        cluster.operator.script(&format!("ip route add 10.77.0.0/16 via {}", router.address()))?;
        for (subnet, node) in (1..).zip(cluster.nodes.values_mut()) {
            node.host.move_behind(&router, subnet)?;
        }
        let (mut document, first) = (cluster.document()?, cluster.node("cp-1").host.address());
        document["machine"]["discovery"]["static"] = json!([format!("{first}:{DEFAULT_PORT}")]);
        cluster.write_config(&cluster.config, &document)?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        kubectl.run("cordon cp-1")?.success()?;
        // For the host port.
        kubectl
            .run("label namespace default pod-security.kubernetes.io/enforce=privileged")?
            .success()?;
        eventually("the workload", || kubectl.run("apply -f web.yaml")?.success())?;
        kubectl.run(HOST_PORT)?.success()?;
        eventually("its pods", || kubectl.run("rollout status deployment web")?.success())?;
        let workload = Workload { cluster: &cluster, pods: kubectl.deploy()?, kubectl };
        workload.until_served()?;
        workload.until_mtu("1450")?;
        for (what, damage) in [
            ("a flush of nftables", "nft flush ruleset"),
            (
                "a flush of kube-proxy's table",
                "nft flush table ip kube-proxy || iptables -t nat -F OUTPUT",
            ),
            (
                "deleted links",
                "ip link del cni0; ip link del muster-vxlan; ip address del 169.254.20.10/32 dev lo",
            ),
            ("a firewall of iptables", IPTABLES_FIREWALL),
            ("a firewall of nftables", NFTABLES_FIREWALL),
        ] {
            cluster.node("worker-1").host.script(damage)?;
            let start = Instant::now();
            workload.until_served().context(what)?;
            report(format_args!("served {:.0?} after {what}", start.elapsed()));
        }
        health_names_each_broken_path(&cluster, &router)?;
        workload.a_rollout_changes_the_routing()
    });
}

impl Workload<'_> {
    /// Waits until pods reach each other, the Service by its name and a host port, and a worker reaches the Service.
    fn until_served(&self) -> Result<()> {
        let [one, other] = &self.pods;
        let worker = &self.cluster.node("worker-1").host;
        for (from, to) in [(one, other), (other, one)] {
            // Larger than a packet.
            let get = format!(
                "wget -qO- --header=x:{} http://{}:8080/hostname",
                "x".repeat(900),
                to.address
            );
            let script = format!("exec {} -- timeout 2 {get}?{}", from.name, "x".repeat(900));
            until_shown(&to.name, || self.kubectl.run(&script))?;
            until_shown("web-", || self.kubectl.run(&from.get("web")))?;
        }
        let service =
            self.kubectl.run("get service web -o jsonpath={.spec.clusterIP}")?.success()?;
        let get = |address: &str| {
            shell(worker, &format!("curl -sm 2 --noproxy '*' http://{address}/hostname"))
        };
        until_shown("web-", || get(&format!("{}:8081", worker.address())))?;
        self.pods.iter().try_for_each(|pod| until_shown(&pod.name, || get(service.trim())))
    }

    fn until_mtu(&self, mtu: &str) -> Result<()> {
        let line = |pod: &Pod| format!("exec {} -- cat /sys/class/net/eth0/mtu", pod.name);
        self.pods.iter().try_for_each(|pod| self.kubectl.until(&line(pod), mtu))
    }

    /// The pods keep running.
    fn a_rollout_changes_the_routing(&self) -> Result<()> {
        configure(self.cluster, "cluster: {network: {routing: vxlan, mtu: 1300}}")?;
        self.cluster.until_shown("config status", "config rollout")?;
        self.until_mtu("1450")?;
        self.cluster.run("config rollout --allow-outage --settle 1s --watch")?.success()?;
        self.until_mtu("1300")?;
        self.until_served()?;
        configure(self.cluster, "cluster: {network: {routing: direct}}")?;
        // The node may not have the configuration at the first restart.
        eventually("a node without routes", || {
            self.cluster.run("service restart kubelet -n worker-2")?.success()?;
            until("its problem", Duration::from_secs(20), || match self.cluster.run("status") {
                Ok(shown) if shown.out.contains("all nodes must be on one link") => Ok(()),
                other => Err(other),
            })
        })
    }
}

/// A rule against particular packets is an administrator's decision, and stays.
fn health_names_each_broken_path(cluster: &LabCluster, router: &LabHost) -> Result<()> {
    let worker = &cluster.node("worker-2").host;
    let block = |host: &LabHost, hook: &str, packets: &str| {
        host.script(&format!(
            "nft 'table ip block {{ chain {hook} {{ type filter hook {hook} priority -200; {packets} drop; }}; }}'"
        ))
    };
    block(router, "forward", &format!("ip daddr {} udp dport {TUNNEL_PORT}", worker.address()))?;
    block(worker, "input", "udp dport 53")?;
    block(worker, "output", "ip daddr 10.96.0.0/12")?;
    eventually("three broken paths", || {
        let health = cluster.run("health -o json")?;
        let parsed: serde_json::Value = serde_json::from_str(&health.out)?;
        let checks = parsed["checks"].as_array().context("no checks")?;
        for (id, part) in [
            ("pod-traffic", "from cp-1 to worker-2: no reply"),
            ("service-traffic", "worker-2 asked the Service"),
            ("dns-traffic", "worker-2 asked kubernetes.default"),
        ] {
            let check = checks.iter().find(|check| check["id"] == id).context(id)?;
            let detail = check["detail"].to_string();
            ensure!(check["passed"] == false && detail.contains(part), "{check}");
        }
        Ok(())
    })?;
    for host in [router, worker] {
        host.script("nft delete table ip block")?;
    }
    cluster.until_healthy()
}
