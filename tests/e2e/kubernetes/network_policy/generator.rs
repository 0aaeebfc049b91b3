//! Random policies that the API accepts, and pods for them.

use std::net::IpAddr;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

pub(super) const NAMESPACES: [&str; 2] = ["x", "y"];
pub(super) const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];

pub(super) struct Generator(StdRng);

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())].clone()
    }

    fn some(&mut self, most: usize, mut one: impl FnMut(&mut Self) -> Value) -> Vec<Value> {
        (0..self.0.random_range(0..=most)).map(|_| one(self)).collect()
    }

    pub(super) fn labels(&mut self) -> Value {
        let (a, b) = (self.pick(&["1", "2"]), self.pick(&["1", "2"]));
        self.pick(&[json!({"a": a}), json!({"b": b}), json!({"a": a, "b": b})])
    }

    /// Returns the ports of a container. A name has other numbers in other pods.
    pub(super) fn container_ports(&mut self) -> Value {
        let (number, protocol) = (self.pick(&[80, 81]), self.pick(&["TCP", "TCP", "UDP"]));
        json!([{"name": "web", "containerPort": number, "protocol": protocol}])
    }

    /// `addresses`: those that the blocks are around.
    pub(super) fn policies(&mut self, addresses: &[IpAddr]) -> Vec<Value> {
        let policy = |number| {
            let mut rules = |peers: &str| {
                self.some(3, |this| json!({peers: this.some(2, |this| this.peer(addresses)), "ports": this.some(2, Self::port)}))
            };
            let (ingress, egress) = (rules("from"), rules("to"));
            let types = self.pick(&[&["Ingress"][..], &["Egress"], &["Ingress", "Egress"]]);
            json!({
                "apiVersion": "networking.k8s.io/v1",
                "kind": "NetworkPolicy",
                "metadata": {"namespace": self.pick(&NAMESPACES), "name": format!("random-{number}")},
                "spec": {"podSelector": self.selector(), "policyTypes": types, "ingress": ingress, "egress": egress},
            })
        };
        (0..4).map(policy).collect()
    }

    fn selector(&mut self) -> Value {
        let (key, values) = (self.pick(&["a", "b"]), self.pick(&[&["1"][..], &["2"], &["1", "2"]]));
        let listing =
            json!({"key": key, "operator": self.pick(&["In", "NotIn"]), "values": values});
        let presence = json!({"key": self.pick(&["a", "b"]), "operator": self.pick(&["Exists", "DoesNotExist"])});
        let labels = self.labels();
        self.pick(&[
            json!({}),
            json!({}),
            json!({"matchLabels": labels}),
            json!({"matchExpressions": [listing]}),
            json!({"matchExpressions": [presence]}),
            json!({"matchLabels": {key: "1"}, "matchExpressions": [presence]}),
        ])
    }

    fn peer(&mut self, addresses: &[IpAddr]) -> Value {
        let (namespaces, pods, address) = (self.selector(), self.selector(), self.pick(addresses));
        let full = if address.is_ipv6() { 128 } else { 32 };
        let length = self.pick(&[0, 4, full - 8, full - 2, full]);
        // An exception must be within its block.
        let near =
            addresses.iter().filter(|other| length == 0 && other.is_ipv6() == address.is_ipv6());
        let near: Vec<_> = near.chain([&address]).collect();
        let except = self.some(if length < full { 2 } else { 0 }, |this| {
            format!("{}/{}", this.pick(&near), this.pick(&[full - 1, full])).into()
        });
        let block = json!({"ipBlock": {"cidr": format!("{address}/{length}"), "except": except}});
        self.pick(&[
            json!({"podSelector": pods}),
            json!({"namespaceSelector": namespaces}),
            json!({"namespaceSelector": namespaces, "podSelector": pods}),
            json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}}),
            block.clone(),
            block,
        ])
    }

    fn port(&mut self) -> Value {
        let (protocol, port) = (self.pick(&PROTOCOLS), self.pick(&[53, 80, 81]));
        let (end, name) = (self.pick(&[81, 82]), self.pick(&["web", "web", "dns"]));
        self.pick(&[
            json!({"port": port}),
            json!({"port": name}),
            json!({"protocol": protocol}),
            json!({"protocol": protocol, "port": port}),
            json!({"protocol": protocol, "port": port, "endPort": end}),
            json!({"protocol": protocol, "port": name}),
        ])
    }
}
