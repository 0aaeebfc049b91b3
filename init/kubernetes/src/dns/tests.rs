use std::fs;

use hickory_proto::op::{Edns, Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use muster_types::ClusterId;
use muster_types::dns::DnsSettings;
use serde_json::{Value, json};

use super::answer::Reply;
use super::exchange::Protocol;
use super::last_zone::LastZone;
use super::objects::{EndpointSlice, Service};
use super::overrides::Overrides;
use super::zone::Zone;
use crate::api::watch::{WatchedObjects, WatchedResource};
use crate::spec::NodeSpec;

pub(super) const CLUSTER: ClusterId = ClusterId::from_bytes([1; 32]);

fn objects<T: WatchedResource>(by_name: &Value) -> WatchedObjects<T> {
    let all = by_name.as_object().unwrap().iter();
    all.map(|(name, object)| (("default".to_owned(), name.clone()), T::read(object))).collect()
}

fn example() -> (WatchedObjects<Service>, WatchedObjects<EndpointSlice>) {
    let ports =
        json!([{"name": "https", "protocol": "TCP", "port": 443}, {"protocol": "TCP", "port": 80}]);
    let alias = |to| json!({"spec": {"type": "ExternalName", "externalName": to}});
    let headless = json!({"spec": {"clusterIP": "None"}});
    let services = json!({
        "web": {"spec": {"clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"], "ports": ports}},
        "db": headless, "empty": headless, "big": headless,
        "outer": alias("www.example.com"),
        "inner": alias("web.default.svc.cluster.local"),
        "loop": alias("loop.default.svc.cluster.local"),
    });
    let slice = |service, endpoints: Value| {
        let labels = json!({"kubernetes.io/service-name": service});
        json!({"metadata": {"labels": labels}, "ports": ports, "endpoints": endpoints})
    };
    let first = json!({"addresses": ["10.244.0.2"], "hostname": "db-0"});
    let slices = json!({
        "db-a": slice("db", json!([first])),
        "db-b": slice("db", json!([first, {"addresses": ["10.244.0.3"]}])),
        "web": slice("web", json!([{"addresses": ["10.244.0.4"]}])),
        "empty": slice("empty", json!([{"addresses": ["10.244.0.5"], "conditions": {"ready": false}}])),
        "big": slice("big", (0..250).map(|n| json!({"addresses": [format!("10.244.9.{n}")]})).collect()),
    });
    (objects(&services), objects(&slices))
}

pub(super) fn zone() -> Zone {
    let (services, slices) = example();
    Zone::new(&NodeSpec::example().network).with(services, slices)
}

pub(super) fn overrides() -> Overrides {
    let settings = DnsSettings {
        hosts: [("nas.example".to_owned(), vec![[192, 0, 2, 7].into()])].into(),
        stub_domains: [("77.244.10.in-addr.arpa".to_owned(), Vec::new())].into(),
        ..DnsSettings::default()
    };
    Overrides::new(&settings, CLUSTER)
}

pub(super) fn reply_to(zone: &Zone, request: &[u8], protocol: Protocol) -> Reply {
    Reply::to(request, protocol, zone, &overrides()).unwrap()
}

/// Returns a file with the example, without its big slice.
fn last_zone(dir: &tempfile::TempDir) -> LastZone {
    let (services, mut slices) = example();
    slices.retain(|_, slice| slice.service != "big");
    let file = LastZone { path: dir.path().join("run/zone.json"), cluster: CLUSTER };
    file.write(services, slices).unwrap();
    file
}

/// Encodes `TYPE NAME`. `@` stands for the services of the namespace `default`.
pub(super) fn query(text: &str) -> Vec<u8> {
    let (kind, name) = text.split_once(' ').unwrap();
    let name = Name::from_ascii(name.replace('@', "default.svc.cluster.local.")).unwrap();
    let mut message = Message::query();
    message.metadata.id = 7;
    message.add_query(Query::query(name, kind.parse::<RecordType>().unwrap())).to_vec().unwrap()
}

