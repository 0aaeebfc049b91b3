//! `musterd firewall`: the commands that open a default-deny firewall for this node. It changes nothing.

use std::net::IpAddr;

use muster_kubernetes::network::TUNNEL_PORT;
use muster_types::kubernetes::{API_SERVER_PORT, ClusterNetwork, KUBELET_PORT};
use muster_types::{ETCD_CLIENT_PORT, ETCD_PEER_PORT, Role, Subnet};

use crate::process::fatal::FatalError;
use crate::startup::args::{Args, FirewallKind, FirewallOptions};
use crate::startup::prepare::{self, CheckedStartup, ConfigFile, StartupBlocker};

const MDNS_PORT: u16 = 5353;

/// The zone of firewalld for the pods.
const ZONE: &str = "muster-pods";

/// A port, and `tcp` or `udp`.
type Port = (u16, &'static str);

/// What a node's firewall must let in.
struct Openings {
    /// For operators, who may be anywhere. All of these ports need a certificate.
    public: Vec<Port>,
    /// For the other nodes.
    internal: Vec<Port>,
    nodes: Vec<Subnet>,
    pods: Vec<Subnet>,
}

/// Returns the commands, one on each line.
pub fn firewall(args: &Args, options: &FirewallOptions) -> Result<String, FatalError> {
    let file = ConfigFile::read_source(&args.config)?;
    let checked = prepare::check_file(Args { check: true, ..args.clone() }, &file)
        .map_err(StartupBlocker::into_fatal)?;
    let nodes = match options.nodes.as_slice() {
        [] => vec![subnet_of(checked.address())?],
        given => given.to_vec(),
    };
    let openings = Openings::of(&checked, nodes);
    let commands = match options.kind {
        FirewallKind::Ufw => openings.for_ufw(),
        FirewallKind::Firewalld => openings.for_firewalld(),
    };
    Ok(commands.join("\n"))
}

/// Returns the network of the interface that has this address.
fn subnet_of(address: IpAddr) -> Result<Subnet, FatalError> {
    let (prefix, interfaces) = (format!("{address}/"), muster_machine::interfaces());
    let mut all = interfaces.iter().flatten().flat_map(|interface| &interface.addresses);
    let found =
        all.find_map(|own| Subnet::containing(address, own.strip_prefix(&prefix)?.parse().ok()?));
    // A cloud may give each machine a network of one address.
    found.filter(|subnet| subnet.host(1) != subnet.host(0) && subnet.contains(subnet.host(1))).ok_or_else(|| {
        FatalError::Machine(format!(
            "the address {address} does not show the network of the other nodes; give it with --nodes"
        ))
    })
}

impl Openings {
    fn of(node: &CheckedStartup, nodes: Vec<Subnet>) -> Self {
        let config = node.config();
        // A machine that takes any role may be promoted.
        let is_control_plane = config.role == Role::ControlPlane || config.declared_role.is_none();
        let port = config.network.port;
        let network = config.kubernetes.as_ref().map(|kubernetes| &kubernetes.network);
        let needed = |ports: &[(bool, Port)]| {
            ports.iter().filter(|(is_needed, _)| *is_needed).map(|(_, port)| *port).collect()
        };
        Self {
            public: needed(&[
                (true, (port, "tcp")),
                (true, (port, "udp")),
                (
                    (is_control_plane || node.is_demoted()) && network.is_some(),
                    (API_SERVER_PORT, "tcp"),
                ),
            ]),
            internal: needed(&[
                (is_control_plane, (ETCD_CLIENT_PORT, "tcp")),
                (is_control_plane, (ETCD_PEER_PORT, "tcp")),
                (network.is_some(), (KUBELET_PORT, "tcp")),
                (network.is_some_and(|network| network.has_bridge), (TUNNEL_PORT, "udp")),
                (config.discovery.mdns, (MDNS_PORT, "udp")),
            ]),
            nodes,
            pods: network.into_iter().flat_map(ClusterNetwork::pod_subnets).collect(),
        }
    }

    /// Muster adds the rules for its own pod network to ufw's chains. These serve any other pod network too.
    fn for_ufw(&self) -> Vec<String> {
        let public = self.public.iter().map(|(port, over)| format!("allow {port}/{over}"));
        let from = |subnet: &Subnet, (port, over): &Port| {
            format!("allow from {subnet} to any port {port} proto {over}")
        };
        let nodes = self
            .nodes
            .iter()
            .flat_map(|nodes| self.internal.iter().map(move |port| from(nodes, port)));
        let pods = self.pods.iter().flat_map(|pods| {
            let own = FOR_PODS.iter().map(move |port| from(pods, port));
            own.chain([format!("route allow from {pods}")])
        });
        public.chain(nodes).chain(pods).map(|rule| format!("ufw {rule} comment muster")).collect()
    }

    /// A newer firewalld lets no other program change its table, so the pods need a zone there.
    fn for_firewalld(&self) -> Vec<String> {
        let ports = |ports: &[Port]| {
            let options = ports.iter().map(|(port, over)| format!("--add-port={port}/{over}"));
            options.collect::<Vec<_>>().join(" ")
        };
        let accept = |source: &Subnet, what: &str| {
            let family = if source.is_ipv6() { "ipv6" } else { "ipv4" };
            format!("--add-rich-rule='rule family={family} source address={source} {what}accept'")
        };
        let mut changes = vec![ports(&self.public)];
        for nodes in &self.nodes {
            let rule =
                |(port, over): &Port| accept(nodes, &format!("port port={port} protocol={over} "));
            changes.extend(self.internal.iter().map(rule));
        }
        let mut commands = Vec::new();
        if !self.pods.is_empty() {
            let (from, to) = ("muster-from-pods", "muster-to-pods");
            // The commands can be repeated.
            commands.extend([("zone", ZONE), ("policy", from), ("policy", to)].map(|(kind, name)| {
                format!(
                    "firewall-cmd --permanent --info-{kind}={name} >/dev/null 2>&1 || firewall-cmd --permanent --new-{kind}={name}"
                )
            }));
            changes
                .extend(self.pods.iter().map(|pods| format!("--zone={ZONE} --add-source={pods}")));
            changes.extend([
                format!("--zone={ZONE} --add-forward"),
                format!("--zone={ZONE} {}", ports(&FOR_PODS)),
                format!("--policy={from} --add-ingress-zone={ZONE}"),
                format!("--policy={from} --add-egress-zone=ANY"),
                format!("--policy={from} --set-target=ACCEPT"),
                format!("--policy={to} --add-ingress-zone=ANY"),
                format!("--policy={to} --add-egress-zone={ZONE}"),
            ]);
            changes.extend(
                self.nodes.iter().map(|nodes| format!("--policy={to} {}", accept(nodes, ""))),
            );
        }
        commands.extend(changes.iter().map(|change| format!("firewall-cmd --permanent {change}")));
        commands.push("firewall-cmd --reload".to_owned());
        commands
    }
}

/// The ports that a pod needs on its own node: DNS, the API server and kubelet.
const FOR_PODS: [Port; 4] =
    [(53, "udp"), (53, "tcp"), (API_SERVER_PORT, "tcp"), (KUBELET_PORT, "tcp")];
