use std::fs;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use muster_types::ClusterId;
use serde_json::{Value, json};

use super::answer::{Protocol, Reply};
use super::last_zone::LastZone;
use super::objects::{EndpointSlice, Service};
use super::zone::Zone;
use crate::api::watch::{WatchedObjects, WatchedResource};
use crate::spec::NodeSpec;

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
        "big": slice("big", (0..100).map(|n| json!({"addresses": [format!("10.244.9.{n}")]})).collect()),
    });
    (objects(&services), objects(&slices))
}

pub(super) fn zone() -> Zone {
    let (services, slices) = example();
    Zone::new(&NodeSpec::example().network).with(&services, &slices)
}

/// Returns a file with the example, without its big slice.
fn last_zone(dir: &tempfile::TempDir) -> LastZone {
    let (services, mut slices) = example();
    slices.retain(|_, slice| slice.service != "big");
    let (path, cluster) = (dir.path().join("run/zone.json"), ClusterId::from_bytes([1; 32]));
    let file = LastZone { path, cluster };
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
    let mut reply = Reply::to(&query(text), Protocol::Udp, zone).unwrap();
    let upstream = reply.upstream.take().map(|query| format!("ask {}", query.queries[0].name()));
    let message = Message::from_vec(&reply.encode().unwrap()).unwrap();
    let mut parts: Vec<_> = message.answers.iter().map(|record| record.data.to_string()).collect();
    parts.sort();
    parts.push(upstream.unwrap_or_else(|| format!("{:?}", message.metadata.response_code)));
    parts.extend(message.authorities.iter().map(|record| record.record_type().to_string()));
    parts.join(", ").replace("default.svc.cluster.local.", "@")
}

#[test]
fn every_kind_of_record_in_the_specification_is_answered() {
    let zone = zone();
    for (query, expected) in [
        ("TXT dns-version.cluster.local.", "1.1.0, NoError"),
        ("A wEb.@", "10.96.0.7, NoError"),
        ("AAAA web.@", "NoError, SOA"),
        ("SRV _https._tcp.web.@", "0 100 443 web.@, NoError"),
        ("PTR 7.0.96.10.in-addr.arpa.", "web.@, NoError"),
        ("A db.@", "10.244.0.2, 10.244.0.3, NoError"),
        ("A db-0.db.@", "10.244.0.2, NoError"),
        ("SRV _https._tcp.db.@", "0 100 443 10-244-0-3.db.@, 0 100 443 db-0.db.@, NoError"),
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
        ("AXFR cluster.local.", "NotImp"),
    ] {
        assert_eq!(answer(&zone, query), expected, "{query}");
    }
    assert!(answer(&zone, "A loop.@").ends_with("ServFail"));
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
        ("SRV _https._tcp.db.@", "0 100 443 10-244-0-3.db.@, 0 100 443 db-0.db.@, NoError"),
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
    let sample = muster_compat::check("node/dns-zone.json", &fs::read(&file.path).unwrap());
    assert!(!String::from_utf8_lossy(&sample).contains("10.244.0.4"), "`web` is not headless");
    fs::write(&file.path, muster_compat::with_new_fields_json(&sample, &[])).unwrap();
    let zone = file.read(&NodeSpec::example().network);
    assert_eq!(answer(&zone, "A db.@"), "10.244.0.2, 10.244.0.3, NoError");
}

#[test]
fn a_long_answer_is_truncated_in_a_datagram_and_whole_over_tcp() {
    let over = |protocol| {
        let bytes = Reply::to(&query("A big.@"), protocol, &zone()).unwrap().encode().unwrap();
        let message = Message::from_vec(&bytes).unwrap();
        (bytes.len() <= 512, message.metadata.truncation, message.answers.len())
    };
    assert_eq!(over(Protocol::Udp), (true, true, 21));
    assert_eq!(over(Protocol::Tcp), (false, false, 100));
}

#[test]
fn the_server_never_forwards_to_itself() {
    let servers =
        super::forward::servers("search a\nnameserver 169.254.20.10\nnameserver ::1 # own\n");
    assert_eq!(servers, ["[::1]:53".parse().unwrap()]);
}

#[test]
fn a_link_local_server_has_its_interface() {
    let servers = super::forward::servers("nameserver fe80::1%lo\nnameserver fe80::1%7\n");
    assert_eq!(servers, ["[fe80::1%1]:53", "[fe80::1%7]:53"].map(|one| one.parse().unwrap()));
}

/// Anyone with one namespace could have made every node keep millions of records.
#[test]
fn one_namespace_cannot_fill_the_zone() {
    let ports: Vec<_> = (0..30_000)
        .map(|n| json!({"name": format!("p{n}"), "protocol": "TCP", "port": n}))
        .collect();
    let services = json!({"a": {"spec": {"clusterIP": "10.96.0.6", "ports": ports}}, "web": {"spec": {"clusterIP": "10.96.0.7"}}});
    let zone =
        Zone::new(&NodeSpec::example().network).with(&objects(&services), &WatchedObjects::new());
    assert!(zone.incomplete.contains("default"));
    assert_eq!(answer(&zone, "SRV a.@"), "NXDomain, SOA");
    assert_eq!(answer(&zone, "A web.@"), "10.96.0.7, NoError");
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
