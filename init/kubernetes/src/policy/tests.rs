//! A test in tests/e2e/kubernetes compares the meaning of policies with an evaluator. These are the other cases.

use std::fs;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use muster_fuzz::{FuzzVerdict, refused, target};
use serde_json::{Value, json};

use super::leases::LeaseReader;
use super::owners::endpoints;
use super::ranges::Addresses;
use super::rules::resolve;
use super::*;
use crate::api::watch::WatchedResource as _;

const FIRST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 244, 0, 2));

fn key(namespace: &str, name: &str) -> (String, String) {
    (namespace.to_owned(), name.to_owned())
}

fn pod(uid: &str, node: &str, address: Option<&str>) -> Pod {
    let addresses = Vec::from_iter(address.map(|ip| json!({"ip": ip})));
    Pod::read(
        &json!({"metadata": {"uid": uid}, "spec": {"nodeName": node}, "status": {"podIPs": addresses}}),
    )
}

fn holder(name: &str, uid: &str) -> LeaseHolder {
    LeaseHolder::Pod { namespace: "x".to_owned(), name: name.to_owned(), uid: Some(uid.to_owned()) }
}

/// The pod x/a has [`FIRST`] on this node, which its kubelet has not reported.
fn inputs(spec: &Value) -> PolicyInputs {
    let subnets = [("near", "10.244.0.0/24"), ("far", "10.244.1.0/24")];
    PolicyInputs {
        node: "near".to_owned(),
        policies: [(key("x", "p"), NetworkPolicy::read(&json!({"spec": spec})))].into(),
        pods: [(key("x", "a"), pod("1", "near", None))].into(),
        namespaces: [(key("", "x"), Namespace::read(&json!({})))].into(),
        subnets: subnets
            .map(|(node, subnet)| (node.to_owned(), vec![subnet.parse().unwrap()]))
            .into(),
        leases: [(
            FIRST,
            Lease { attachment: "a".to_owned(), holder: holder("a", "1"), port: None },
        )]
        .into(),
        dns: vec![[169, 254, 20, 10].into(), [10, 96, 0, 10].into()],
    }
}

/// Returns the number of grants for connections to [`FIRST`]; `None` if it is not isolated.
fn grants(inputs: &PolicyInputs) -> Option<usize> {
    let filter = resolve(inputs).0.ingress;
    let Some(policies) = filter.pods.get(&FIRST) else { return Some(0) };
    Some(policies.as_ref()?.iter().map(|index| filter.policies[*index].len()).sum())
}

#[test]
fn an_address_has_the_rules_of_the_pod_that_holds_its_lease() {
    let known = inputs(&json!({"ingress": [{}]}));
    assert_eq!(grants(&known), Some(1));
    let with = |holder| {
        let mut inputs = known.clone();
        inputs.leases.get_mut(&FIRST).unwrap().holder = holder;
        inputs
    };
    for doubtful in
        [LeaseHolder::Pending, LeaseHolder::Unrecorded, holder("new", "2"), holder("a", "2")]
    {
        assert_eq!(grants(&with(doubtful.clone())), Some(0), "{doubtful:?}");
    }
    let elsewhere =
        LeaseHolder::Pod { namespace: "y".to_owned(), name: "new".to_owned(), uid: None };
    assert_eq!(grants(&with(elsewhere)), None, "no policy can select it");
    let mut reported = with(LeaseHolder::Unrecorded);
    reported.pods.insert(key("x", "a"), pod("1", "near", Some("10.244.0.2")));
    assert_eq!(grants(&reported), Some(1));
    reported.leases.clear();
    assert_eq!(grants(&reported), Some(0), "the API is late");
}

#[test]
fn a_reused_address_is_closed_while_the_api_gives_it_to_its_former_pod() {
    let mut inputs = inputs(&json!({"ingress": [{}]}));
    let former = pod("0", "near", Some("10.244.0.2"));
    inputs.pods.insert(key("y", "former"), former.clone());
    let open = resolve(&inputs).0.egress.pods;
    assert!(!open.contains_key(&"10.244.0.2".parse().unwrap()) && grants(&inputs) == Some(0));
    inputs.pods.insert(key("y", "former"), Pod { is_terminating: true, ..former });
    assert_eq!(grants(&inputs), Some(1));
}

#[test]
fn a_pod_of_another_node_counts_only_with_an_address_that_is_its_own() {
    let mut inputs = inputs(&Value::Null);
    inputs.subnets.insert("third".to_owned(), vec!["10.244.2.0/24".parse().unwrap()]);
    inputs.pods.extend([
        (key("honest", "a"), pod("", "far", Some("10.244.1.2"))),
        (key("thief", "a"), pod("", "third", Some("10.244.1.2"))),
        (key("leaving", "a"), Pod { is_terminating: true, ..pod("", "far", Some("10.244.1.2")) }),
        (key("last", "a"), Pod { is_terminating: true, ..pod("", "far", Some("10.244.1.3")) }),
        (key("twins", "a"), pod("", "far", Some("10.244.1.4"))),
        (key("twins", "b"), pod("", "far", Some("10.244.1.4"))),
    ]);
    assert!(endpoints(&inputs).into_keys().eq(["honest", "last", "x"]));
}

