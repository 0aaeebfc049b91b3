//! Resolves the policies of this node's pods to addresses and numbers. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use muster_types::text::sanitize;

use super::objects::{Direction, NetworkPolicy, Peer, Pod, Port, Protocol, Rule};
use super::owners::{Endpoint, PolicyInputs, endpoints};
use super::ranges::{Addresses, Range, merged};
use crate::network::probe_address;

/// Namespace of the pod that the built-in DNS passes for.
const DNS_NAMESPACE: &str = "kube-system";
const DNS_PORT: u16 = 53;

/// Most grants of one policy in one direction, and most ranges in their distinct sets. A larger one would delay all others.
const MAX_GRANTS: usize = 5_000;
const MAX_RANGES: usize = 200_000;

/// All policies of one namespace may be as large as this many of the largest. Its users can create any number, and all
/// namespaces share one table.
const NAMESPACE_SHARE: usize = 2;

/// The filters of one node. They have no text of any object. The default one closes every pod.
#[derive(Debug, Default)]
pub(super) struct Ruleset {
    pub(super) ingress: Filter,
    pub(super) egress: Filter,
}

/// The filter of one direction.
#[derive(Debug, Default)]
pub(super) struct Filter {
    /// The indexes in `policies` for each address of this node; `None` if it is not isolated. Any other is closed.
    pub(super) pods: BTreeMap<IpAddr, Option<Vec<usize>>>,
    pub(super) policies: Vec<Vec<Grant>>,
}

/// Allows new connections. `None` stands for all.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) sources: Option<Rc<Addresses>>,
    pub(super) destinations: Option<Rc<Addresses>>,
    pub(super) ports: Option<(Protocol, Vec<Range>)>,
}

impl Filter {
    /// Adds the grants of one policy for the endpoints that it has isolated.
    fn grant(&mut self, grants: Vec<Grant>, selected: &[Endpoint<'_>]) {
        for endpoint in selected {
            let policies = self.pods.entry(endpoint.address).or_default().get_or_insert_default();
            policies.push(self.policies.len());
        }
        self.policies.push(grants);
    }

    /// Returns what the table does with a new connection of the pod at `own`. `port`: `None` for a protocol without ports.
    pub(super) fn allows(
        &self,
        own: IpAddr,
        (source, destination): (IpAddr, IpAddr),
        port: Option<(Protocol, u16)>,
    ) -> bool {
        let Some(policies) = self.pods.get(&own) else { return false };
        let Some(policies) = policies.as_ref().filter(|_| source != destination) else {
            return true;
        };
        policies.iter().flat_map(|index| &self.policies[*index]).any(|grant| {
            grant.sources.as_ref().is_none_or(|all| all.contains(source))
                && grant.destinations.as_ref().is_none_or(|all| all.contains(destination))
                && grant.ports.as_ref().is_none_or(|(granted, ranges)| {
                    port.is_some_and(|(protocol, number)| {
                        protocol == *granted
                            && ranges
                                .iter()
                                .any(|(first, last)| (*first..=*last).contains(&number.into()))
                    })
                })
        })
    }
}

/// Returns the filters, and a problem for each policy that allows nothing because it cannot be rendered.
pub(super) fn resolve(inputs: &PolicyInputs) -> (Ruleset, BTreeSet<String>) {
    let mut resolver = Resolver {
        inputs,
        endpoints: endpoints(inputs),
        dns: Pod {
            labels: [("k8s-app".to_owned(), "kube-dns".to_owned())].into(),
            ports: [("dns", Protocol::Udp), ("dns-tcp", Protocol::Tcp)]
                .map(|(name, protocol)| (name.to_owned(), protocol, DNS_PORT))
                .into(),
            ..Pod::default()
        },
        resolved: BTreeMap::new(),
        problems: BTreeSet::new(),
    };
    let (ingress, mut egress) =
        (resolver.filter(Direction::Ingress), resolver.filter(Direction::Egress));
    // The probes of `health`. The bindings keep pods from using their address.
    for pods in inputs.subnets.get(&inputs.node).into_iter().flatten() {
        egress.pods.entry(probe_address(*pods)).or_insert(None);
    }
    let unreadable = inputs.policies.iter();
    let unreadable =
        unreadable.filter_map(|(key, policy)| Some(problem(key, policy.problem.as_ref()?)));
    resolver.problems.extend(unreadable);
    (Ruleset { ingress, egress }, resolver.problems)
}

fn problem((namespace, name): &(String, String), why: &str) -> String {
    sanitize(&format!("the policy {namespace}/{name} allows nothing: {why}"))
}

/// The load that rules put on the table.
#[derive(Default)]
struct Load {
    grants: usize,
    ranges: usize,
    /// The sets of addresses that `ranges` has counted.
    sets: BTreeSet<*const Addresses>,
}

impl Load {
    /// Adds the grants of one rule. A rule without any has taken time too.
    fn add(&mut self, grants: &[Grant]) {
        self.grants += grants.len().max(1);
        for grant in grants {
            let sets = grant.sources.iter().chain(&grant.destinations);
            let new = sets.filter(|set| self.sets.insert(Rc::as_ptr(set)));
            self.ranges += new.map(|set| set.size()).sum::<usize>();
            self.ranges += grant.ports.as_ref().map_or(0, |(_, ports)| ports.len());
        }
    }

