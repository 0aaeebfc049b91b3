//! The parts of policies, pods and namespaces that filtering needs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_types::Subnet;
use muster_types::text::quoted;
use serde_json::Value;

use super::ranges::Addresses;
use super::selector::{Labels, Selector, labels};
use crate::api::watch::WatchedResource;
use crate::api::{items, text};

/// A namespace, as policies select it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namespace {
    pub(super) labels: Labels,
}

impl WatchedResource for Namespace {
    const PATHS: &[&str] = &["/api/v1/namespaces"];

    fn read(object: &Value) -> Self {
        Self { labels: labels(&object["metadata"]["labels"]) }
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
        let (metadata, spec, status) = (&object["metadata"], &object["spec"], &object["status"]);
        let has_addresses = spec["hostNetwork"] != true
            && !["Succeeded", "Failed"].contains(&text(&status["phase"]));
        let addresses = items(&status["podIPs"]).filter(|_| has_addresses);
        let sidecars = items(&spec["initContainers"])
            .filter(|container| container["restartPolicy"] == "Always");
        let ports = items(&spec["containers"]).chain(sidecars).flat_map(|one| items(&one["ports"]));
        let named = |port: &Value| {
            let protocol = Protocol::read(&port["protocol"]).ok()?;
            Some((
                port["name"].as_str()?.to_owned(),
                protocol,
                number(&port["containerPort"]).ok()?,
            ))
        };
        let mirrored = metadata["annotations"]["kubernetes.io/config.mirror"].as_str();
        Self {
            uid: mirrored.unwrap_or(text(&metadata["uid"])).to_owned(),
            node: text(&spec["nodeName"]).to_owned(),
            labels: labels(&metadata["labels"]),
            addresses: addresses.filter_map(|entry| text(&entry["ip"]).parse().ok()).collect(),
            ports: ports.filter_map(named).collect(),
            is_terminating: !metadata["deletionTimestamp"].is_null(),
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

    fn read(name: &Value) -> Result<Self, String> {
        match name.as_str().unwrap_or("TCP") {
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
        let spec = &object["spec"];
        let types = directions(spec);
        let [has_ingress, has_egress] = types.clone().unwrap_or([true; 2]);
        let pods = Selector::read(&spec["podSelector"]);
        let rules = |list: &str, peers: &str| -> Result<Vec<Rule>, String> {
            items(&spec[list]).map(|rule| read_rule(rule, peers)).collect()
        };
        let ingress = has_ingress.then(|| rules("ingress", "from")).transpose();
        let egress = has_egress.then(|| rules("egress", "to")).transpose();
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
fn directions(spec: &Value) -> Result<[bool; 2], String> {
    const KNOWN: [&str; 2] = ["Ingress", "Egress"];
    let types: Vec<_> = items(&spec["policyTypes"]).map(text).collect();
    match types.iter().find(|name| !KNOWN.contains(name)) {
        Some(other) => Err(format!("the policy type {} is unknown", quoted(other))),
        None if types.is_empty() => Ok([true, items(&spec["egress"]).len() > 0]),
        None => Ok(KNOWN.map(|name| types.contains(&name))),
    }
}

fn read_rule(rule: &Value, peers: &str) -> Result<Rule, String> {
    Ok(Rule {
        peers: items(&rule[peers]).map(read_peer).collect::<Result<_, _>>()?,
        ports: items(&rule["ports"]).map(read_port).collect::<Result<_, _>>()?,
    })
}

fn read_peer(peer: &Value) -> Result<Peer, String> {
    let [block, namespaces, pods] = ["ipBlock", "namespaceSelector", "podSelector"]
        .map(|key| peer[key].is_object().then(|| &peer[key]));
    match (block, namespaces.or(pods)) {
        (Some(block), None) => {
            let exceptions = items(&block["except"]).map(subnet).collect::<Result<Vec<_>, _>>()?;
            Ok(Peer::Block(Addresses::of_block(subnet(&block["cidr"])?, &exceptions)))
        }
        (None, Some(_)) => Ok(Peer::Pods {
            namespaces: namespaces.map(Selector::read).transpose()?,
            pods: pods.map(Selector::read).transpose()?.unwrap_or_default(),
        }),
        _ => Err("a peer must have either selectors or an ipBlock".to_owned()),
    }
}

/// Host bits may be set. The API also accepts leading zeros and IPv4 in IPv6, which programs read differently.
fn subnet(cidr: &Value) -> Result<Subnet, String> {
    let read = text(cidr).split_once('/').and_then(|(address, bits)| {
        let address = address.parse().ok().filter(|ip: &IpAddr| ip.to_canonical() == *ip)?;
        Subnet::containing(address, bits.parse().ok()?)
    });
    read.ok_or_else(|| format!("{} is not a CIDR such as 10.0.0.0/24", quoted(text(cidr))))
}

fn read_port(entry: &Value) -> Result<(Protocol, Port), String> {
    let port = match (&entry["port"], &entry["endPort"]) {
        (Value::Null, Value::Null) => Port::Range(0, u16::MAX),
        (Value::String(name), Value::Null) => Port::Named(name.clone()),
        (only, Value::Null) => Port::Range(number(only)?, number(only)?),
        (first, last) if number(first)? <= number(last)? => {
            Port::Range(number(first)?, number(last)?)
        }
        _ => return Err("an endPort is below its port".to_owned()),
    };
    Ok((Protocol::read(&entry["protocol"])?, port))
}

fn number(port: &Value) -> Result<u16, String> {
    let read = port.as_u64().and_then(|number| number.try_into().ok());
    read.ok_or_else(|| format!("{} is not the number of a port", quoted(&port.to_string())))
}
