//! Checks of a machine before any unit of Kubernetes starts on it. All problems are reported together.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener};
use std::path::Path;

use muster_types::kubernetes::{CONTAINERD, ClusterNetwork, KUBELET};
use muster_types::{Role, Subnet};
use muster_units::facts::{self, AddressKind, is_container_interface};
use muster_units::units::version_rules::containerd_warning;
use rustix::fs::{StatVfsMountFlags, statvfs};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

use crate::host::{KubernetesHost, other_networks};
use crate::kernel_features::kernel_problems;
use crate::minors::DUAL_STACK;
use crate::network::filter_of;
use crate::spec::{DNS_ADDRESSES, LOCAL_ENDPOINT, NodeSpec};
use crate::{program, units};

/// Programs of Muster's own container runtime, each with its Debian package.
const RUNTIME_TOOLS: [(&str, &str); 5] = [
    (CONTAINERD, "containerd"),
    ("ctr", "containerd"),
    ("containerd-shim-runc-v2", "containerd"),
    ("runc", "runc"),
    ("catatonit", "catatonit"),
];

/// Controllers without which kubelet does not start.
const CGROUP_CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];

/// Returns the problems of this machine, each with its remedy. Changes nothing.
pub async fn problems(
    host: &KubernetesHost,
    role: Role,
    network: &ClusterNetwork,
    address: IpAddr,
) -> Vec<String> {
    if !rustix::process::geteuid().is_root() {
        return vec!["Kubernetes needs root: start musterd as root".to_owned()];
    }
    let mut found = program_problems(host, role, network).await;
    found.extend(address_problem(network, address));
    found.extend(runtime_problems(host, network));
    if statvfs("/var/lib").is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        found.push("/var/lib is read-only: under systemd, run `musterd install` again".to_owned());
    }
    let controllers = read_lossy("/sys/fs/cgroup/cgroup.controllers")
        .or_else(|| read_lossy("/proc/self/cgroup"))
        .unwrap_or_default();
    found.extend(cgroup_problems(&controllers));
    found.extend(kernel_problems(host, network, Path::new("/")).await);
    found
}

/// Asks the programs for their versions, so that [`problems`] and the starts of the units need not. It runs one at a
/// time, which leaves the other cores to the search for a cluster.
pub async fn read_versions(host: &KubernetesHost, role: Role, network: &ClusterNetwork) {
    let all: Vec<_> = units::of_node(role, network).collect();
    for unit in all {
        if host.runs(unit.name.as_str()) {
            unit.version(host).await.ok(); // `problems` reports a failure
        }
    }
}

/// Returns a warning if containerd is older than it recommends for this kubelet, or that is newer than Muster knows.
pub async fn version_warning(host: &KubernetesHost) -> Option<String> {
    let kubelet = units::version_in(host, Some(host.release.clone())).await.ok()?;
    let containerd = units::containerd_version(host).await;
    containerd
        .and_then(|found| containerd_warning(found, kubelet))
        .or_else(|| units::unknown_minor_warning(kubelet))
}

/// `controllers`: the text of `cgroup.controllers`, or with cgroup v1 of `/proc/self/cgroup`.
fn cgroup_problems(controllers: &str) -> impl Iterator<Item = String> {
    let is_off =
        |needed: &&str| !controllers.split([' ', ':', ',', '\n']).any(|name| name == *needed);
    let problem =
        |name| format!("the cgroup controller {name} is off: boot with cgroup_enable={name}");
    CGROUP_CONTROLLERS.into_iter().filter(is_off).map(problem)
}

/// Returns a warning if the machine has swap.
pub fn swap_warning() -> Option<&'static str> {
    swap_problem(&read_lossy("/proc/swaps")?)
}

/// Reads a table of the kernel. The paths in it need not be UTF-8.
fn read_lossy(path: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

/// `table`: the text of `/proc/swaps`, whose first line names the columns.
fn swap_problem(table: &str) -> Option<&'static str> {
    let has_swap = table.lines().count() > 1;
    has_swap.then_some("swap is on, so keys and Secrets may reach the disk: turn it off with `swapoff -a`, or encrypt it")
}

