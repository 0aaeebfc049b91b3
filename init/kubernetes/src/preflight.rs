//! Checks of a machine before any unit of Kubernetes starts on it. All problems are reported together.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, TcpListener};

use muster_types::Role;
use muster_types::kubernetes::{CONTAINERD, ClusterNetwork};
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::host::Host;
use crate::spec::LOCAL_ENDPOINT;
use crate::units;

/// Programs of the machine, each with its Debian package.
const TOOLS: [(&str, &str); 6] = [
    (CONTAINERD, "containerd"),
    ("ctr", "containerd"),
    ("containerd-shim-runc-v2", "containerd"),
    ("runc", "runc"),
    ("catatonit", "catatonit"),
    ("iptables", "iptables"),
];

/// Controllers without which kubelet does not start.
const CGROUP_CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];

/// Returns the problems of this machine, each with its remedy. Changes nothing.
pub async fn problems(
    host: &Host,
    role: Role,
    network: &ClusterNetwork,
    address: IpAddr,
) -> Vec<String> {
    if !rustix::process::geteuid().is_root() {
        return vec!["Kubernetes needs root: start musterd as root".to_owned()];
    }
    let mut found = program_problems(host, role, network).await;
    found.extend(address_problem(network, address));
    if statvfs("/var/lib").is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        found.push("/var/lib is read-only: under systemd, install the drop-in deploy/kubernetes/musterd.conf".to_owned());
    }
    let read = |path| fs::read_to_string(path).ok();
    let controllers = read("/sys/fs/cgroup/cgroup.controllers")
        .or_else(|| read("/proc/self/cgroup"))
        .unwrap_or_default();
    for needed in CGROUP_CONTROLLERS {
        if !controllers.split([' ', ':', ',', '\n']).any(|name| name == needed) {
            found.push(format!(
                "the cgroup controller {needed} is off: boot with cgroup_enable={needed}"
            ));
        }
    }
    found
}

/// Returns the ports of the units that other programs use.
pub fn port_problems(role: Role, network: &ClusterNetwork) -> Vec<String> {
    let ports = units::of_node(role, network)
        .flat_map(|unit| unit.ports.iter().map(|port| (unit.name.as_str(), *port)));
    let problem = |(unit, port)| {
        let error = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).err()?;
        Some(format!(
            "{unit} needs TCP port {port} ({error}): stop the program that `musterctl netstat` shows"
        ))
    };
    ports.chain([("the API endpoint", LOCAL_ENDPOINT.port())]).filter_map(problem).collect()
}

async fn program_problems(host: &Host, role: Role, network: &ClusterNetwork) -> Vec<String> {
    let (mut found, mut missing, mut versions) = (Vec::new(), Vec::new(), BTreeMap::new());
    for unit in units::of_node(role, network) {
        if !host.program(unit.name.as_str()).is_file() {
            missing.push(unit.name.as_str());
            continue;
        }
        match unit.version(host).await {
            Ok(version) => drop(versions.insert(unit.name.as_str(), version)),
            Err(error) => found.push(error.to_string()),
        }
    }
    missing.retain(|name| *name != CONTAINERD);
    if !missing.is_empty() {
        found.push(format!(
            "{} lacks {}: deploy/kubernetes/download.sh puts them there",
            host.binaries.display(),
            missing.join(", ")
        ));
    }
    found.extend(units::skew_problems(&versions));
    let tools = TOOLS.iter().filter(|(tool, _)| !host.program(tool).is_file());
    let plugins = ("the CNI plugins", "containernetworking-plugins");
    let plugins = (network.has_bridge && host.cni_plugins.is_none()).then_some(&plugins);
    let (names, mut packages): (Vec<_>, Vec<_>) = tools.chain(plugins).copied().unzip();
    packages.dedup();
    if !names.is_empty() {
        found.push(format!(
            "the machine lacks {} (Debian: apt install {})",
            names.join(", "),
            packages.join(" ")
        ));
    }
    found
}

/// Returns the reason why a node of Kubernetes cannot have this address.
pub fn address_problem(network: &ClusterNetwork, address: IpAddr) -> Option<String> {
    if !address.is_ipv4() || address.is_loopback() || address.is_unspecified() {
        return Some(format!(
            "Kubernetes needs an IPv4 address of a network, not {address}: see machine.network.subnets"
        ));
    }
    let subnets = [("podSubnet", network.pods), ("serviceSubnet", network.services)];
    let (field, subnet) = subnets.into_iter().find(|(_, subnet)| subnet.contains(address))?;
    Some(format!(
        "the node's address {address} is in cluster.network.{field}, {subnet}: change one of them"
    ))
}