    /// Returns true if it is more than this many policies may have.
    fn exceeds(&self, policies: usize) -> bool {
        self.grants > policies * MAX_GRANTS || self.ranges > policies * MAX_RANGES
    }
}

struct Resolver<'a> {
    inputs: &'a PolicyInputs,
    endpoints: BTreeMap<&'a str, Vec<Endpoint<'a>>>,
    /// The labels and ports of the pods of `kube-dns`, as kubeadm installs them.
    dns: Pod,
    /// The addresses of each list of peers, by the namespace of its policy.
    resolved: BTreeMap<(&'a str, &'a [Peer]), Rc<Addresses>>,
    problems: BTreeSet<String>,
}

impl<'a> Resolver<'a> {
    fn filter(&mut self, direction: Direction) -> Filter {
        let mut local = self.endpoints.clone();
        for endpoints in local.values_mut() {
            endpoints.retain(|endpoint| endpoint.is_local);
        }
        let pods = local.values().flatten().map(|endpoint| (endpoint.address, None)).collect();
        let mut filter = Filter { pods, policies: Vec::new() };
        let mut loads = BTreeMap::<_, Load>::new();
        for (key, policy) in &self.inputs.policies {
            let Some((rules, local)) = policy.rules(direction).zip(local.get(key.0.as_str()))
            else {
                continue;
            };
            let selected = isolate(&mut filter, policy, local);
            if selected.is_empty() || rules.is_empty() {
                continue;
            }
            let load = loads.entry(&key.0).or_default();
            match self.policy(direction, &key.0, rules, &selected, load) {
                Ok(grants) => filter.grant(grants, &selected),
                Err(why) => drop(self.problems.insert(problem(key, why))),
            }
        }
        filter
    }

    /// Adds to the load of the namespace, also if the policy is refused.
    fn policy(
        &mut self,
        direction: Direction,
        namespace: &'a str,
        rules: &'a [Rule],
        selected: &[Endpoint<'a>],
        namespace_load: &mut Load,
    ) -> Result<Vec<Grant>, &'static str> {
        let mut grants = Vec::new();
        let mut load = Load::default();
        for rule in rules {
            if namespace_load.exceeds(NAMESPACE_SHARE) {
                return Err("the policies of its namespace are too large together; remove some");
            }
            let peers = (!rule.peers.is_empty()).then(|| self.addresses(namespace, &rule.peers));
            let new = match direction {
                Direction::Ingress => grants_of(rule, peers, None, selected.iter()),
                Direction::Egress => {
                    let is_peer = |one: &&Endpoint| {
                        peers.as_ref().is_none_or(|all| all.contains(one.address))
                    };
                    let servers = self.endpoints.values().flatten().filter(is_peer);
                    let mut new = grants_of(rule, None, peers.clone(), servers);
                    new.extend(self.dns_grants(namespace, rule, peers.as_deref()));
                    new
                }
            };
            load.add(&new);
            namespace_load.add(&new);
            grants.extend(new);
            if load.exceeds(1) {
                return Err("it is too large; split it");
            }
        }
        Ok(grants)
    }

    fn addresses(&mut self, own: &'a str, peers: &'a [Peer]) -> Rc<Addresses> {
        if let Some(known) = self.resolved.get(&(own, peers)) {
            return Rc::clone(known);
        }
        let of_peer = |peer: &Peer| match peer {
            Peer::Block(addresses) => addresses.clone(),
            Peer::Pods { pods, .. } => {
                let namespaces =
                    self.endpoints.iter().filter(|(name, _)| self.covers(peer, own, name));
                let endpoints = namespaces.flat_map(|(_, endpoints)| endpoints);
                let matching =
                    endpoints.filter(|one| one.pod.is_some_and(|pod| pods.matches(&pod.labels)));
                matching.map(|endpoint| endpoint.address).collect()
            }
        };
        let all = Rc::new(Addresses::union(&peers.iter().map(of_peer).collect::<Vec<_>>()));
        self.resolved.insert((own, peers), Rc::clone(&all));
        all
    }

