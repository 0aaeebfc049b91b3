//! Routes, the tunnel and the packet filter in network namespaces, without a cluster.

use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use muster_kubernetes::network::{NetworkPaths, TUNNEL_PORT};
use muster_tests::lab::inside;
use muster_tests::pod_network::PodNetworkNodes;
use muster_tests::{Lab, LabHost, eventually, scenario};

/// Returns the router, and a host in each of these subnets.
fn hosts<const N: usize>(lab: &Lab, subnets: [u8; N]) -> Result<(LabHost, Vec<LabHost>)> {
    let (router, mut hosts) = (lab.router()?, Vec::new());
    for subnet in subnets {
        let mut host = lab.host(&format!("n{}", hosts.len()))?;
        host.move_behind(&router, subnet)?;
        hosts.push(host);
    }
    Ok((router, hosts))
}

/// Waits until the probes of a node find this problem, or none.
fn until_probed(host: &LabHost, paths: &NetworkPaths, problem: Option<&str>) -> Result<()> {
    eventually("the probes", || {
        let broken = inside(host, async || Ok(paths.probe().await))?.pods;
        let found = broken.values().next();
        ensure!(
            problem.map_or(found.is_none(), |part| found.is_some_and(|all| all.contains(part))),
            "{broken:?}"
        );
        Ok(())
    })
}

#[test]
fn pods_of_both_families_cross_a_router_of_ipv6_and_a_narrow_path_is_named() {
    scenario("tunnel-ipv6", |lab| {
        let (router, hosts) = hosts(lab, [1, 2])?;
        let nodes = PodNetworkNodes::new(vec!["fd77:1::2".parse()?, "fd77:2::3".parse()?]);
        let paths = nodes.apply(0, &hosts[0])?;
        until_probed(&hosts[0], &paths, Some("through VXLAN"))?;
        nodes.apply(1, &hosts[1])?;
        until_probed(&hosts[0], &paths, None)?;
        ensure!(hosts[0].script("ip link show cni0")?.contains("mtu 1430"));
        router.script(
            "nft 'add chain ip6 router forward { type filter hook forward priority 0; }
                  add rule ip6 router forward meta length > 1400 drop'",
        )?;
        until_probed(&hosts[0], &paths, Some("packets of 1430 bytes"))
    });
}

#[test]
fn one_pass_repairs_any_damage_and_a_second_changes_nothing() {
    scenario("tunnel-repair", |lab| {
        let (_router, hosts) = hosts(lab, [1, 1, 2])?;
        let nodes = PodNetworkNodes::new(hosts.iter().map(LabHost::ip).collect());
        let paths: Vec<_> = (0..3).map(|at| nodes.apply(at, &hosts[at])).collect::<Result<_>>()?;
        let routes = hosts[0].script("ip route show proto 77")?;
        ensure!(routes.contains("10.240.1.0/24 via 10.77.1.3 dev eth0"), "{routes}");
        ensure!(routes.contains("10.240.2.0/24 via 10.240.2.1 dev muster-vxlan"), "{routes}");
        let state = || hosts[0].script("nft -s list ruleset; ip route; ip -6 route show proto 77");
        for damage in [
            "ip link del muster-vxlan",
            "ip link set muster-vxlan down; ip link set cni0 down",
            "ip link set muster-vxlan address 02:00:00:00:00:01 mtu 1000",
            "ip link del cni0",
            "ip address flush dev cni0; ip address flush dev muster-vxlan",
            "ip route flush proto 77; ip -6 route flush proto 77; ip route del 10.240.0.0/24",
            "ip route replace 10.240.2.0/24 via 10.77.1.254 proto 77",
            "ip neighbour flush dev muster-vxlan nud permanent",
            "bridge fdb del $(bridge fdb show dev muster-vxlan | cut -d' ' -f1 | head -1) dev muster-vxlan",
            "iptables -F; ip6tables -F; iptables -A INPUT -j REJECT; iptables -P OUTPUT DROP",
            "nft flush ruleset; nft 'add table ip host
             add chain ip host in { type filter hook input priority 0; policy drop; }
             add chain ip host out { type filter hook output priority 0; }
             add chain ip host end; add rule ip host end counter reject
             add rule ip host out ct state new jump end'",
        ] {
            hosts[0].script(damage)?;
            nodes.apply(0, &hosts[0])?;
            until_probed(&hosts[0], &paths[0], None).map_err(|error| error.context(damage))?;
            let repaired = state()?;
            ensure!(repaired.contains("10.240.0.0/24 dev cni0"), "{damage}: {repaired}");
            nodes.apply(0, &hosts[0])?;
            // The order of the tables and the carrier may change.
            let lines = |text: &str| text.lines().count();
            ensure!(lines(&state()?) == lines(&repaired), "{damage}: {repaired}\n{}", state()?);
        }
        // Nothing stays of a node that is gone, or of a subnet from before this node joined again.
        hosts[0].script("ip address add fd00:244:0:9::1/64 dev cni0")?;
        PodNetworkNodes::new(vec![hosts[0].ip()]).apply(0, &hosts[0])?;
        let left = hosts[0].script(
            "{ ip route show proto 77; ip -6 route show proto 77; } | sed /cni0/d; bridge fdb show dev muster-vxlan
             ip neighbour show dev muster-vxlan nud permanent; ip address show to fd00:244:0:9::/64",
        )?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    });
}

