//! A pod that takes the addresses of another one, on a real bridge with the rendered tables. No Kubernetes runs.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_kubernetes::api::watch::WatchedResource as _;
use muster_kubernetes::network::BridgePort;
use muster_kubernetes::policy::{Lease, LeaseHolder, NetworkPolicy, Pod, PolicyInputs, render};
use muster_tests::lab::{Lab, inside};
use muster_tests::pod_network::PodNetworkNodes;
use muster_tests::{LabHost, eventually, scenario};
use serde_json::json;

/// Pod N has the Nth of these names, and the number N + 2 in its addresses. Only `friend` may reach `server`.
const PODS: [&str; 3] = ["server", "friend", "forger"];

fn addresses(pod: usize) -> Result<[IpAddr; 2]> {
    Ok([format!("10.240.0.{}", pod + 2).parse()?, format!("fd00:244::{}", pod + 2).parse()?])
}

fn mac(pod: usize) -> String {
    format!("02:00:00:00:00:0{}", pod + 2)
}

#[test]
fn a_pod_can_neither_send_nor_receive_as_another() {
    scenario("network-policy-forgery", |lab| {
        let node = lab.host("node")?;
        PodNetworkNodes::new(vec![node.ip()]).apply(0, &node)?;
        let pods: Vec<_> =
            (0..PODS.len()).map(|pod| attach(lab, &node, pod)).collect::<Result<_>>()?;
        let ([server, friend, forger], table) =
            ([&pods[0], &pods[1], &pods[2]], render(&inputs()?));
        let load = |script: &str| {
            let file = node.dir().join("script.nft");
            std::fs::write(&file, script)?;
            node.script(&format!("nft -f {}; conntrack -F", file.display()))
        };
        load(&table.script)?;
        let pairs = addresses(1)?.into_iter().zip(addresses(0)?).collect::<Vec<_>>();
        for (stolen, target) in &pairs {
            eventually("the friend", || {
                arrives((friend, *stolen), (server, *target))?.then_some(()).context("lost")
            })?;
            forger.script(&format!("ip address add {stolen} dev eth0 {}", nodad(*stolen)))?;
            forger.script(&format!("ip neighbour replace {target} lladdr {} dev eth0", mac(0)))?;
            ensure!(
                arrives((forger, *stolen), (server, *target))?,
                "without the bindings, {stolen} is safe"
            );
        }
        load(&table.bindings)?;
        for &(stolen, target) in &pairs {
            ensure!(!arrives((forger, stolen), (server, target))?, "it sends as {stolen}");
            // Only the forger answers the search for the address.
            friend.script(&format!("ip address del {stolen}/{} dev eth0", bits(stolen)))?;
            server.script("ip neighbour flush dev eth0")?;
            ensure!(!arrives((server, target), (forger, stolen))?, "it receives as {stolen}");
            friend.script(&format!(
                "ip address add {stolen}/{} dev eth0 {}",
                bits(stolen),
                nodad(stolen)
            ))?;
            eventually("the friend", || {
                arrives((friend, stolen), (server, target))?.then_some(()).context("lost")
            })?;
        }
        let own = addresses(2)?[0];
        ensure!(
            arrives((forger, own), (&node, [10, 240, 0, 1].into()))?,
            "its own address is closed"
        );
        forger.script(&format!("ip link set eth0 address {}", mac(1)))?;
        ensure!(
            !arrives((forger, own), (&node, [10, 240, 0, 1].into()))?,
            "it sends with another MAC address"
        );
        let learned = node.script("bridge fdb show br cni0; ip -d link show cni0")?;
        ensure!(learned.contains(&format!("{} dev veth1", mac(1))), "{learned}");
        ensure!(learned.contains("no_linklocal_learn 1"), "{learned}");
        Ok(())
    });
}

fn bits(address: IpAddr) -> u8 {
    if address.is_ipv6() { 64 } else { 24 }
}

fn nodad(address: IpAddr) -> &'static str {
    if address.is_ipv6() { "nodad" } else { "" }
}

fn attach(lab: &Lab, node: &LabHost, pod: usize) -> Result<LabHost> {
    let (host, [v4, v6]) = (lab.host(PODS[pod])?, addresses(pod)?);
    host.script("ip link del eth0")?;
    node.script(&format!(
        "ip link add veth{pod} mtu 1450 type veth peer name eth0 mtu 1450 address {} netns {}
         ip link set veth{pod} master cni0 up",
        mac(pod),
        host.namespace_path().display()
    ))?;
    host.script(&format!(
        "ip link set eth0 up; ip address add {v4}/24 dev eth0; ip address add {v6}/64 dev eth0 nodad"
    ))?;
    Ok(host)
}

fn inputs() -> Result<PolicyInputs> {
    let named = |name: &str| json!({"matchLabels": {"name": name}});
    let spec = json!({"podSelector": named("server"), "ingress": [{"from": [{"podSelector": named("friend")}]}]});
    let mut inputs = PolicyInputs {
        node: "n0".to_owned(),
        policies: [(("x".to_owned(), "p".to_owned()), NetworkPolicy::read(&json!({"spec": spec})))]
            .into(),
        ..PolicyInputs::default()
    };
    for (pod, name) in PODS.into_iter().enumerate() {
        let (namespace, name) = ("x".to_owned(), name.to_owned());
        let object = json!({"metadata": {"labels": {"name": name}}, "spec": {"nodeName": "n0"}});
        inputs.pods.insert((namespace.clone(), name.clone()), Pod::read(&object));
        let interfaces =
            json!([{"name": "cni0"}, {"name": format!("veth{pod}")}, {"mac": mac(pod)}]);
        let port = BridgePort::read(&json!({"result": {"interfaces": interfaces}}));
        let lease = Lease {
            attachment: name.clone(),
            holder: LeaseHolder::Pod { namespace, name, uid: None },
            port,
        };
        inputs.leases.extend(addresses(pod)?.map(|address| (address, lease.clone())));
    }
    Ok(inputs)
}

/// Returns true if a datagram from the first host and address reaches the second.
fn arrives(from: (&LabHost, IpAddr), to: (&LabHost, IpAddr)) -> Result<bool> {
    let bind =
        |(host, address)| inside(host, async || Ok(UdpSocket::bind(SocketAddr::new(address, 0))?));
    let receiver = bind(to)?;
    receiver.set_read_timeout(Some(Duration::from_secs(2)))?;
    bind(from)?.send_to(b"x", receiver.local_addr()?)?;
    Ok(receiver.recv(&mut [0]).is_ok())
}