    /// Returns true if a peer of a policy in the namespace `own` selects pods of this namespace.
    fn covers(&self, peer: &Peer, own: &str, namespace: &str) -> bool {
        match peer {
            Peer::Block(_) => false,
            Peer::Pods { namespaces: None, .. } => namespace == own,
            Peer::Pods { namespaces: Some(selector), .. } => {
                let found = self.inputs.namespaces.get(&(String::new(), namespace.to_owned()));
                found.is_some_and(|found| selector.matches(&found.labels))
            }
        }
    }

    /// Allows the built-in DNS if the rule would allow `kube-dns`. Only its port: the node's other servers listen at
    /// that address too.
    fn dns_grants(&self, own: &str, rule: &Rule, peers: Option<&Addresses>) -> Vec<Grant> {
        let is_selected = rule.peers.iter().any(|peer| {
            matches!(peer, Peer::Pods { pods, .. } if pods.matches(&self.dns.labels))
                && self.covers(peer, own, DNS_NAMESPACE)
        });
        let is_in_block =
            peers.is_none_or(|all| self.inputs.dns.iter().any(|dns| all.contains(*dns)));
        let is_allowed = |name: &str, protocol: Protocol| {
            let ports = rule.ports.iter().filter(|(listed, _)| *listed == protocol);
            rule.ports.is_empty()
                || ports.map(|(_, port)| port).any(|port| match port {
                    Port::Range(first, last) => (*first..=*last).contains(&DNS_PORT),
                    Port::Named(listed) => listed == name,
                })
        };
        let ports = self.dns.ports.iter().filter(|_| is_selected || is_in_block);
        let grant = |&(_, protocol, number): &(String, Protocol, u16)| Grant {
            sources: None,
            destinations: Some(Rc::new(self.inputs.dns.iter().copied().collect())),
            ports: Some((protocol, vec![(number.into(), number.into())])),
        };
        ports.filter(|(name, protocol, _)| is_allowed(name, *protocol)).map(grant).collect()
    }
}

/// Isolates the endpoints that a policy selects, and returns them. A pod whose labels are not known is isolated too, and
/// is not returned.
fn isolate<'a>(
    filter: &mut Filter,
    policy: &NetworkPolicy,
    local: &[Endpoint<'a>],
) -> Vec<Endpoint<'a>> {
    let mut selected = Vec::new();
    for endpoint in
        local.iter().filter(|one| one.pod.is_none_or(|pod| policy.pods.matches(&pod.labels)))
    {
        filter.pods.entry(endpoint.address).or_default().get_or_insert_default();
        if endpoint.pod.is_some() {
            selected.push(*endpoint);
        }
    }
    selected
}

/// `servers`: the pods that may be connected to. They give numbers to the names of ports.
fn grants_of<'a>(
    rule: &Rule,
    sources: Option<Rc<Addresses>>,
    destinations: Option<Rc<Addresses>>,
    servers: impl Iterator<Item = &'a Endpoint<'a>>,
) -> Vec<Grant> {
    if rule.ports.is_empty() {
        return vec![Grant { sources, destinations, ports: None }];
    }
    let (mut numbered, mut wanted) = (BTreeMap::<_, Vec<Range>>::new(), BTreeSet::new());
    for (protocol, port) in &rule.ports {
        match port {
            Port::Range(first, last) => {
                numbered.entry(*protocol).or_default().push(((*first).into(), (*last).into()));
            }
            Port::Named(name) => drop(wanted.insert((name.as_str(), *protocol))),
        }
    }
    let mut named = BTreeMap::<_, Vec<IpAddr>>::new();
    for server in servers.take_while(|_| !wanted.is_empty()) {
        for (name, protocol, number) in server.pod.iter().flat_map(|pod| &pod.ports) {
            if wanted.contains(&(name.as_str(), *protocol)) {
                named.entry((*protocol, u128::from(*number))).or_default().push(server.address);
            }
        }
    }
    let numbered = numbered.into_iter().map(|(protocol, ranges)| Grant {
        sources: sources.clone(),
        destinations: destinations.clone(),
        ports: Some((protocol, merged(ranges))),
    });
    let named = named.into_iter().map(|((protocol, number), servers)| Grant {
        sources: sources.clone(),
        destinations: Some(Rc::new(servers.into_iter().collect())),
        ports: Some((protocol, vec![(number, number)])),
    });
    numbered.chain(named).collect()
}