#[test]
fn only_members_reach_the_tunnel() {
    scenario("tunnel-members", |lab| {
        let (_router, hosts) = hosts(lab, [1, 2, 3])?;
        let nodes = PodNetworkNodes::new(vec![hosts[0].ip(), hosts[1].ip()]);
        nodes.apply(0, &hosts[0])?;
        nodes.apply(1, &hosts[1])?;
        let pod = lab.pod(&hosts[1], 1)?;
        // A socket takes the place of the device, and shows what the filter lets through.
        hosts[0].script("ip link del muster-vxlan")?;
        let to = (hosts[0].ip(), TUNNEL_PORT);
        let receiver =
            eventually("the port", || inside(&hosts[0], async || Ok(UdpSocket::bind(to)?)))?;
        receiver.set_read_timeout(Some(Duration::from_secs(2)))?;
        for sender in [&pod, &hosts[2], &hosts[1]] {
            let any = IpAddr::from([0; 4]);
            inside(sender, async || {
                Ok(UdpSocket::bind((any, 0))?.send_to(sender.name().as_bytes(), to)?)
            })?;
        }
        let (mut buffer, mut senders) = ([0; 2048], Vec::new());
        while let Ok(length) = receiver.recv(&mut buffer) {
            senders.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
        ensure!(senders == ["n1"], "{senders:?}");
        Ok(())
    });
}

#[test]
fn a_firewall_is_opened_towards_pods_for_members_and_replies_but_not_for_a_neighbour() {
    let nftables = "nft 'table inet host { chain out { type filter hook forward priority 0; policy drop; }; }'";
    for firewall in ["iptables -P FORWARD DROP", nftables] {
        scenario("firewall-sources", |lab| {
            let (_router, hosts) = hosts(lab, [1, 1, 1])?;
            let [node, member, neighbour] = &hosts[..] else { unreachable!() };
            let mut nodes = PodNetworkNodes::new(vec![node.ip(), member.ip()]);
            node.script(firewall)?;
            neighbour.script(&format!("ip route add 10.240.0.0/24 via {}", node.ip()))?;
            nodes.confines_pods = false;
            nodes.apply(0, node)?;
            nodes.apply(1, member)?;
            let (pod, other_pod) = (lab.pod(node, 0)?, lab.pod(member, 1)?);
            let listen = |host| inside(host, async || Ok(TcpListener::bind("0.0.0.0:80")?));
            let _servers = (listen(&pod)?, listen(neighbour)?);
            let connects = |from, to: IpAddr| {
                let limit = Duration::from_secs(2);
                inside(from, async || {
                    Ok(TcpStream::connect_timeout(&(to, 80).into(), limit).is_ok())
                })
            };
            let address = IpAddr::from([10, 240, 0, 2]);
            ensure!(connects(neighbour, address)?, "the rule from before level 6 is missing");
            nodes.confines_pods = true;
            nodes.apply(0, node)?;
            ensure!(!connects(neighbour, address)?, "{firewall}: a neighbour reaches a pod");
            for (from, to) in [(member, address), (&other_pod, address), (&pod, neighbour.ip())] {
                ensure!(connects(from, to)?, "{firewall}: {} does not reach {to}", from.name());
            }
            Ok(())
        });
    }
}