#[test]
fn a_pod_has_the_ports_of_its_sidecars_the_uid_of_its_kubelet_and_no_address_after_its_end() {
    let ports = |name: &str| json!([{"name": name, "containerPort": 80}]);
    let read = Pod::read(&json!({
        "metadata": {"uid": "mirror", "annotations": {"kubernetes.io/config.mirror": "static"}},
        "spec": {"initContainers": [{"ports": ports("init")}, {"ports": ports("side"), "restartPolicy": "Always"}]},
        "status": {"phase": "Succeeded", "podIPs": [{"ip": "10.244.0.2"}]},
    }));
    assert!(read.ports.iter().map(|port| &port.0).eq(["side"]));
    assert_eq!((read.uid.as_str(), read.addresses.len()), ("static", 0));
}

#[test]
fn a_policy_that_cannot_be_rendered_denies_and_is_reported() {
    let from = |peer: Value| json!({"ingress": [{}, {"from": [peer]}]});
    let port = |port: Value| json!({"ingress": [{}, {"ports": [port]}]});
    for (spec, expected) in [
        (from(json!({"ipBlock": {"cidr": "010.0.0.0/8"}})), "not a CIDR"),
        (from(json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/33"]}})), "not a CIDR"),
        (from(json!({"newSelector": {}})), "either selectors or an ipBlock"),
        (port(json!({"protocol": "ICMP"})), "protocol"),
        (port(json!({"port": 9, "endPort": 8})), "endPort"),
        (port(json!({"port": "web", "endPort": 8})), "number of a port"),
        (port(json!({"port": 70_000})), "number of a port"),
        (json!({"ingress": [{"from": "all"}]}), "invalid type"),
        (json!({"policyTypes": ["Sideways"], "ingress": [{}]}), "policy type"),
        (
            json!({"podSelector": {"matchExpressions": [{"operator": "Gt"}]}, "ingress": [{}]}),
            "operator",
        ),
        (json!({"ingress": vec![json!({}); 5_001]}), "too large"),
    ] {
        let inputs = inputs(&spec);
        let problem = render(&inputs).problems.pop_first().unwrap();
        assert!(problem.contains("x/p allows nothing") && problem.contains(expected), "{problem}");
        assert_eq!(grants(&inputs), Some(0), "{problem}");
    }
}

/// The bug: only each policy had a limit, so one namespace could make the table of all too large to load.
#[test]
fn the_policies_of_one_namespace_share_a_limit_that_spares_the_others() {
    let mut inputs = inputs(&json!({"ingress": [{}]}));
    let address: IpAddr = [10, 244, 0, 3].into();
    let holder = LeaseHolder::Pod { namespace: "big".to_owned(), name: "a".to_owned(), uid: None };
    inputs.leases.insert(address, Lease { attachment: "b".to_owned(), holder, port: None });
    inputs.pods.insert(key("big", "a"), pod("2", "near", None));
    let large = NetworkPolicy::read(&json!({"spec": {"ingress": vec![json!({}); 4_000]}}));
    inputs.policies.extend((0..10).map(|number| (key("big", &number.to_string()), large.clone())));
    let (ruleset, problems) = resolve(&inputs);
    assert!(ruleset.ingress.policies.iter().map(Vec::len).eq([4_000, 4_000, 1]));
    assert_eq!(ruleset.ingress.pods[&address], Some(vec![0, 1]));
    assert_eq!(ruleset.ingress.pods[&FIRST], Some(vec![2]));
    assert_eq!(problems.len(), 8);
    assert!(problems.iter().all(|problem| problem.contains("policy big/")), "{problems:?}");
}

#[test]
fn the_fallback_isolates_the_same_pods_and_no_policies_need_no_table() {
    let table = render(&inputs(&json!({"ingress": [{}]})));
    assert_eq!(table.fallback, render(&inputs(&json!({"podSelector": {}}))).fallback);
    assert!(
        table.fallback.contains("10.244.0.2 : goto ingress-pods-0")
            && !table.fallback.contains("jump")
    );
    assert_eq!(render(&PolicyInputs::default()).script, table::POLICIES.removal());
}

#[test]
fn a_block_with_the_usual_address_of_dns_allows_the_local_one() {
    let rule = json!({"to": [{"ipBlock": {"cidr": "10.96.0.10/32"}}], "ports": [{"protocol": "UDP", "port": 53}]});
    let script = render(&inputs(&json!({"egress": [rule]}))).script;
    assert!(script.contains("{ 10.96.0.10, 169.254.20.10 }"), "{script}");
    assert!(
        script.contains("ip daddr @addresses-0 meta l4proto 17 th dport { 53 } accept"),
        "{script}"
    );
}

#[test]
fn exceptions_may_overlap_and_reach_both_ends_of_a_block() {
    let block = |cidr: &str, except: &[&str]| {
        let except: Vec<_> = except.iter().map(|text| text.parse().unwrap()).collect();
        Addresses::of_block(cidr.parse().unwrap(), &except).0
    };
    assert_eq!(
        block("0.0.0.0/28", &["0.0.0.0/30", "0.0.0.2/31", "0.0.0.15/32", "::/0"]),
        [vec![(4, 14)], vec![]]
    );
    assert_eq!(block("::/0", &["8000::/1"]), [vec![], vec![(0, u128::MAX / 2)]]);
    assert_eq!(block("10.0.0.0/24", &["10.0.0.0/8"]), [vec![], vec![]]);
}

#[test]
fn a_lease_is_pending_until_the_runtime_has_recorded_its_pod() {
    let (leases, results) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut reader, start) = (LeaseReader::new(leases.path(), results.path()), Instant::now());
    let mut holders = |seconds| {
        let all = reader.read(start + Duration::from_secs(seconds)).unwrap();
        all.into_values().map(|lease| lease.holder).collect::<Vec<_>>()
    };
    fs::write(leases.path().join("last_reserved_ip.0"), "10.244.0.2").unwrap();
    fs::write(leases.path().join("10.244.0.2"), "first\r\neth0").unwrap();
    assert_eq!(holders(0), [LeaseHolder::Pending]);
    let arguments = [["K8S_POD_NAMESPACE", "x"], ["K8S_POD_NAME", "a"], ["K8S_POD_UID", "1"]];
    fs::write(results.path().join("muster-first-eth0"), json!({"cniArgs": arguments}).to_string())
        .unwrap();
    assert_eq!(holders(1), [holder("a", "1")]);
    fs::write(leases.path().join("10.244.0.2"), "second\r\neth0").unwrap();
    assert_eq!([holders(60), holders(120)], [[LeaseHolder::Pending], [LeaseHolder::Unrecorded]]);
}

#[test]
fn a_repair_ends_only_the_connections_that_policies_forbid() {
    let inputs = inputs(&json!({"ingress": [{"ports": [{"port": 80}]}]}));
    let line = |client: &str, service: &str, server: &str, port: u16| {
        format!(
            "tcp      6 431999 ESTABLISHED src={client} dst={service} sport=40000 dport=80 src={server} \
             dst={client} sport={port} dport=40000 [ASSURED] mark=0 use=1\n"
        )
    };
    let listed = [
        line("10.244.1.2", "10.244.0.2", "10.244.0.2", 80),
        line("10.244.1.3", "10.96.0.7", "10.244.0.2", 81),
        line("10.244.0.1", "10.244.0.2", "10.244.0.2", 82),
        line("10.244.0.2", "192.0.2.1", "192.0.2.1", 83),
        line("192.0.2.2", "192.0.2.1", "192.0.2.1", 84),
    ];
    let own = [[10, 244, 0, 1].into()].into();
    assert_eq!(
        Vec::from_iter(connections::forbidden(&listed.concat(), &inputs, &own)),
        ["-D -p 6 --orig-src 10.244.1.3 --reply-src 10.244.0.2 --reply-port-src 81"]
    );
}

#[test]
fn a_subscriber_gets_each_change_once_until_the_pods_are_stale() {
    let (feed, [a, b]) =
        (PodFeed::default(), ["a", "b"].map(|uid| (key("x", uid), pod(uid, "", None))));
    assert!(feed.subscribe().is_none());
    feed.publish(Some([a.clone()].into()));
    let (listed, mut changes) = feed.subscribe().unwrap();
    assert!(listed.keys().eq([&a.0]));
    feed.publish(Some([a.clone(), b.clone()].into()));
    feed.publish(Some([b.clone()].into()));
    feed.publish(None);
    assert_eq!(*changes.try_recv().unwrap(), [(b.0, Some(b.1))]);
    assert_eq!(*changes.try_recv().unwrap(), [(a.0, None)]);
    assert!(changes.is_closed() && feed.subscribe().is_none());
}

/// Each text is a name and a label too. No script has a capital letter, so none has a part of them.
#[test]
fn network_policy() {
    let seed = r#"{"podSelector": {"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["b"]}]},
        "ingress": [{"from": [{"ipBlock": {"cidr": "10.1.2.3/8", "except": ["10.0.0.0/9"]}}, {"podSelector": {}}]}],
        "egress": [{"ports": [{"port": "Web\"; flush ruleset"}, {"protocol": "SCTP", "port": 1, "endPort": 9}]}]}"#;
    target("network_policy").seed(seed).memory(4 << 20, 1024).run(|bytes| {
        let Ok(spec) = serde_json::from_slice(bytes) else { return refused("no JSON") };
        let (mut inputs, text) = (inputs(&spec), format!("A{}", String::from_utf8_lossy(bytes)));
        let policy = inputs.policies.pop_first().unwrap().1;
        inputs.policies.insert(key("x", &text), policy);
        let pod = inputs.pods.values_mut().next().unwrap();
        pod.labels.insert(text.clone(), text);
        pod.ports.push(("Web\"; flush ruleset".to_owned(), Protocol::Tcp, 80));
        let script = render(&inputs).script;
        assert!(!script.contains(char::is_uppercase) && !script.contains("flush"), "{script}");
        FuzzVerdict::Accepted
    });
}
