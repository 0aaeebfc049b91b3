//! The names of the test: objects of Kubernetes, and the zones of servers outside of the cluster.

use std::fmt::Write as _;
use std::fs;
use std::net::SocketAddr;

use anyhow::Result;
use muster_tests::dns::TestDnsServer;
use muster_tests::lab::LabProcess;
use muster_tests::{Lab, LabCluster, coredns, eventually};
use serde_json::{Value, json};

use crate::kubectl::Kubectl;

/// Endpoints of the service `many`.
pub(super) const MANY: u8 = 30;

const ZONE: &str = r#"$ORIGIN lab.example.
$TTL 300
@ SOA ns hostmaster 1 7200 1800 86400 300
@ NS ns
ns A 192.0.2.1
outside A 192.0.2.9
outside AAAA 2001:db8::9
short 1 A 192.0.2.10
www CNAME outside
dangling CNAME none
@ MX 10 outside
_sip._udp SRV 1 2 5060 outside
@ TXT "two" "strings"
@ CAA 0 issue "ca.example"
naptr NAPTR 100 10 "u" "E2U+sip" "!^.*$!sip:a@lab.example!" .
other TYPE65280 \# 3 010203
child NS ns.child
ns.child A 192.0.2.2
"#;

/// Servers outside of the cluster.
pub(super) struct Upstreams {
    /// It has `lab.example`, and refuses all other names.
    pub(super) main: SocketAddr,
    /// It has `corp.example`, over UDP only.
    pub(super) stub: SocketAddr,
    /// No server has this port.
    pub(super) dead: SocketAddr,
    _servers: (LabProcess, TestDnsServer),
}

impl Upstreams {
    pub(super) fn serve(lab: &Lab) -> Result<Self> {
        let (host, mut zone) = (lab.host("dns")?, ZONE.to_owned());
        // CoreDNS 1.8.4 offers an upstream only 2,048 bytes, and these fit.
        for number in 0..120 {
            writeln!(zone, "big A 198.51.100.{number}")?;
        }
        let file = host.dir().join("zone");
        fs::write(&file, zone)?;
        let (main, plugin) = (SocketAddr::new(host.ip(), 53), format!("file {}", file.display()));
        let server = coredns::serve(&host, main, &[("lab.example", &plugin)])?;
        let names = [("wiki".to_owned(), [192, 0, 2, 80].into())].into();
        let stub = TestDnsServer::serve(&lab.host("stub")?, "corp.example", &names)?;
        let dead = SocketAddr::new(host.ip(), 54);
        Ok(Self { main, stub: stub.address(), dead, _servers: (server, stub) })
    }
}

/// Creates the services. Their endpoints are written by hand, and have no pods.
pub(super) fn create_objects(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let service = |name: &str, spec: Value| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    let slice = |name: &str, family: &str, ports: &Value, endpoints: Value| {
        let labels = json!({"kubernetes.io/service-name": name.split('-').next()});
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": family,
            "metadata": {"name": name, "labels": labels}, "ports": ports, "endpoints": endpoints})
    };
    let range = |third: u8, count: u8| -> Value {
        (1..=count).map(|last| json!({"addresses": [format!("10.244.{third}.{last}")]})).collect()
    };
    let alias = |name, to: &str| service(name, json!({"type": "ExternalName", "externalName": to}));
    let headless = |name| service(name, json!({"clusterIP": "None"}));
    let (http, unnamed) = (json!([{"name": "http", "port": 80}]), json!([{"port": 80}]));
    let two =
        json!([{"name": "http", "port": 80}, {"name": "log", "port": 514, "protocol": "UDP"}]);
    let named = |host: &str, address: &str| json!({"hostname": host, "addresses": [address]});
    let unready = json!({"addresses": ["10.244.90.9"], "conditions": {"ready": false}});
    let items = [
        service("plain", json!({"clusterIP": "10.96.0.20", "ports": two})),
        slice(
            "plain",
            "IPv4",
            &two,
            json!([named("p-0", "10.244.91.1"), {"addresses": ["10.244.91.2"]}]),
        ),
        service("unnamed", json!({"clusterIP": "10.96.0.21", "ports": unnamed})),
        slice("unnamed", "IPv4", &unnamed, json!([named("u-0", "10.244.91.1")])),
        headless("db"),
        slice(
            "db-a",
            "IPv4",
            &two,
            json!([named("db-0", "10.244.90.1"), named("db-1", "10.244.90.2"), unready]),
        ),
        slice(
            "db-b",
            "IPv6",
            &two,
            json!([named("db-0", "fd00:9::1"), {"addresses": ["fd00:9::3"]}]),
        ),
        headless("portless"),
        slice("portless", "IPv4", &json!([]), range(92, 2)),
        headless("empty"),
        headless("many"),
        slice("many", "IPv4", &http, range(98, MANY)),
        headless("big"),
        slice("big", "IPv4", &http, range(99, 250)),
        alias("outer", "www.lab.example"),
        alias("outerbig", "big.lab.example"),
        alias("outernone", "none.lab.example"),
        alias("outerrefused", "a.test"),
        alias("outerhost", "nas.example"),
        alias("inner", "plain.default.svc.cluster.local"),
        alias("chain", "outer.default.svc.cluster.local"),
        alias("innernone", "none.default.svc.cluster.local"),
        alias("circle", "circle.default.svc.cluster.local"),
        alias("address", "192.0.2.1"),
    ];
    let file = cluster.operator.dir().join("dns-objects.json");
    fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
    eventually("the services", || kubectl.run(&format!("apply -f {}", file.display()))?.success())?;
    Ok(())
}