/// Returns the problems that no unit fails on, each with its remedy. `spec`: `None` until the units are started.
/// May block.
pub fn warnings(spec: Option<&NodeSpec>) -> Vec<String> {
    let links = spec.map(|spec| link_problems(&spec.network, spec.address, &link_addresses()));
    links.into_iter().flatten().chain(swap_warning().map(str::to_owned)).collect()
}

/// Returns the name of each interface, and its addresses with their prefix lengths.
fn link_addresses() -> Vec<(String, Vec<String>)> {
    let all = muster_machine::interfaces().into_iter().flatten();
    all.map(|one| (one.name, one.addresses)).collect()
}

/// Returns the networks of the machine that overlap one of Kubernetes. Interfaces for containers do not count.
fn link_problems(
    network: &ClusterNetwork,
    address: IpAddr,
    interfaces: &[(String, Vec<String>)],
) -> Vec<String> {
    let is_node = |text: &String| text.starts_with(&format!("{address}/"));
    let overlaps = |name: &str, text: &String| {
        let (own, bits) = text.split_once('/')?;
        let link = network_of(own.parse().ok()?, bits.parse().ok()?)?;
        // Another pod network gives addresses of pods to interfaces of any name.
        let pods = network.pod_subnets().filter(|pods| network.has_bridge || !pods.covers(&link));
        let other = pods.chain(network.service_subnets()).find(|one| link.overlaps(one))?;
        // `address_problem` reports the node's address in a smaller network.
        (link.covers(&other) || !is_node(text)).then(|| {
            format!(
                "the machine's network {link} on {name} overlaps {other}: choose another podSubnet or \
                 serviceSubnet in cluster.network, or once Kubernetes has started, another network for the machine"
            )
        })
    };
    let mut found = Vec::new();
    for (name, addresses) in interfaces {
        if addresses.iter().any(is_node) || name != "lo" && !is_container_interface(name) {
            found.extend(addresses.iter().filter_map(|text| overlaps(name, text)));
        }
    }
    found
}

/// Returns the address families without NAT, if the built-in pod network or kube-proxy needs it.
async fn nat_problems(host: &KubernetesHost, network: &ClusterNetwork) -> Vec<String> {
    let mut found = Vec::new();
    let is_needed = network.has_bridge || network.has_proxy;
    // `program_problems` reports a missing iptables.
    if !is_needed || !host.program("iptables").is_file() {
        return found;
    }
    for pods in network.pod_subnets().collect::<Vec<_>>() {
        let list = ["-w", "5", "-t", "nat", "-S", "POSTROUTING"];
        if let Err(error) = program::run(&host.program(filter_of(pods)), &list).await {
            found.push(format!(
                "NAT for {} does not work ({error}): install the kernel's modules for netfilter, or choose \
                 the other variant of iptables (Debian: update-alternatives --config {})",
                family(pods.is_ipv6()),
                filter_of(pods)
            ));
        }
    }
    found
}

/// Returns the problems that hold back no start, because the control plane works with them.
pub async fn lesser_problems(
    host: &KubernetesHost,
    network: &ClusterNetwork,
    address: IpAddr,
) -> Vec<String> {
    let mut found = Vec::from_iter(secondary_address(network, address, &[]).err());
    found.extend(link_problems(network, address, &link_addresses()));
    found.extend(path_problem(host));
    if rustix::process::geteuid().is_root() {
        found.extend(nat_problems(host, network).await);
    }
    if let Some(socket) = &host.cri_socket
        && let Err(error) = UnixStream::connect(socket).await
    {
        found.push(format!(
            "no container runtime answers at {} ({error}): start it, or correct machine.kubernetes.criSocket",
            socket.display()
        ));
    }
    found
}

/// These characters separate the layers and the options of a mount of overlayfs.
fn path_problem(host: &KubernetesHost) -> Option<String> {
    (host.runs(CONTAINERD) && host.state_dir.to_string_lossy().contains([':', ','])).then(|| {
        format!(
            "containerd cannot mount images below {}: set a machine.stateDir without ':' and ','",
            host.state_dir.display()
        )
    })
}

