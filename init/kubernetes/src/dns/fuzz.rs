//! Fuzz targets of the queries of pods, and of the objects that users of Kubernetes write.

use muster_fuzz::{FuzzVerdict, refused, target};

use super::answer::{Protocol, Reply};
use super::tests::{query, zone};
use super::zone::Zone;
use crate::api::nodes::KubernetesNode;
use crate::api::watch::{WatchCache, apply};
use crate::spec::NodeSpec;

#[test]
fn dns_query() {
    let zone = zone();
    let seeds =
        ["A inner.@", "SRV db.@", "PTR 7.0.96.10.in-addr.arpa.", "A 1-2-3-4.a.pod.cluster.local."];
    target("dns_query").seeds(seeds.map(query)).run(move |bytes| {
        let Some(reply) = Reply::to(bytes, Protocol::Udp, &zone).and_then(Reply::encode) else {
            return refused("no query");
        };
        assert!(reply.len() <= 1232 && reply[..2] == bytes[..2]);
        assert!(Reply::to(&reply, Protocol::Udp, &zone).is_none(), "a reply is answered");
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
            Zone::new(&NodeSpec::example().network).with(services, slices);
        }
        FuzzVerdict::Accepted
    });
}
