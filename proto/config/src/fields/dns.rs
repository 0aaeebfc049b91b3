//! Fields of the cluster's configuration for the DNS of pods, and the kinds of their values.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::super::field::Patchability::Always;
use super::super::field::RestartTarget::Kubernetes;
use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::kind::{self, Kind};
use super::super::limits::MAX_DNS_SERVERS;
use super::super::value;
use super::cluster::SAME_FOR_ALL;
use super::table;
use muster_types::FeatureLevel;
use muster_types::dns::is_cluster_dns;
use muster_types::kubernetes::KUBELET;
use muster_types::text::quoted;

/// Most stub domains. `config apply` probes all of their servers at once.
const MAX_STUB_DOMAINS: usize = 32;

/// Most host entries, and most addresses of one.
const MAX_HOSTS: usize = 1024;
const MAX_HOST_ADDRESSES: usize = 16;

/// Most servers of a pod, as in resolv.conf(5).
const MAX_POD_SERVERS: usize = 3;

const MAX_CACHE_SIZE: u32 = 100_000;

static SERVER: Kind<SocketAddr> =
    Kind::text(["`IP[:PORT]`", "`IP[:PORT]`"], r"^[0-9A-Fa-f:.%\[\]]+$", |text| {
        let server = value::dns_server(text)?;
        if is_cluster_dns(server) {
            Err(format!("{text} is the cluster's own DNS server, a forwarding loop; name another"))
        } else if server.ip().is_unspecified() || server.ip().is_multicast() {
            Err(format!("{text} is not the address of one server"))
        } else {
            Ok(server)
        }
    });

/// Any address: `0.0.0.0` is the usual way to block a name.
static HOST_ADDRESS: Kind<IpAddr> =
    Kind::text(["IP address", "IP addresses"], "^[0-9A-Fa-f:.]+$", |text| {
        text.parse().map_err(|_| format!("{} is not an IP address", quoted(text)))
    });

static CACHE_ENTRIES: Kind<u32> =
    Kind::integer("number", (0, MAX_CACHE_SIZE as u64), &[], |text| {
        let size = text.parse().ok().filter(|size| *size <= MAX_CACHE_SIZE);
        size.ok_or_else(|| format!("must be a number from 0 to {MAX_CACHE_SIZE}"))
    });

static SERVERS: Field<Vec<SocketAddr>> = Field::list("servers", &SERVER, MAX_DNS_SERVERS, "").set();

static ADDRESSES: Field<Vec<IpAddr>> =
    Field::list("addresses", &HOST_ADDRESS, MAX_HOST_ADDRESSES, "").set();

table! {
    UPSTREAMS: Vec<SocketAddr> =
        Field::list("cluster.network.dns.upstreams", &SERVER, MAX_DNS_SERVERS, "the machine's")
        .set()
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Servers to which the cluster's DNS forwards other names.")
        .example("[192.0.2.53, '192.0.2.54:5353']");

    STUB_DOMAINS: BTreeMap<String, Vec<SocketAddr>> =
        Field::sections("cluster.network.dns.stubDomains", &kind::DOMAIN, &SERVERS, MAX_STUB_DOMAINS)
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Domains with servers of their own. The longest matching one counts.")
        .example("{corp.example: {servers: [192.0.2.53]}}");

    HOSTS: BTreeMap<String, Vec<IpAddr>> =
        Field::sections("cluster.network.dns.hosts", &kind::DOMAIN, &ADDRESSES, MAX_HOSTS)
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Names that the cluster's DNS answers itself, before any other source.")
        .example("{nas.example: {addresses: [192.0.2.7]}}");

    CACHE_SIZE: u32 = Field::with_default("cluster.network.dns.cacheSize", &CACHE_ENTRIES, "4096")
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Most forwarded answers that a node caches. 0 turns the cache off.");

    CLUSTER_DNS: Vec<IpAddr> =
        Field::list("machine.kubelet.clusterDNS", &kind::ADDRESS, MAX_POD_SERVERS, "the built-in DNS")
        .set()
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Kubernetes(KUBELET)))
        .doc("DNS servers of new pods, such as a Service of CoreDNS.")
        .example("[10.96.0.10]");
}
