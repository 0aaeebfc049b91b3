//! Writes the filters as a script of `nft`. Pure. Chains and sets have numbers, so no text of an object is in it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::bindings::{self, set};
use super::owners::PolicyInputs;
use super::ranges::Range;
use super::rules::{Filter, Grant, Ruleset, resolve};
use super::table::{BINDINGS, POLICIES};
use crate::network::BRIDGE_NAME;

/// The keyword and the type of the addresses of each family.
const FAMILIES: [(&str, &str); 2] = [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")];

/// The tables of one node. Each script replaces the former table in one transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenderedTable {
    pub script: String,
    /// Isolates the same pods and allows them nothing, for a kernel that rejects `script`.
    pub fallback: String,
    /// Binds the ports of the bridge to their addresses. It comes first, so no address opens before that.
    pub bindings: String,
    /// One for each policy that allows nothing because it cannot be rendered.
    pub problems: BTreeSet<String>,
}

/// Returns the tables of a node. Without policies their scripts only delete the former ones.
pub fn render(inputs: &PolicyInputs) -> RenderedTable {
    if inputs.policies.is_empty() {
        let (script, bindings) = (POLICIES.removal(), BINDINGS.removal());
        return RenderedTable {
            fallback: script.clone(),
            script,
            bindings,
            problems: BTreeSet::new(),
        };
    }
    let ports = inputs.leases.values().filter_map(|lease| Some(lease.port.as_ref()?.name.as_str()));
    let (ports, (mut ruleset, problems)) = (ports.collect(), resolve(inputs));
    let script = write(&ruleset, &ports);
    for filter in [&mut ruleset.ingress, &mut ruleset.egress] {
        filter.policies.clear();
        filter.pods.values_mut().flatten().for_each(Vec::clear);
    }
    let (fallback, bindings) = (write(&ruleset, &ports), bindings::script(inputs));
    RenderedTable { script, fallback, bindings, problems }
}

/// Returns the script that closes every pod.
pub(super) fn closed() -> String {
    write(&Ruleset::default(), &BTreeSet::new())
}

/// `ports`: the names of the bridge's ports.
fn write(ruleset: &Ruleset, ports: &BTreeSet<&str>) -> String {
    let mut writer = Writer::default();
    writer.filter("ingress", "daddr", &ruleset.ingress);
    writer.filter("egress", "saddr", &ruleset.egress);
    // Services are translated before these hooks, and sources after them. What the node itself sends passes none.
    // Each direction has its own base chain, because `accept` ends one.
    for (hook, interface, direction) in [
        ("forward", "iifname", "egress"),
        ("input", "iifname", "egress"),
        ("forward", "oifname", "ingress"),
    ] {
        let rules = [
            format!("type filter hook {hook} priority -10; policy accept;"),
            "ct state established,related accept".to_owned(),
            format!("{interface} \"{BRIDGE_NAME}\" goto {direction}"),
        ];
        writer.chain(&format!("{hook}-{direction}"), rules);
    }
    writer.untracked(ruleset);
    // The bridge hands a frame for a group of the link, such as LLDP, to the node as one from the port itself.
    let ports = set(ports.iter().map(|name| format!("\"{name}\"")));
    let hook = "type filter hook input priority -10; policy accept;".to_owned();
    writer.chain(
        "input-ports",
        [hook].into_iter().chain(ports.map(|all| format!("iifname {all} drop"))),
    );
    let Writer { declarations, chains, .. } = writer;
    format!(
        "{}table {} {{\n{}{}}}\n",
        POLICIES.removal(),
        POLICIES.name.join(" "),
        declarations.concat(),
        chains.concat()
    )
}

#[derive(Default)]
struct Writer<'a> {
    /// The number of each set, by its family and its content.
    sets: BTreeMap<(usize, &'a [Range]), usize>,
    declarations: Vec<String>,
    chains: Vec<String>,
}

impl<'a> Writer<'a> {
    fn chain(&mut self, name: &str, rules: impl IntoIterator<Item = String>) {
        let rules: Vec<_> = rules.into_iter().map(|rule| format!("    {rule}\n")).collect();
        self.chains.push(format!("  chain {name} {{\n{}  }}\n", rules.concat()));
    }

