//! Random objects, their table in a real kernel, and a packet for each flow. No Kubernetes runs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;

use anyhow::{Context as _, Result, ensure};
use muster_kubernetes::api::watch::{WatchedObjects, WatchedResource};
use muster_kubernetes::policy::{Lease, LeaseHolder, PolicyInputs, render};
use muster_tests::ctl::output_of;
use muster_tests::lab::{Lab, inside};
use muster_tests::{LabHost, eventually, scenario};
use muster_types::Subnet;
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, sendto, socket};
use serde_json::{Value, json};

use super::evaluator::{Flow, Objects, addresses, list};
use super::generator::{Generator, NAMESPACES, PROTOCOLS};

const SEEDS: u64 = 40;

/// The subnets of the pods of the node, and those of another one.
const NEAR: [&str; 2] = ["10.244.0.0/24", "fd00:244::/64"];
const FAR: [&str; 2] = ["10.244.1.0/24", "fd00:244:0:1::/64"];

/// The node's own addresses, the first of which is that of DNS.
const OWN: [&str; 3] = ["169.254.20.10", "10.244.0.1", "fd00:244::1"];

/// Addresses outside of the cluster, and ones of the node's subnets that no known pod has.
const OUTSIDE: [&str; 2] = ["192.0.2.1", "2001:db8::1"];
const UNKNOWN: [&str; 2] = ["10.244.0.99", "fd00:244::99"];

/// Records the source ports of the packets before and after the filter.
const OBSERVER: &str = "add table inet observer; delete table inet observer
table inet observer {
  set arrived { type inet_service; flags dynamic; }
  set passed { type inet_service; flags dynamic; }
  chain before { type filter hook prerouting priority 0; meta l4proto { 6, 17, 132 } add @arrived { th sport }; }
  chain routed { type filter hook forward priority 100; meta l4proto { 6, 17, 132 } add @passed { th sport } drop; }
  chain local { type filter hook input priority 100; meta l4proto { 6, 17, 132 } add @passed { th sport } drop; }
}
";

#[test]
fn the_kernel_agrees_with_the_evaluator_on_random_policies() {
    scenario("network-policy-packets", |lab| {
        let node = TestNode::new(lab)?;
        let mut verdicts = [0; 2];
        for seed in 0..SEEDS {
            let objects = objects(seed);
            let table = render(&inputs(&objects));
            ensure!(table.problems.is_empty(), "{:?}", table.problems);
            let flows = flows(&objects);
            let passed = node.passed(&table.script, &flows)?;
            let mut with_dns = objects.clone();
            with_dns.pods.push(core_dns());
            for (flow, has_passed) in flows.into_iter().zip(passed) {
                let is_query = flow.port == 53 && flow.protocol != "SCTP";
                ensure!(
                    has_passed == is_expected(if is_query { &with_dns } else { &objects }, flow),
                    "seed {seed}: {flow:?} has passed: {has_passed}\n{}\n{}\n{}",
                    json!(objects.pods),
                    json!(objects.policies),
                    table.script
                );
                verdicts[usize::from(has_passed)] += 1;
            }
            node.load(&table.fallback)?;
        }
        ensure!(verdicts.iter().all(|count| *count > 500 * SEEDS), "one-sided: {verdicts:?}");
        Ok(())
    });
}

fn parsed<const N: usize>(texts: [&str; N]) -> [IpAddr; N] {
    texts.map(|text| text.parse().expect("an address"))
}

/// Returns true for an address on the node's bridge.
fn is_near(address: IpAddr) -> bool {
    let is_in = |subnet: &&str| subnet.parse::<Subnet>().is_ok_and(|all| all.contains(address));
    NEAR.iter().any(is_in) && !parsed(OWN).contains(&address)
}

/// The other node filters for its own pods.
fn is_expected(objects: &Objects, flow: Flow) -> bool {
    !parsed(UNKNOWN).iter().any(|unknown| [flow.from, flow.to].contains(unknown))
        && (!is_near(flow.from) || objects.lets_out(flow))
        && (!is_near(flow.to) || objects.lets_in(flow))
}

