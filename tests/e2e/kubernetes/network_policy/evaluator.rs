//! Decides one connection from the objects, by the words of the API reference. It shares no code with Muster.

use std::net::IpAddr;

use serde_json::Value;

/// The first packet of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flow {
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    pub(super) protocol: &'static str,
    pub(super) port: u16,
}

#[derive(Debug, Clone)]
pub(super) struct Objects {
    pub(super) namespaces: Vec<Value>,
    pub(super) pods: Vec<Value>,
    pub(super) policies: Vec<Value>,
}

pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn addresses(pod: &Value) -> impl Iterator<Item = IpAddr> {
    list(&pod["status"]["podIPs"]).iter().filter_map(|entry| entry["ip"].as_str()?.parse().ok())
}

impl Objects {
    pub(super) fn allows(&self, flow: Flow) -> bool {
        self.lets_out(flow) && self.lets_in(flow)
    }

    pub(super) fn lets_out(&self, flow: Flow) -> bool {
        self.side_allows(flow, ["Egress", "egress", "to"], flow.from, flow.to)
    }

    pub(super) fn lets_in(&self, flow: Flow) -> bool {
        self.side_allows(flow, ["Ingress", "ingress", "from"], flow.to, flow.from)
    }

    fn pod_at(&self, address: IpAddr) -> Option<&Value> {
        let mut pods = self.pods.iter().filter(|pod| pod["spec"]["hostNetwork"] != true);
        pods.find(|pod| addresses(pod).any(|own| own == address))
    }

    fn side_allows(
        &self,
        flow: Flow,
        [kind, rules, peers]: [&str; 3],
        own: IpAddr,
        other: IpAddr,
    ) -> bool {
        let Some(pod) = self.pod_at(own).filter(|_| own != other) else { return true };
        let namespace = &pod["metadata"]["namespace"];
        let applies = |policy: &&Value| {
            policy["metadata"]["namespace"] == *namespace
                && list(&policy["spec"]["policyTypes"]).iter().any(|listed| listed == kind)
                && selects(&policy["spec"]["podSelector"], pod)
        };
        let policies: Vec<_> = self.policies.iter().filter(applies).collect();
        policies.is_empty()
            || policies.iter().flat_map(|policy| list(&policy["spec"][rules])).any(|rule| {
                let (peers, ports) = (list(&rule[peers]), list(&rule["ports"]));
                (ports.is_empty() || ports.iter().any(|port| self.has_port(port, flow)))
                    && (peers.is_empty()
                        || peers.iter().any(|peer| self.has_peer(peer, namespace, other)))
            })
    }

    fn has_peer(&self, peer: &Value, own_namespace: &Value, address: IpAddr) -> bool {
        if let Some(block) = peer.get("ipBlock") {
            return is_in(&block["cidr"], address)
                && !list(&block["except"]).iter().any(|cidr| is_in(cidr, address));
        }
        let Some(pod) = self.pod_at(address) else { return false };
        let name = &pod["metadata"]["namespace"];
        let has_namespace =
            peer.get("namespaceSelector").map_or(name == own_namespace, |selector| {
                self.namespaces
                    .iter()
                    .any(|one| one["metadata"]["name"] == *name && selects(selector, one))
            });
        has_namespace && selects(&peer["podSelector"], pod)
    }

    fn has_port(&self, entry: &Value, flow: Flow) -> bool {
        let has_protocol = |of: &Value| of["protocol"].as_str().unwrap_or("TCP") == flow.protocol;
        has_protocol(entry)
            && match &entry["port"] {
                Value::Null => true,
                Value::String(name) => self.pod_at(flow.to).is_some_and(|pod| {
                    let mut ports =
                        list(&pod["spec"]["containers"]).iter().flat_map(|one| list(&one["ports"]));
                    ports.any(|port| {
                        port["name"] == *name
                            && port["containerPort"] == flow.port
                            && has_protocol(port)
                    })
                }),
                first => (first.as_u64()..=entry["endPort"].as_u64().or(first.as_u64()))
                    .contains(&Some(u64::from(flow.port))),
            }
    }
}

fn selects(selector: &Value, object: &Value) -> bool {
    let labels = &object["metadata"]["labels"];
    let mut exact = selector["matchLabels"].as_object().into_iter().flatten();
    exact.all(|(key, value)| labels[key] == *value)
        && list(&selector["matchExpressions"]).iter().all(|expression| {
            let value = &labels[expression["key"].as_str().unwrap_or_default()];
            match expression["operator"].as_str() {
                Some("In") => list(&expression["values"]).contains(value),
                Some("NotIn") => !list(&expression["values"]).contains(value),
                Some("Exists") => !value.is_null(),
                _ => value.is_null(),
            }
        })
}

fn is_in(cidr: &Value, address: IpAddr) -> bool {
    let bits = |address| match address {
        IpAddr::V4(v4) => format!("4{:032b}", v4.to_bits()),
        IpAddr::V6(v6) => format!("6{:0128b}", v6.to_bits()),
    };
    let parts = cidr.as_str().and_then(|text| text.split_once('/'));
    let parts =
        parts.and_then(|(network, length)| network.parse().ok().zip(length.parse::<usize>().ok()));
    parts.is_some_and(|(network, length)| {
        bits(network)[..=length] == *bits(address).get(..=length).unwrap_or_default()
    })
}
