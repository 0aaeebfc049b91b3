//! The pod network without a cluster: its throughput next to a hand-made VXLAN link, and the cost of its routes.

use std::io::{self, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use muster_kubernetes::network::FirewallState;
use muster_tests::lab::inside;
use muster_tests::pod_network::PodNetworkNodes;
use muster_tests::{Lab, LabHost};

use super::BenchRun;
use super::measurement::{Measurement, Samples};

/// Duration of one transfer.
const TRANSFER: Duration = Duration::from_secs(1);

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    throughput(bench)?;
    let (small, large) = (routes(bench, 100)?, routes(bench, 1000)?);
    let what = ("time of a check for 1,000 Nodes, relative to 100", "musterd");
    bench.report.add(Measurement::one(what, "times", large / small, 1).at_most(12.0, "about 10"));
    Ok(())
}

/// Each subject has two nodes behind a router, and a pod on each. Their transfers alternate.
fn throughput(bench: &mut BenchRun) -> Result<()> {
    let subjects = ["musterd", "hand-made VXLAN", "hand-made VXLAN with NAT"];
    let mut labs = Vec::new();
    for subject in subjects {
        let lab = Lab::new()?;
        let (router, mut nodes) = (lab.router()?, [lab.host("n0")?, lab.host("n1")?]);
        (1..).zip(&mut nodes).try_for_each(|(subnet, node)| node.move_behind(&router, subnet))?;
        let network = PodNetworkNodes::new(nodes.iter().map(LabHost::ip).collect());
        for own in 0..2 {
            if subject == "musterd" {
                network.apply(own, &nodes[own])?;
            } else {
                by_hand(&nodes, own, subject.ends_with("NAT"))?;
            }
        }
        let pods = [lab.pod(&nodes[0], 0)?, lab.pod(&nodes[1], 1)?];
        labs.push((pods, Samples::default(), lab));
    }
    for _ in 0..bench.amount(15, 3) {
        for (pods, samples, _) in &mut labs {
            samples.push(transfer(pods)?);
        }
    }
    let ours = labs[0].1.percentile(50);
    for (subject, (_, samples, _)) in subjects.into_iter().zip(&labs) {
        let what = ("pod to pod across a router, one TCP connection", subject);
        bench.report.add(Measurement::spread(what, "Gbit/s", samples, 95));
        if subject != "musterd" {
            let loss = 100.0 * (1.0 - ours / samples.percentile(50));
            let what = ("musterd's throughput is lower by", subject);
            bench.report.add(Measurement::one(what, "%", loss, samples.len()).at_most(5.0, "5 %"));
        }
    }
    Ok(())
}

/// `has_nat`: connections are tracked, also on the bridge, as kube-proxy needs it.
fn by_hand(nodes: &[LabHost; 2], own: usize, has_nat: bool) -> Result<()> {
    let other = 1 - own;
    let (local, remote) = (nodes[own].address(), nodes[other].address());
    nodes[own].script(&format!(
        "echo 1 >/proc/sys/net/ipv4/ip_forward
         echo {} >/proc/sys/net/bridge/bridge-nf-call-iptables
         ip link add cni0 up type bridge; ip address add 10.240.{own}.1/24 dev cni0
         ip link add vx0 mtu 1450 up type vxlan id 1 local {local} remote {remote} dstport 4789
         ip address add 192.168.0.1{own}/24 dev vx0
         ip route add 10.240.{other}.0/24 via 192.168.0.1{other}",
        u8::from(has_nat)
    ))?;
    if has_nat {
        let rule = "POSTROUTING -s 10.240.0.0/12 ! -d 10.240.0.0/12 -j MASQUERADE";
        nodes[own].script(&format!("iptables -t nat -A {rule}"))?;
    }
    Ok(())
}

/// Returns gigabits per second.
fn transfer([from, to]: &[LabHost; 2]) -> Result<f64> {
    let listener = inside(to, async || Ok(TcpListener::bind("10.240.1.2:0")?))?;
    let address = listener.local_addr()?;
    let mut sender =
        inside(from, async || Ok(TcpStream::connect_timeout(&address, 5 * TRANSFER)?))?;
    let (mut receiver, start) =
        (io::BufReader::with_capacity(1 << 20, listener.accept()?.0), Instant::now());
    let drain = std::thread::spawn(move || io::copy(&mut receiver, &mut io::sink()));
    let (block, mut blocks) = (vec![0; 1_000_000], 0_u32);
    while start.elapsed() < TRANSFER {
        sender.write_all(&block)?;
        blocks += 1;
    }
    drop(sender);
    drain.join().map_err(|_| anyhow!("the receiver panicked"))??;
    Ok(f64::from(blocks) * 0.008 / start.elapsed().as_secs_f64())
}

/// Measures one node among this many, all behind the tunnel. Returns the milliseconds of a check.
fn routes(bench: &mut BenchRun, count: u16) -> Result<f64> {
    let lab = Lab::new()?;
    let host = lab.host("n0")?;
    let others =
        (1..count).map(u16::to_be_bytes).map(|[high, low]| IpAddr::from([10, 78, high, low]));
    let nodes = PodNetworkNodes::new([host.ip()].into_iter().chain(others).collect());
    nodes.apply(0, &host)?;
    let (mut plans, mut checks, times) =
        (Samples::default(), Samples::default(), bench.amount(30, 5));
    inside(&host, async || {
        for _ in 0..times {
            let start = Instant::now();
            let plan = nodes.plan(0)?;
            plans.push_millis(start.elapsed());
            let start = Instant::now();
            plan.configure(&FirewallState::default())?;
            checks.push_millis(start.elapsed());
        }
        Ok(())
    })?;
    for (what, samples) in [("plan", &plans), ("check against the kernel", &checks)] {
        let what = (format!("routes to {count} Nodes with dual stack: {what}"), "musterd");
        bench.report.add(Measurement::spread(what, "ms", samples, 95));
    }
    Ok(checks.percentile(50))
}