fn runtime_problems(host: &KubernetesHost, network: &ClusterNetwork) -> Vec<String> {
    let mut found = Vec::new();
    // Both runtimes would run each pod.
    if let Some(other) = host.other_runtime() {
        found.push(format!(
            "the runtime at {other} may still run this node's pods: reboot the machine"
        ));
    }
    let others =
        other_networks().into_iter().filter(|_| network.has_bridge && !host.runs(CONTAINERD));
    found.extend(
        others.map(|path| format!("{} is another pod network: move it away", path.display())),
    );
    found
}

/// Returns the ports of the units and of the API endpoint that other programs use.
pub fn port_problems(role: Role, network: &ClusterNetwork) -> Vec<String> {
    let mut found = unit_port_problems(role, network);
    if !crate::kept_sockets::is_waiting(LOCAL_ENDPOINT) {
        found.extend(port_problem("the API endpoint", LOCAL_ENDPOINT.port()));
    }
    found
}

/// The same for a `musterd` whose API endpoint already listens.
pub fn unit_port_problems(role: Role, network: &ClusterNetwork) -> Vec<String> {
    let ports = units::of_node(role, network)
        .filter(|unit| !muster_units::supervisor::keeper::is_unclaimed(unit.name.as_str()))
        .flat_map(|unit| unit.ports.iter().map(|port| (unit.name.as_str(), *port)));
    ports.filter_map(|(unit, port)| port_problem(unit, port)).collect()
}

/// Returns the reason why a unit could not listen on this port.
pub fn port_problem(unit: &str, port: u16) -> Option<String> {
    let error = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).err()?;
    Some(format!(
        "{unit} needs TCP port {port} ({error}): stop the program that `musterctl netstat --listening -n all` shows"
    ))
}

async fn program_problems(
    host: &KubernetesHost,
    role: Role,
    network: &ClusterNetwork,
) -> Vec<String> {
    let (mut found, mut missing, mut versions) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut asked = JoinSet::new();
    for unit in units::of_node(role, network).filter(|unit| host.runs(unit.name.as_str())) {
        if !host.program(unit.name.as_str()).is_file() {
            missing.push(unit.name.as_str());
            continue;
        }
        let host = host.clone();
        asked.spawn(async move { (unit.name.as_str(), unit.version(&host).await) });
    }
    for (unit, version) in BTreeMap::from_iter(asked.join_all().await) {
        match version {
            Ok(version) => drop(versions.insert(unit, version)),
            Err(error) => found.push(error.to_string()),
        }
    }
    missing.retain(|name| *name != CONTAINERD);
    if !missing.is_empty() {
        found.push(format!(
            "{0} lacks {1}: install Muster's package, or run `musterctl components fetch {0}`",
            host.binaries.display(),
            missing.join(", ")
        ));
    }
    found.extend(units::skew_problems(&versions));
    if network.secondary.is_some()
        && versions.get(KUBELET).is_some_and(|version| !DUAL_STACK.is_in(version.minor))
    {
        found.push(format!("dual stack needs Kubernetes 1.{} or newer", DUAL_STACK.minor()));
    }
    let tools = RUNTIME_TOOLS.iter().filter(|_| host.runs(CONTAINERD));
    let tools =
        tools.chain(&[("iptables", "iptables")]).filter(|(tool, _)| !host.program(tool).is_file());
    let plugins = ("the CNI plugins", "containernetworking-plugins");
    let plugins = (network.has_bridge && host.cni_plugin_dir().is_none()).then_some(&plugins);
    let (names, mut packages): (Vec<_>, Vec<_>) = tools.chain(plugins).copied().unzip();
    packages.dedup();
    if !names.is_empty() {
        let are_bundled = host.runs(CONTAINERD) && names != ["iptables"];
        let bundled = if are_bundled {
            "; Muster's package and `musterctl components fetch` supply all but iptables"
        } else {
            ""
        };
        found.push(format!(
            "the machine lacks {} (Debian: apt install {}){bundled}",
            names.join(", "),
            packages.join(" ")
        ));
    }
    found
}

