//! Reads the metrics of this node's etcd and units with the node's own certificates. So Prometheus needs none, and
//! the units keep listening on loopback. Nothing of a scraper's request reaches them.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use muster_http::{Body, root_cause};
use muster_kubernetes::units::{UNITS_WITH_LOCAL_METRICS, read_metrics};
use muster_types::ETCD_CLIENT_PORT;
use muster_units::units::etcd;

use crate::pki::etcd_clients::EtcdClients;
use crate::process::clock;
use crate::status::StatusReader;

/// Largest reply of etcd, in bytes. It has about 200 KiB.
const MAX_ETCD_REPLY: usize = 8 << 20;

type ReadError = Box<dyn Error + Send + Sync>;

/// Client of the components on this node.
#[derive(Debug)]
pub(super) struct ComponentMetrics {
    status: StatusReader,
    etcd: Mutex<EtcdClients>,
}

impl ComponentMetrics {
    pub(super) fn new(status: StatusReader) -> Self {
        Self { status, etcd: Mutex::default() }
    }

    /// Returns the units whose metrics this node passes on.
    pub(super) fn served(&self) -> Vec<&'static str> {
        self.status.get(|node| {
            let units = node.units.keys().map(|unit| unit.as_str());
            let known = units.filter(|unit| {
                *unit == etcd::NAME.as_str() || UNITS_WITH_LOCAL_METRICS.contains(unit)
            });
            known.filter(|_| node.config.telemetry.serves_components).collect()
        })
    }

    /// Reads the metrics of a unit of [`Self::served`].
    pub(super) async fn read(&self, unit: &str) -> Result<Bytes, ReadError> {
        if unit == etcd::NAME.as_str() {
            return Box::pin(self.read_etcd()).await;
        }
        let specs = self
            .status
            .get(|node| node.kubernetes.specs.clone())
            .ok_or("Kubernetes has not started")?;
        Ok(Box::pin(read_metrics(&specs, unit)).await?)
    }

    async fn read_etcd(&self) -> Result<Bytes, ReadError> {
        let state = self.status.group().ok_or("Raft has not started")?.state();
        let ip = self.status.get(|node| node.local_address).ok_or("this node has no address")?;
        let address = SocketAddr::new(ip, ETCD_CLIENT_PORT);
        let tls =
            self.etcd.lock().unwrap_or_else(PoisonError::into_inner).tls(&state, clock::now())?;
        drop(state);
        let request =
            muster_http::client(tls.for_http1())?.get(format!("https://{address}/metrics"));
        let reply = request.send().await.map_err(root_cause)?;
        if !reply.status().is_success() {
            return Err(format!("it answers {}", reply.status()).into());
        }
        Ok(Limited::new(Body::from(reply), MAX_ETCD_REPLY).collect().await?.to_bytes())
    }
}
