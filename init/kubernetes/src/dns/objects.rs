//! The parts of services and their endpoints that DNS needs. They are also a stored format (`last_zone.rs`).

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::api::watch::{WatchedObjects, WatchedResource};
use crate::api::{items, text};

/// A service. A headless one has neither addresses nor an external name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) external_name: Option<String>,
    pub(super) ports: Vec<NamedPort>,
}

/// Endpoints of a headless service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EndpointSlice {
    pub(super) service: String,
    /// Host name and address of each ready endpoint.
    pub(super) endpoints: Vec<(String, IpAddr)>,
    pub(super) ports: Vec<NamedPort>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NamedPort {
    /// `_NAME._PROTOCOL`.
    pub(super) labels: String,
    pub(super) number: u16,
}

impl WatchedResource for Service {
    const PATHS: &[&str] = &["/api/v1/services"];

    fn read(object: &Value) -> Self {
        let spec = &object["spec"];
        let addresses = [&spec["clusterIP"]].into_iter().chain(items(&spec["clusterIPs"]).skip(1));
        Self {
            addresses: addresses.filter_map(|address| text(address).parse().ok()).collect(),
            external_name: (spec["type"] == "ExternalName")
                .then(|| text(&spec["externalName"]).to_owned()),
            ports: ports(&spec["ports"]),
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
        // The API defines an unknown readiness as ready.
        let ready =
            items(&object["endpoints"]).filter(|endpoint| endpoint["conditions"]["ready"] != false);
        let endpoints = ready.filter_map(|endpoint| {
            let address: IpAddr = text(&endpoint["addresses"][0]).parse().ok()?;
            let dashed = || address.to_string().replace(['.', ':'], "-");
            Some((endpoint["hostname"].as_str().map_or_else(dashed, str::to_owned), address))
        });
        Self {
            service: text(&object["metadata"]["labels"]["kubernetes.io/service-name"]).to_owned(),
            endpoints: endpoints.collect(),
            ports: ports(&object["ports"]),
        }
    }
}

/// Returns true for a slice of a headless service. No other slice has records.
pub(super) fn is_of_headless(
    namespace: &str,
    slice: &EndpointSlice,
    services: &WatchedObjects<Service>,
) -> bool {
    let service = services.get(&(namespace.to_owned(), slice.service.clone()));
    service.is_some_and(|service| service.addresses.is_empty() && service.external_name.is_none())
}

fn ports(list: &Value) -> Vec<NamedPort> {
    let named = items(list).filter(|port| !text(&port["name"]).is_empty());
    let port = |port: &Value| {
        let labels = format!("_{}._{}", text(&port["name"]), text(&port["protocol"]));
        Some(NamedPort { labels, number: port["port"].as_u64()?.try_into().ok()? })
    };
    named.filter_map(port).collect()
}