/// Returns the reason why a node of Kubernetes cannot have this address as its primary one.
pub fn address_problem(network: &ClusterNetwork, address: IpAddr) -> Option<String> {
    let is_special = address.is_loopback()
        || address.is_unspecified()
        || address != address.to_canonical()
        || DNS_ADDRESSES.contains(&address);
    if is_special || address.is_ipv6() != network.pods.is_ipv6() {
        let (pods, family) = (network.pods, family(network.pods.is_ipv6()));
        return Some(format!(
            "Kubernetes with the pod subnet {pods} needs an {family} address of a network, not {address}: see \
             machine.network.subnets and cluster.network.podSubnet"
        ));
    }
    overlap(network, address)
}

/// Returns this machine's address of the second family; `None` without dual stack. It is on the interface of the
/// primary one, and the first of `preferred` that the machine has. Otherwise a unique local address comes before one of a
/// provider, whose prefix may change.
///
/// # Errors
/// The reason why the machine has none, with the remedy.
pub fn secondary_address(
    network: &ClusterNetwork,
    primary: IpAddr,
    preferred: &[IpAddr],
) -> Result<Option<IpAddr>, String> {
    let Some(is_ipv6) = network.secondary.map(|other| other.pods.is_ipv6()) else {
        return Ok(None);
    };
    let all = facts::addresses().map_err(|error| error.to_string())?;
    let interface = all.iter().find(|own| own.address == primary).map(|own| &own.interface);
    let others = all.iter().filter(|own| {
        Some(&own.interface) == interface
            && own.address.is_ipv6() == is_ipv6
            && (own.kind == AddressKind::Primary || preferred.contains(&own.address))
    });
    let is_unique_local =
        |address: &IpAddr| matches!(address, IpAddr::V6(v6) if v6.is_unique_local());
    let rank = |one: &IpAddr| preferred.iter().take_while(|other| *other != one).count();
    let address =
        others.map(|own| own.address).min_by_key(|one| (rank(one), !is_unique_local(one)));
    let address = address.ok_or_else(|| {
        format!(
            "dual stack needs an {} address on the interface of {primary}: add one",
            family(is_ipv6)
        )
    })?;
    overlap(network, address).map_or(Ok(Some(address)), Err)
}

/// Returns the subnet of an address with a prefix length.
fn network_of(address: IpAddr, bits: u32) -> Option<Subnet> {
    let first: IpAddr = match address {
        IpAddr::V4(v4) => Ipv4Addr::from(v4.to_bits() & !u32::MAX.unbounded_shr(bits)).into(),
        IpAddr::V6(v6) => Ipv6Addr::from(v6.to_bits() & !u128::MAX.unbounded_shr(bits)).into(),
    };
    format!("{first}/{bits}").parse().ok()
}

const fn family(is_ipv6: bool) -> &'static str {
    if is_ipv6 { "IPv6" } else { "IPv4" }
}