    /// `own`: the field with the address of this node's pod. Pods with the same policies share a chain.
    fn filter(&mut self, name: &str, own: &str, filter: &'a Filter) {
        for (number, grants) in filter.policies.iter().enumerate() {
            let rules: Vec<_> = grants.iter().flat_map(|grant| self.grant(grant)).collect();
            self.chain(&format!("{name}-policy-{number}"), rules);
        }
        let groups: BTreeSet<_> = filter.pods.values().flatten().collect();
        let groups: BTreeMap<_, usize> = groups.into_iter().zip(0..).collect();
        for (policies, number) in &groups {
            let jumps = policies.iter().map(|policy| format!("jump {name}-policy-{policy}"));
            self.chain(&format!("{name}-pods-{number}"), jumps.chain(["drop".to_owned()]));
        }
        let mut rules = vec![
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept"
                .to_owned(),
        ];
        for (family, (ip, _)) in FAMILIES.into_iter().enumerate() {
            let pods =
                filter.pods.iter().filter(|(address, _)| usize::from(address.is_ipv6()) == family);
            let (hairpins, verdicts): (Vec<_>, Vec<_>) = pods
                .map(|(address, policies)| {
                    let verdict = match policies {
                        Some(policies) => format!("goto {name}-pods-{}", groups[policies]),
                        None => "accept".to_owned(),
                    };
                    (format!("{address} . {address}"), format!("{address} : {verdict}"))
                })
                .unzip();
            if !verdicts.is_empty() {
                // A pod always reaches itself, also through a Service.
                rules.push(format!("{ip} saddr . {ip} daddr {{ {} }} accept", hairpins.join(", ")));
                rules.push(format!("{ip} {own} vmap {{ {} }}", verdicts.join(", ")));
            }
        }
        self.chain(name, rules.into_iter().chain(["drop".to_owned()]));
    }

    /// The kernel takes up an unknown connection of TCP at any packet, and takes its sender for the client. So the server of
    /// a forbidden connection could revive it. Such a packet is dropped if it may be a reply that policies would judge.
    fn untracked(&mut self, ruleset: &Ruleset) {
        let mut rules = Vec::new();
        for (field, filter) in [("saddr", &ruleset.ingress), ("daddr", &ruleset.egress)] {
            for (family, (ip, _)) in FAMILIES.into_iter().enumerate() {
                let isolated = filter.pods.iter().filter(|(address, policies)| {
                    policies.is_some() && usize::from(address.is_ipv6()) == family
                });
                let isolated = set(isolated.map(|(address, _)| address.to_string()));
                rules.extend(isolated.map(|all| format!("{ip} {field} {all} drop")));
            }
        }
        self.chain("untracked", rules);
        for hook in ["forward", "output"] {
            let rules = [
                format!("type filter hook {hook} priority -10; policy accept;"),
                "ct state new tcp flags & ack == ack goto untracked".to_owned(),
            ];
            self.chain(&format!("{hook}-untracked"), rules);
        }
    }

    /// Returns a rule for each family in which the grant allows something.
    fn grant(&mut self, grant: &'a Grant) -> Vec<String> {
        let action = grant.ports.as_ref().map_or("accept".to_owned(), |(protocol, ranges)| {
            let ports = list(ranges, |port| port.to_string());
            format!("meta l4proto {} th dport {{ {ports} }} accept", *protocol as u8)
        });
        let fields = [("saddr", &grant.sources), ("daddr", &grant.destinations)];
        let fields: Vec<_> =
            fields.into_iter().filter_map(|(field, set)| Some((field, set.as_deref()?))).collect();
        if fields.is_empty() {
            return vec![action];
        }
        let mut rules = Vec::new();
        for (family, (ip, _)) in FAMILIES.into_iter().enumerate() {
            if fields.iter().all(|(_, set)| !set.0[family].is_empty()) {
                let matches: Vec<_> = fields
                    .iter()
                    .map(|&(field, set)| {
                        format!("{ip} {field} {}", self.set(family, &set.0[family]))
                    })
                    .collect();
                rules.push(format!("{} {action}", matches.join(" ")));
            }
        }
        rules
    }

    /// Returns the expression for these addresses. Rules with the same ones share a set.
    fn set(&mut self, family: usize, ranges: &'a [Range]) -> String {
        let address = |number: u128| match u32::try_from(number) {
            Ok(number) if family == 0 => IpAddr::from(Ipv4Addr::from_bits(number)).to_string(),
            _ => Ipv6Addr::from_bits(number).segments().map(|part| format!("{part:x}")).join(":"),
        };
        if ranges.len() == 1 {
            return list(ranges, address);
        }
        let next = self.sets.len();
        let number = *self.sets.entry((family, ranges)).or_insert(next);
        if number == next {
            let (kind, elements) = (FAMILIES[family].1, list(ranges, address));
            self.declarations.push(format!(
                "  set addresses-{number} {{ type {kind}; flags interval; elements = {{ {elements} }}; }}\n"
            ));
        }
        format!("@addresses-{number}")
    }
}

fn list(ranges: &[Range], show: impl Fn(u128) -> String) -> String {
    let range = |&(first, last): &Range| {
        if first == last { show(first) } else { format!("{}-{}", show(first), show(last)) }
    };
    ranges.iter().map(range).collect::<Vec<_>>().join(", ")
}
