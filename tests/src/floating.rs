//! A floating address of the API in the lab.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use anyhow::{Result, ensure};

use crate::ctl::CommandOutput;
use crate::lab::inside;
use crate::{Lab, LabCluster, LabHost, eventually};

/// Addresses of the lab's subnets that no host has.
pub const FLOATING_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 250));
pub const FLOATING_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x250));

/// Applies a configuration with these items of `machine.network.interfaces`, and further lines.
pub fn apply(cluster: &LabCluster, items: &str, more: &str) -> Result<CommandOutput> {
    let file = cluster.operator.dir().join("floating.yaml");
    std::fs::write(&file, format!("machine: {{network: {{interfaces: [{items}]}}}}\n{more}"))?;
    cluster.ctl(&["config", "apply", "-f", &file.display().to_string(), "--yes"])
}

/// Returns true if the host's kernel has the address.
pub fn has_address(host: &LabHost, address: IpAddr) -> Result<bool> {
    inside(host, async || Ok(UdpSocket::bind((address, 0)).is_ok()))
}

/// Waits until exactly one node has the address, and is not the excluded one. Returns its name.
pub fn until_held(cluster: &LabCluster, address: IpAddr, excluded: Option<&str>) -> Result<String> {
    eventually(&format!("one holder of {address}"), || {
        let mut holders = Vec::new();
        for (name, node) in &cluster.nodes {
            holders.extend(has_address(&node.host, address)?.then(|| name.clone()));
        }
        ensure!(holders.len() == 1 && excluded != Some(&holders[0]), "{holders:?}");
        Ok(holders.remove(0))
    })
}

/// Cuts a machine off and kills it, until [`Lab::heal`]. A machine without power resets no connection.
pub fn cut_power(lab: &Lab, cluster: &mut LabCluster, name: &str) -> Result<()> {
    let others = cluster.nodes.iter().filter(|(other, _)| *other != name);
    let others: Vec<_> = others.map(|(_, node)| &node.host).chain([&cluster.operator]).collect();
    lab.partition(&[&cluster.node(name).host], &others)?;
    cluster.kill(name)
}