fn overlap(network: &ClusterNetwork, address: IpAddr) -> Option<String> {
    let pods = network.pod_subnets().map(|subnet| ("podSubnet", subnet));
    let mut subnets = pods.chain(network.service_subnets().map(|subnet| ("serviceSubnet", subnet)));
    let (field, subnet) = subnets.find(|(_, subnet)| subnet.contains(address))?;
    Some(format!(
        "the node's address {address} is in cluster.network.{field}, {subnet}: change one of them"
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn a_version_that_was_read_early_needs_no_further_run() {
        let programs = tempfile::tempdir().unwrap();
        let (path, runs) = (programs.path().join(KUBELET), programs.path().join("runs"));
        let script = format!("#!/bin/sh\necho run >>{}\necho Kubernetes v1.34.3", runs.display());
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let host = KubernetesHost::inspect(programs.path(), Path::new("/nowhere"));
        let host = units::without_release(&host).with_cri_socket(Some("/nowhere".into()));
        read_versions(&host, Role::Worker, &NodeSpec::example().network).await;
        fs::remove_file(&runs).unwrap();
        assert_eq!(units::version_in(&host, None).await.unwrap().minor, 34);
        assert!(!runs.exists());
    }

    #[test]
    fn swap_is_reported_only_while_a_device_is_in_use() {
        let heads = "Filename\tType\tSize\tUsed\tPriority\n";
        assert_eq!((swap_problem(""), swap_problem(heads)), (None, None));
        let found = swap_problem(&format!("{heads}/swapfile\tfile\t1024\t0\t-2\n"));
        assert!(found.unwrap().contains("swapoff -a"));
    }

    #[test]
    fn a_missing_cgroup_controller_is_named_in_both_versions() {
        for controllers in ["cpuset cpu io pids\n", "3:cpu,cpuacct:/\n2:cpuset:/\n1:pids:/\n"] {
            let found: Vec<_> = cgroup_problems(controllers).collect();
            assert!(
                matches!(&found[..], [one] if one.ends_with("cgroup_enable=memory")),
                "{found:?}"
            );
        }
        assert_eq!(cgroup_problems("cpuset cpu io memory pids\n").count(), 0);
        assert_eq!(cgroup_problems("cpuset memory pids\n").count(), 1, "cpuset is not cpu");
    }

    #[test]
    fn a_link_that_contains_the_pods_is_named_although_the_node_is_outside_of_them() {
        let NodeSpec { network, address, .. } = NodeSpec::example();
        let with = |own: &str| {
            let bridge = ("cni0".into(), vec!["10.244.0.1/8".into()]);
            link_problems(&network, address, &[bridge, ("eth0".into(), vec![own.into()])])
        };
        assert_eq!((with("10.0.0.1/24").len(), with("10.0.0.1/8").len()), (0, 1));
    }

    #[test]
    fn a_second_link_in_a_subnet_is_named_unless_kubernetes_has_made_it() {
        let NodeSpec { network, address, .. } = NodeSpec::example();
        for (has_bridge, name, own, count) in [
            (true, "wg0", "10.100.0.2/24", 1),
            (false, "tun0", "10.100.0.2/32", 1),
            (true, "eth1", "10.244.7.2/24", 1),
            (false, "eth1", "10.245.0.2/15", 1),
            (true, "eth1", "192.168.0.2/24", 0),
            (true, "cni0", "10.244.0.1/24", 0),
            (false, "tunl0", "10.244.0.1/32", 0),
            (false, "kube-ipvs0", "10.96.0.1/32", 0),
        ] {
            let network = ClusterNetwork { has_bridge, ..network.clone() };
            let found = link_problems(&network, address, &[(name.into(), vec![own.into()])]);
            assert_eq!(found.len(), count, "{name} {own}: {found:?}");
        }
    }

    #[tokio::test]
    async fn nat_is_missed_only_for_a_family_that_needs_it() {
        let programs = tempfile::tempdir().unwrap();
        for (name, target) in [("iptables", "/bin/true"), ("ip6tables", "/bin/false")] {
            std::os::unix::fs::symlink(target, programs.path().join(name)).unwrap();
        }
        let host = KubernetesHost::inspect(programs.path(), Path::new("/nowhere"));
        assert_eq!(nat_problems(&host, &NodeSpec::example().network).await.len(), 0);
        let network = NodeSpec::with_dual_stack().network;
        let found = nat_problems(&host, &network).await;
        assert!(matches!(&found[..], [one] if one.starts_with("NAT for IPv6")), "{found:?}");
        let network = ClusterNetwork { has_bridge: false, has_proxy: false, ..network };
        assert_eq!(nat_problems(&host, &network).await.len(), 0);
    }

    #[test]
    fn a_state_directory_that_overlayfs_cannot_name_is_a_problem() {
        for (path, is_problem) in [("/pci-0000:3b", true), ("/a,b", true), ("/a b", false)] {
            let host = KubernetesHost::inspect("/missing".as_ref(), path.as_ref());
            assert_eq!(path_problem(&host).is_some(), is_problem, "{path}");
        }
    }
}
