//! The parts of services and their endpoints that DNS needs. They are also a stored format (`last_zone.rs`).

use std::net::IpAddr;

use muster_kubernetes_objects as objects;
use muster_types::dns::DNS_PORT;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api::parse;
use crate::api::watch::WatchedResource;

/// A service. A headless one has neither addresses nor an external name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) external_name: Option<String>,
    pub(super) ports: Vec<NamedPort>,
}

/// Endpoints of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EndpointSlice {
    pub(super) service: String,
    /// Host name and address of each ready endpoint.
    pub(super) endpoints: Vec<(String, IpAddr)>,
    pub(super) ports: Vec<NamedPort>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NamedPort {
    /// `_NAME._PROTOCOL`. The name may be empty.
    pub(super) labels: String,
    pub(super) number: u16,
}

impl Service {
    /// Returns a service like the usual `kube-dns`, with this address.
    pub(super) fn of_dns_server(address: IpAddr) -> Self {
        let port = |labels: &str| NamedPort { labels: labels.to_owned(), number: DNS_PORT };
        let ports = vec![port("_dns._UDP"), port("_dns-tcp._TCP")];
        Self { addresses: vec![address], external_name: None, ports }
    }
}

impl NamedPort {
    /// Compares it with two labels of a query, whose underscores are optional.
    pub(super) fn is_called(&self, name: &str, protocol: &str) -> bool {
        let is = |own: &str, asked: &str| {
            own.trim_start_matches('_')
                .eq_ignore_ascii_case(asked.strip_prefix('_').unwrap_or(asked))
        };
        self.labels.split_once('.').is_some_and(|own| is(own.0, name) && is(own.1, protocol))
    }
}

impl WatchedResource for Service {
    const PATHS: &[&str] = &["/api/v1/services"];

    fn read(object: &Value) -> Self {
        let objects::Service { spec, .. } = parse(object).unwrap_or_default();
        let addresses = [&spec.cluster_ip].into_iter().chain(spec.cluster_ips.iter().skip(1));
        Self {
            addresses: addresses.filter_map(|address| address.parse().ok()).collect(),
            external_name: (spec.r#type == "ExternalName").then_some(spec.external_name),
            ports: ports(&spec.ports),
        }
    }
}

impl WatchedResource for EndpointSlice {
    // Not only those with the label of headless services: slices that are written by hand lack it.
    const PATHS: &[&str] = &[
        "/apis/discovery.k8s.io/v1/endpointslices",
        "/apis/discovery.k8s.io/v1beta1/endpointslices",
    ];

    fn read(object: &Value) -> Self {
        let slice: objects::EndpointSlice = parse(object).unwrap_or_default();
        let mut endpoints = Vec::new();
        // The API defines an unknown readiness as ready.
        for endpoint in slice.endpoints.iter().filter(|one| one.conditions.ready != Some(false)) {
            for address in endpoint.addresses.iter().filter_map(|one| one.parse::<IpAddr>().ok()) {
                let dashed = || address.to_string().replace(['.', ':'], "-");
                endpoints.push((endpoint.hostname.clone().unwrap_or_else(dashed), address));
            }
        }
        Self { service: slice.service().to_owned(), endpoints, ports: ports(&slice.ports) }
    }
}

fn ports(list: &[objects::ServicePort]) -> Vec<NamedPort> {
    let port = |port: &objects::ServicePort| {
        let labels = format!("_{}._{}", port.name, port.protocol.as_deref().unwrap_or_default());
        Some(NamedPort { labels, number: port.port?.try_into().ok()? })
    };
    list.iter().filter_map(port).collect()
}