/// The pod that the built-in DNS stands for.
fn core_dns() -> Value {
    let ports = [("dns", "UDP"), ("dns-tcp", "TCP")];
    let ports = ports
        .map(|(name, protocol)| json!({"name": name, "protocol": protocol, "containerPort": 53}));
    json!({
        "metadata": {"namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}},
        "spec": {"containers": [{"ports": ports}]},
        "status": {"podIPs": [{"ip": OWN[0]}]},
    })
}

fn objects(seed: u64) -> Objects {
    let mut random = Generator::new(seed);
    let namespaces = NAMESPACES.into_iter().chain(["kube-system"]);
    let namespaces = namespaces
        .map(|name| json!({"metadata": {"name": name, "labels": random.labels()}}))
        .collect();
    let pod = |number: u8| {
        let (node, subnet) = if number < 6 { ("near", 0) } else { ("far", 1) };
        let ips = [format!("10.244.{subnet}.{number}"), format!("fd00:244:0:{subnet}::{number}")];
        json!({
            "metadata": {"namespace": random.pick(&NAMESPACES), "name": format!("pod-{number}"), "labels": random.labels()},
            "spec": {"nodeName": node, "hostNetwork": number == 9, "containers": [{"ports": random.container_ports()}]},
            "status": {"podIPs": ips.map(|ip| json!({"ip": ip}))},
        })
    };
    let pods: Vec<_> = (2..10).map(pod).collect();
    let known: Vec<_> = pods.iter().flat_map(addresses).chain(parsed(OUTSIDE)).collect();
    Objects { namespaces, pods, policies: random.policies(&known) }
}

fn key(object: &Value) -> (String, String) {
    ["namespace", "name"]
        .map(|key| object["metadata"][key].as_str().unwrap_or_default().to_owned())
        .into()
}

fn inputs(objects: &Objects) -> PolicyInputs {
    fn read<T: WatchedResource>(all: &[Value]) -> WatchedObjects<T> {
        all.iter().map(|object| (key(object), T::read(object))).collect()
    }
    let leases = objects.pods.iter().flat_map(|pod| {
        let (namespace, name) = key(pod);
        let lease = Lease {
            attachment: name.clone(),
            holder: LeaseHolder::Pod { namespace, name, uid: None },
            port: None,
        };
        addresses(pod)
            .filter(|address| is_near(*address))
            .map(move |address| (address, lease.clone()))
    });
    let subnets = [("near", NEAR), ("far", FAR)].map(|(node, subnets)| {
        (
            node.to_owned(),
            subnets.iter().flat_map(|text| text.parse::<Subnet>()).collect::<Vec<_>>(),
        )
    });
    PolicyInputs {
        node: "near".to_owned(),
        policies: read(&objects.policies),
        pods: read(&objects.pods),
        namespaces: read(&objects.namespaces),
        subnets: subnets.into(),
        leases: leases.collect(),
        dns: parsed([OWN[0]]).into(),
    }
}

/// Returns all flows from or to the node's bridge.
fn flows(objects: &Objects) -> Vec<Flow> {
    let others = parsed(OUTSIDE).into_iter().chain(parsed(UNKNOWN));
    let sources: Vec<_> = objects.pods.iter().flat_map(addresses).chain(others).collect();
    let mut flows = Vec::new();
    for &from in &sources {
        let targets = sources.iter().copied().chain(parsed(OWN));
        for to in
            targets.filter(|to| to.is_ipv6() == from.is_ipv6() && (is_near(from) || is_near(*to)))
        {
            for protocol in PROTOCOLS {
                flows.extend([53, 80, 81, 82].map(|port| Flow { from, to, protocol, port }));
            }
        }
    }
    flows
}

/// A router between a host that sends for its pods, and one that sends for all others.
struct TestNode {
    host: LabHost,
    /// Raw sockets of the others and of the pods, for each family.
    senders: Vec<[OwnedFd; 2]>,
}

impl TestNode {
    fn new(lab: &Lab) -> Result<Self> {
        // Without ARP, a frame goes to the address of the link itself.
        let up = |link: &str| format!("ip link set {link} address 02:00:00:00:00:01 arp off up");
        let default = |link: &str| {
            format!("ip route replace default dev {link}; ip -6 route replace default dev {link}")
        };
        let host = lab.host("node")?;
        sh(&host, "ip link set eth0 down; cd /proc/sys/net; echo 0 | tee ipv4/conf/*/rp_filter")?;
        sh(&host, "cd /proc/sys/net; echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding")?;
        let mut senders = Vec::new();
        for link in ["out0", "cni0"] {
            let sender = lab.host(link)?;
            let path = sender.namespace_path();
            sh(
                &host,
                &format!(
                    "ip link add {link} type veth peer name link0 netns {}; {}",
                    path.display(),
                    up(link)
                ),
            )?;
            let source = "ip address add fd99::1 dev link0 nodad";
            sh(
                &sender,
                &format!("ip link set eth0 down; {}; {source}; {}", up("link0"), default("link0")),
            )?;
            let raw = |family| socket(family, SocketType::RAW, Some(ipproto::RAW));
            senders.push(inside(&sender, async || {
                Ok([raw(AddressFamily::INET)?, raw(AddressFamily::INET6)?])
            })?);
        }
        let own = OWN.map(|address| format!("ip address add {address} dev lo;")).concat();
        let routes = NEAR.map(|subnet| format!("ip route add {subnet} dev cni0;")).concat();
        sh(&host, &format!("{own} {routes} {}", default("out0")))?;
        Ok(Self { host, senders })
    }

    fn load(&self, script: &str) -> Result<()> {
        let file = self.host.dir().join("script.nft");
        std::fs::write(&file, script)?;
        output_of(self.host.client("nft").arg("-f").arg(file))?.success().map(drop)
    }

    /// Returns for each flow whether its packet passes this table. The source port is the number of the flow.
    fn passed(&self, script: &str, flows: &[Flow]) -> Result<Vec<bool>> {
        self.load(&format!("{script}{OBSERVER}"))?;
        let numbered = || flows.iter().zip(1..u16::MAX);
        eventually("every packet to arrive", || {
            for (flow, number) in numbered() {
                let socket =
                    &self.senders[usize::from(is_near(flow.from))][usize::from(flow.to.is_ipv6())];
                sendto(
                    socket,
                    &packet(*flow, number)?,
                    SendFlags::empty(),
                    &SocketAddr::new(flow.to, 0),
                )?;
            }
            let arrived = self.recorded("arrived")?.len();
            ensure!(arrived == flows.len(), "{arrived} of {}", flows.len());
            Ok(())
        })?;
        let passed = self.recorded("passed")?;
        Ok(numbered().map(|(_, number)| passed.contains(&u64::from(number))).collect())
    }

    fn recorded(&self, set: &str) -> Result<BTreeSet<u64>> {
        let listed = output_of(
            self.host.client("nft").args(["-j", "list", "set", "inet", "observer", set]),
        )?
        .json()?;
        Ok(list(&listed["nftables"][1]["set"]["elem"]).iter().filter_map(Value::as_u64).collect())
    }
}

fn sh(host: &LabHost, script: &str) -> Result<()> {
    output_of(host.command("sh").args(["-ec", script]))?.success().map(drop)
}

/// Returns the header of IP, and 20 bytes that begin with the ports.
fn packet(flow: Flow, source_port: u16) -> Result<Vec<u8>> {
    let protocol = [6, 17, 132]
        [PROTOCOLS.iter().position(|name| *name == flow.protocol).context("protocol")?];
    let header = match (flow.from, flow.to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            [&[0x45, 0, 0, 40, 0, 0, 0, 0, 64, protocol, 0, 0][..], &from.octets(), &to.octets()]
                .concat()
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            [&[0x60, 0, 0, 0, 0, 20, protocol, 64][..], &from.octets(), &to.octets()].concat()
        }
        _ => anyhow::bail!("two families"),
    };
    Ok([&header[..], &source_port.to_be_bytes(), &flow.port.to_be_bytes(), &[0; 16]].concat())
}