fn answer(zone: &Zone, text: &str) -> String {
    let mut reply = reply_to(zone, &query(text), Protocol::Udp);
    let upstream = reply.upstream.take().map(|query| format!("ask {}", query.query.name()));
    let message = Message::from_vec(&reply.encode().unwrap()).unwrap();
    let mut parts: Vec<_> = message.answers.iter().map(|record| record.data.to_string()).collect();
    parts.sort();
    parts.push(upstream.unwrap_or_else(|| format!("{:?}", message.metadata.response_code)));
    parts.extend(message.authorities.iter().map(|record| record.record_type().to_string()));
    parts.extend(message.additionals.iter().map(|record| format!("+{}", record.data)));
    parts.join(", ").replace("default.svc.cluster.local.", "@")
}

const DB_PORTS: &str =
    "0 33 443 10-244-0-3.db.@, 0 33 443 db-0.db.@, NoError, +10.244.0.2, +10.244.0.3";

#[test]
fn every_kind_of_record_in_the_specification_is_answered() {
    let zone = zone();
    for (query, expected) in [
        ("TXT dns-version.cluster.local.", "1.1.0, NoError"),
        ("A wEb.@", "10.96.0.7, NoError"),
        ("AAAA web.@", "NoError, SOA"),
        ("SRV _https._tcp.web.@", "0 100 443 web.@, NoError, +10.96.0.7"),
        ("PTR 7.0.96.10.in-addr.arpa.", "web.@, NoError"),
        ("A db.@", "10.244.0.2, 10.244.0.3, NoError"),
        ("A db-0.db.@", "10.244.0.2, NoError"),
        ("SRV _https._tcp.db.@", DB_PORTS),
        ("PTR 2.0.244.10.in-addr.arpa.", "db-0.db.@, NoError"),
        ("A empty.@", "NXDomain, SOA"),
        ("A @", "NoError, SOA"),
        ("A example.com.@", "NXDomain, SOA"),
        ("A outer.@", "www.example.com., ask www.example.com."),
        ("CNAME outer.@", "www.example.com., NoError"),
        ("A inner.@", "10.96.0.7, web.@, NoError"),
        ("A 10-244-3-4.default.pod.cluster.local.", "10.244.3.4, NoError"),
        ("AAAA fd00-1--4.default.pod.cluster.local.", "fd00:1::4, NoError"),
        ("PTR 99.0.96.10.in-addr.arpa.", "NXDomain"),
        ("PTR 1.2.0.192.in-addr.arpa.", "ask 1.2.0.192.in-addr.arpa."),
        ("AXFR cluster.local.", "Refused"),
        ("A loop.@", "NoError, SOA"),
    ] {
        assert_eq!(answer(&zone, query), expected, "{query}");
    }
}

/// The bug: a `StatefulSet` behind an ordinary service, or discovery by SRV with an unnamed port, found no peers.
#[test]
fn the_names_that_coredns_adds_are_answered() {
    let zone = zone();
    for (query, expected) in [
        ("A 10-244-0-4.web.@", "10.244.0.4, NoError"),
        ("PTR 4.0.244.10.in-addr.arpa.", "10-244-0-4.web.@, NoError"),
        ("SRV web.@", "0 50 443 web.@, 0 50 80 web.@, NoError, +10.96.0.7"),
        ("SRV db-0.db.@", "0 25 443 db-0.db.@, 0 25 80 db-0.db.@, NoError, +10.244.0.2"),
        ("SRV _other._tcp.web.@", "NXDomain, SOA"),
        ("NS cluster.local.", "ns.dns.cluster.local., NoError, +169.254.20.10"),
    ] {
        assert_eq!(answer(&zone, query), expected, "{query}");
    }
}

/// The bug: nginx refused the resolver that the charts of Loki and Mimir name.
#[test]
fn kube_dns_is_this_server_unless_a_service_has_the_name() {
    let (name, network) = ("kube-dns.kube-system.svc.cluster.local.", NodeSpec::example().network);
    assert_eq!(answer(&zone(), &format!("A {name}")), "169.254.20.10, NoError");
    assert_eq!(answer(&zone(), "PTR 10.20.254.169.in-addr.arpa."), format!("{name}, NoError"));
    let expected = format!("0 100 53 {name}, NoError, +169.254.20.10");
    assert_eq!(answer(&zone(), &format!("SRV _dns._udp.{name}")), expected);
    let metadata = json!({"namespace": "kube-system", "name": "kube-dns"});
    let real = json!({"metadata": metadata, "spec": {"clusterIP": "10.96.0.10"}});
    let zone = Zone::of_objects(&network, &[real], &[]);
    assert_eq!(answer(&zone, &format!("A {name}")), "10.96.0.10, NoError");
    let mut network = network;
    network.pods = "fd00:1::/56".parse().unwrap();
    let zone = Zone::of_objects(&network, &[], &[]);
    assert_eq!(answer(&zone, &format!("AAAA {name}")), "fda9:fe14::10, NoError");
}

