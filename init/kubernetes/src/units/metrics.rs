//! The metrics of the units that listen on loopback only.

use std::net::Ipv4Addr;

use bytes::Bytes;
use muster_types::kubernetes::{CONTROLLER_MANAGER, PROXY, SCHEDULER};

use super::{controller_manager, proxy, scheduler};
use crate::api::{ApiError, KubernetesApiClient};
use crate::spec::{KeyFile, ServerKind, SpecReceiver};

/// The units that [`read_metrics`] knows. Prometheus reaches the API server and kubelet itself.
pub const UNITS_WITH_LOCAL_METRICS: [&str; 3] = [CONTROLLER_MANAGER, SCHEDULER, PROXY];

/// Reads the metrics of one of [`UNITS_WITH_LOCAL_METRICS`] on this node.
pub async fn read_metrics(specs: &SpecReceiver, unit: &str) -> Result<Bytes, ApiError> {
    let controller = Some((ServerKind::Controller, KeyFile::AdminClient));
    let (port, tls) = match unit {
        CONTROLLER_MANAGER => (controller_manager::UNIT.ports[0], controller),
        SCHEDULER => (scheduler::UNIT.ports[0], controller),
        PROXY => (proxy::METRICS_PORT, None),
        _ => return Err(ApiError::NoAnswer(format!("{unit} has no local metrics"))),
    };
    KubernetesApiClient::new(specs, (Ipv4Addr::LOCALHOST, port).into(), tls).metrics().await
}
