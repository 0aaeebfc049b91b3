//! The parts of policies, pods and namespaces that filtering needs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_kubernetes_objects::{
    self as objects, AnyObject, ContainerPort, IntOrString, Labels, PolicyPeer, PolicyPort,
    PolicyRule, PolicySpec,
};
use muster_types::Subnet;
use muster_types::text::quoted;
use serde::Deserialize as _;
use serde_json::Value;

use super::ranges::Addresses;
use crate::api::parse;
use crate::api::selector::Selector;
use crate::api::watch::WatchedResource;

/// A namespace, as policies select it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    pub(super) labels: Labels,
}

impl WatchedResource for Namespace {
    const PATHS: &[&str] = &["/api/v1/namespaces"];

    fn read(object: &Value) -> Self {
        Self { labels: parse::<AnyObject>(object).unwrap_or_default().metadata.labels }
    }
}

/// A pod, as policies select it. Workers get these fields, and no others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pod {
    /// The one that its kubelet knows. That of a static pod is not the one of its object.
    pub uid: String,
    pub node: String,
    pub labels: BTreeMap<String, String>,
    /// As its kubelet has reported them. None for a pod that has ended, or is in the host's network.
    pub addresses: Vec<IpAddr>,
    /// Only those with a name.
    pub ports: Vec<(String, Protocol, u16)>,
    pub is_terminating: bool,
}

impl WatchedResource for Pod {
    const PATHS: &[&str] = &["/api/v1/pods"];