#[test]
fn host_entries_come_first_and_a_stub_domain_gets_the_unknown_addresses_of_pods() {
    let zone = zone();
    for (query, expected) in [
        ("A NAS.example.", "192.0.2.7, NoError"),
        ("AAAA nas.example.", "NoError"),
        ("PTR 7.2.0.192.in-addr.arpa.", "nas.example., NoError"),
        ("A a.nas.example.", "ask a.nas.example."),
        ("PTR 1.77.244.10.in-addr.arpa.", "ask 1.77.244.10.in-addr.arpa."),
    ] {
        assert_eq!(answer(&zone, query), expected, "{query}");
    }
}

#[test]
fn a_query_that_is_not_supported_gets_its_error() {
    let code = |change: fn(&mut Message)| {
        let mut request = Message::from_vec(&query("A web.@")).unwrap();
        change(&mut request);
        let reply = reply_to(&zone(), &request.to_vec().unwrap(), Protocol::Udp);
        u16::from(Message::from_vec(&reply.encode().unwrap()).unwrap().metadata.response_code)
    };
    let found = [
        code(|request| request.metadata.op_code = OpCode::Update),
        code(|request| request.queries.clear()),
        code(|request| _ = request.edns.insert(Edns::new()).set_version(1)),
    ];
    let expected = [ResponseCode::NotImp, ResponseCode::FormErr, ResponseCode::BADVERS];
    assert_eq!(found, expected.map(u16::from));
}

#[test]
fn no_name_is_denied_before_the_services_are_known() {
    let zone = Zone::new(&NodeSpec::example().network);
    assert_eq!(answer(&zone, "A web.@"), "ServFail");
    assert_eq!(answer(&zone, "A example.com."), "ask example.com.");
}

/// The bug: pods kept running through a restart of `musterd`, but got SERVFAIL until it had reached the API.
#[test]
fn a_new_process_answers_from_the_last_zone() {
    let dir = tempfile::tempdir().unwrap();
    let zone = last_zone(&dir).read(&NodeSpec::example().network);
    for (query, expected) in [
        ("A inner.@", "10.96.0.7, web.@, NoError"),
        ("SRV _https._tcp.db.@", DB_PORTS),
        ("A 10-244-3-4.default.pod.cluster.local.", "10.244.3.4, NoError"),
        // These may have been created meanwhile.
        ("A new.@", "ServFail"),
        ("A db-1.db.@", "ServFail"),
        ("PTR 99.0.96.10.in-addr.arpa.", "ServFail"),
        // The search list of a pod makes these.
        ("A web.default.svc.cluster.local.@", "NXDomain, SOA"),
        ("A example.com.@", "NXDomain, SOA"),
        ("A example.com.svc.cluster.local.", "NXDomain, SOA"),
        ("A example.com.cluster.local.", "NXDomain, SOA"),
    ] {
        assert_eq!(answer(&zone, query), expected, "{query}");
    }
}

#[test]
fn a_last_zone_of_another_cluster_or_a_damaged_one_is_ignored() {
    let (dir, network) = (tempfile::tempdir().unwrap(), NodeSpec::example().network);
    let file = last_zone(&dir);
    let other = LastZone { cluster: ClusterId::from_bytes([2; 32]), ..file.clone() };
    assert_eq!(answer(&other.read(&network), "A web.@"), "ServFail");
    fs::write(&file.path, "{").unwrap();
    assert_eq!(answer(&file.read(&network), "A web.@"), "ServFail");
}

#[test]
fn a_zone_that_is_too_large_leaves_no_older_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = last_zone(&dir);
    let alias = json!({"spec": {"type": "ExternalName", "externalName": "a".repeat(16 << 20)}});
    file.write(objects(&json!({"long": alias})), WatchedObjects::new()).unwrap_err();
    assert!(!file.path.exists());
}

