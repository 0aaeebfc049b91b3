//! Fuzz targets of the queries of pods, of the answers of other servers, and of the objects that users of Kubernetes write.

use muster_fuzz::{FuzzVerdict, refused, target};

use super::answer::Reply;
use super::decode::decode;
use super::encode::encode;
use super::exchange::Protocol;
use super::tests::{overrides, query, reply_to, zone};
use super::zone::Zone;
use crate::api::nodes::KubernetesNode;
use crate::api::watch::{WatchCache, apply};
use crate::spec::NodeSpec;

#[test]
fn dns_query() {
    let (zone, overrides) = (zone(), overrides());
    let seeds =
        ["A inner.@", "SRV db.@", "PTR 7.0.96.10.in-addr.arpa.", "A 1-2-3-4.a.pod.cluster.local."];
    target("dns_query").seeds(seeds.map(query)).run(move |bytes| {
        let answer = |bytes: &[u8]| Reply::to(bytes, Protocol::Udp, &zone, &overrides);
        let Some(reply) = answer(bytes).and_then(|reply| reply.encode()) else {
            return refused("no query");
        };
        let has_edns = bytes[11] != 0;
        assert!((has_edns || reply.len() <= 512) && reply[..2] == bytes[..2]);
        assert!(answer(&reply).is_none(), "a reply is answered");
        FuzzVerdict::Accepted
    });
}

#[test]
fn dns_answer() {
    let zone = zone();
    let seeds = [
        "A inner.@",
        "SRV db.@",
        "A none.@",
        "NS cluster.local.",
        "TXT dns-version.cluster.local.",
    ];
    let seeds = seeds.map(|text| reply_to(&zone, &query(text), Protocol::Udp).encode().unwrap());
    target("dns_answer").seeds(seeds).memory(1 << 20, 256).run(|bytes| {
        let Some(answer) = decode(bytes) else { return refused("no message") };
        let again = decode(&encode(&answer, u16::MAX).unwrap()).unwrap();
        assert!(again.metadata.truncation || again.all_sections().eq(answer.all_sections()));
        FuzzVerdict::Accepted
    });
}

#[test]
fn kubernetes_event() {
    let seed = r#"{"type": "ADDED", "object": {"spec": {"clusterIP": "None", "podCIDR": "10.244.0.0/24"},
        "metadata": {"name": "a", "namespace": "b", "labels": {"kubernetes.io/service-name": "a"}},
        "endpoints": [{"addresses": ["::1"], "hostname": "c"}],
        "ports": [{"name": "d", "protocol": "UDP", "port": 1}]}}"#;
    target("kubernetes_event").seed(seed).memory(4 << 20, 256).run(|bytes| {
        let (services, slices, nodes) =
            (WatchCache::default(), WatchCache::default(), WatchCache::<KubernetesNode>::default());
        if let Err(error) =
            apply(bytes, &services).and(apply(bytes, &slices)).and(apply(bytes, &nodes))
        {
            return refused(error);
        }
        if let (Some(services), Some(slices)) = (&*services.borrow(), &*slices.borrow()) {
            Zone::new(&NodeSpec::example().network).with(services.clone(), slices.clone());
        }
        FuzzVerdict::Accepted
    });
}