    fn read(object: &Value) -> Self {
        let pod: objects::Pod = parse(object).unwrap_or_default();
        let has_addresses = !pod.spec.host_network && !pod.has_ended();
        let addresses = pod.status.pod_ips.iter().filter(|_| has_addresses);
        let ports = pod.spec.containers.iter().chain(pod.sidecars()).flat_map(|one| &one.ports);
        let named = |port: &ContainerPort| {
            let protocol = Protocol::read(port.protocol.as_deref()).ok()?;
            Some((port.name.clone()?, protocol, number(port.container_port).ok()?))
        };
        let mirrored = pod.metadata.annotations.get("kubernetes.io/config.mirror");
        Self {
            uid: mirrored.unwrap_or(&pod.metadata.uid).clone(),
            addresses: addresses.filter_map(|entry| entry.ip.parse().ok()).collect(),
            ports: ports.filter_map(named).collect(),
            is_terminating: pod.metadata.deletion_timestamp.is_some(),
            node: pod.spec.node_name,
            labels: pod.metadata.labels,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp = 6,
    Udp = 17,
    Sctp = 132,
}

impl Protocol {
    /// Returns the one with this number in the header of IP.
    pub fn with_number(number: u32) -> Option<Self> {
        [Self::Tcp, Self::Udp, Self::Sctp].into_iter().find(|known| *known as u32 == number)
    }

    fn read(name: Option<&str>) -> Result<Self, String> {
        match name.unwrap_or("TCP") {
            "TCP" => Ok(Self::Tcp),
            "UDP" => Ok(Self::Udp),
            "SCTP" => Ok(Self::Sctp),
            other => Err(format!("the protocol {} is unknown", quoted(other))),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Ingress,
    Egress,
}

/// A policy. One that cannot be read isolates its pods, and allows nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkPolicy {
    /// All pods of the namespace if the selector cannot be read.
    pub(super) pods: Selector,
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
    /// The reason why it cannot be read.
    pub(super) problem: Option<String>,
}

/// Allows connections with one of the peers to one of the ports. An empty list stands for all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rule {
    pub(super) peers: Vec<Peer>,
    pub(super) ports: Vec<(Protocol, Port)>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peer {
    Block(Addresses),
    /// Without `namespaces`, pods of the policy's namespace.
    Pods {
        namespaces: Option<Selector>,
        pods: Selector,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Port {
    /// The first and the last one.
    Range(u16, u16),
    /// A port of the pod that is connected to.
    Named(String),
}

impl NetworkPolicy {
    /// Returns `None` if it does not isolate in this direction.
    pub(super) fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

impl WatchedResource for NetworkPolicy {
    const PATHS: &[&str] = &["/apis/networking.k8s.io/v1/networkpolicies"];

    fn read(object: &Value) -> Self {
        let read =
            objects::NetworkPolicy::deserialize(object).map_err(|why| quoted(&why.to_string()));
        let types =
            read.as_ref().map_err(String::clone).and_then(|policy| directions(&policy.spec));
        let spec = read.unwrap_or_default().spec;
        let [has_ingress, has_egress] = types.clone().unwrap_or([true; 2]);
        let pods = Selector::read(&spec.pod_selector);
        let rules = |list: &[PolicyRule]| list.iter().map(read_rule).collect::<Result<Vec<_>, _>>();
        let ingress = has_ingress.then(|| rules(&spec.ingress)).transpose();
        let egress = has_egress.then(|| rules(&spec.egress)).transpose();
        match types.and_then(|_| Ok((pods.clone()?, ingress?, egress?))) {
            Ok((pods, ingress, egress)) => Self { pods, ingress, egress, problem: None },
            Err(problem) => Self {
                pods: pods.unwrap_or_default(),
                ingress: has_ingress.then(Vec::new),
                egress: has_egress.then(Vec::new),
                problem: Some(problem),
            },
        }
    }
}

/// Returns whether a policy isolates for ingress, and for egress.
fn directions(spec: &PolicySpec) -> Result<[bool; 2], String> {
    const KNOWN: [&str; 2] = ["Ingress", "Egress"];
    let types: Vec<_> = spec.policy_types.iter().map(String::as_str).collect();
    match types.iter().find(|name| !KNOWN.contains(name)) {
        Some(other) => Err(format!("the policy type {} is unknown", quoted(other))),
        None if types.is_empty() => Ok([true, !spec.egress.is_empty()]),
        None => Ok(KNOWN.map(|name| types.contains(&name))),
    }
}

fn read_rule(rule: &PolicyRule) -> Result<Rule, String> {
    Ok(Rule {
        peers: rule.peers.iter().map(read_peer).collect::<Result<_, _>>()?,
        ports: rule.ports.iter().map(read_port).collect::<Result<_, _>>()?,
    })
}

fn read_peer(peer: &PolicyPeer) -> Result<Peer, String> {
    let namespaces = peer.namespace_selector.as_ref();
    let pods = peer.pod_selector.as_ref();
    match (&peer.ip_block, namespaces.or(pods)) {
        (Some(block), None) => {
            let exceptions: Result<Vec<_>, _> =
                block.except.iter().map(|one| subnet(one)).collect();
            Ok(Peer::Block(Addresses::of_block(subnet(&block.cidr)?, &exceptions?)))
        }
        (None, Some(_)) => Ok(Peer::Pods {
            namespaces: namespaces.map(Selector::read).transpose()?,
            pods: pods.map(Selector::read).transpose()?.unwrap_or_default(),
        }),
        _ => Err("a peer must have either selectors or an ipBlock".to_owned()),
    }
}

/// Host bits may be set. The API also accepts leading zeros and IPv4 in IPv6, which programs read differently.
fn subnet(cidr: &str) -> Result<Subnet, String> {
    let read = cidr.split_once('/').and_then(|(address, bits)| {
        let address = address.parse().ok().filter(|ip: &IpAddr| ip.to_canonical() == *ip)?;
        Subnet::containing(address, bits.parse().ok()?)
    });
    read.ok_or_else(|| format!("{} is not a CIDR such as 10.0.0.0/24", quoted(cidr)))
}

fn read_port(entry: &PolicyPort) -> Result<(Protocol, Port), String> {
    let port = match (&entry.port, entry.end_port) {
        (None, None) => Port::Range(0, u16::MAX),
        (Some(IntOrString::String(name)), None) => Port::Named(name.clone()),
        (Some(IntOrString::Int(first)), Some(last)) if last < *first => {
            return Err("an endPort is below its port".to_owned());
        }
        (Some(IntOrString::Int(first)), last) => {
            Port::Range(number(*first)?, number(last.unwrap_or(*first))?)
        }
        (_, Some(_)) => return Err("an endPort needs the number of a port".to_owned()),
    };
    Ok((Protocol::read(entry.protocol.as_deref())?, port))
}

fn number(port: i64) -> Result<u16, String> {
    port.try_into().map_err(|_| format!("{port} is not the number of a port"))
}