#[test]
fn the_last_zone_is_read_as_it_was_written() {
    let dir = tempfile::tempdir().unwrap();
    let file = last_zone(&dir);
    let sample =
        muster_compat::check("node/dns-zone-with-all-slices.json", &fs::read(&file.path).unwrap());
    for sample in [sample, muster_compat::sample("node/dns-zone.json")] {
        fs::write(&file.path, muster_compat::with_new_fields_json(&sample, &[])).unwrap();
        let zone = file.read(&NodeSpec::example().network);
        assert_eq!(answer(&zone, "A db.@"), "10.244.0.2, 10.244.0.3, NoError");
    }
}

/// Returns the reply to a client that offers this size, and its length.
fn sized(zone: &Zone, text: &str, protocol: Protocol, size: Option<u16>) -> (Message, usize) {
    let mut request = Message::from_vec(&query(text)).unwrap();
    if let Some(size) = size {
        request.edns.insert(Edns::new()).set_max_payload(size);
    }
    let bytes = reply_to(zone, &request.to_vec().unwrap(), protocol).encode().unwrap();
    (Message::from_vec(&bytes).unwrap(), bytes.len())
}

#[test]
fn a_long_answer_fills_the_size_of_the_client_and_is_whole_over_tcp() {
    let zone = zone();
    for (protocol, size, is_truncated, count) in [
        (Protocol::Udp, None, true, 29),
        (Protocol::Udp, Some(100), true, 28),
        (Protocol::Udp, Some(1232), true, 73),
        (Protocol::Udp, Some(4096), false, 250),
        (Protocol::Tcp, None, false, 250),
    ] {
        let (reply, _) = sized(&zone, "A big.@", protocol, size);
        assert_eq!(
            (reply.metadata.truncation, reply.answers.len()),
            (is_truncated, count),
            "{size:?}"
        );
    }
}

/// The bug: `HAProxy` got a random half of the endpoints in each answer, and took the others for removed.
#[test]
fn a_truncated_answer_has_the_first_srv_records_and_no_room_for_another() {
    let zone = zone();
    let (whole, _) = sized(&zone, "SRV big.@", Protocol::Tcp, None);
    assert_eq!((whole.answers.len(), whole.additionals.len()), (500, 250));
    for (record, target) in whole.additionals.iter().zip(0..) {
        assert_eq!(
            record.name.to_ascii(),
            format!("10-244-9-{target}.big.default.svc.cluster.local.")
        );
    }
    for size in (512..40_000).step_by(997) {
        let (reply, length) = sized(&zone, "SRV big.@", Protocol::Udp, Some(size));
        let count = reply.all_sections().count();
        assert!(reply.all_sections().eq(whole.all_sections().take(count)), "{size}");
        assert_eq!(reply.metadata.truncation, count < 750);
        let room = usize::from(size).checked_sub(length).unwrap();
        assert!(room < 63 || count == 750, "{size}: {room}");
    }
}

/// Anyone with one namespace could have made every node keep millions of records.
#[test]
fn many_ports_of_many_endpoints_make_no_more_records_than_a_message_takes() {
    let ports: Vec<_> = (0..20_000)
        .map(|n| json!({"name": format!("p{n}"), "protocol": "TCP", "port": n}))
        .collect();
    let endpoints: Vec<_> =
        (0..1000).map(|n| json!({"addresses": [format!("fd00::{n}")]})).collect();
    let metadata = json!({"labels": {"kubernetes.io/service-name": "a"}});
    let slices = json!({"a": {"metadata": metadata, "ports": ports, "endpoints": endpoints}});
    let services = json!({"a": {"spec": {"clusterIP": "None"}}});
    let zone = Zone::new(&NodeSpec::example().network).with(objects(&services), objects(&slices));
    let (all, length) = sized(&zone, "SRV a.@", Protocol::Tcp, None);
    assert!(all.metadata.truncation && length > 65_000);
    assert_eq!(sized(&zone, "SRV _p19999._tcp.a.@", Protocol::Tcp, None).0.answers.len(), 1000);
    assert_eq!(sized(&zone, "AAAA a.@", Protocol::Tcp, None).0.answers.len(), 1000);
}

#[tokio::test]
async fn one_pod_cannot_take_all_tasks() {
    let mut tasks = super::client_tasks::ClientTasks::new(8);
    let [greedy, other] = [2, 3].map(|n| [10, 244, 0, n].into());
    while let Some(permit) = tasks.try_acquire(greedy) {
        tasks.spawn(permit, std::future::pending());
    }
    assert!(tasks.try_acquire(other).is_some());
}
