//! Keeps the API's port open on a demoted node, at the address that a kubeconfig may name.

use std::net::IpAddr;
use std::time::Duration;

use muster_kubernetes::balancer::ApiServerBalancer;
use muster_kubernetes::host::KubernetesHost;
use muster_kubernetes::spec::SpecReceiver;
use muster_kubernetes::start_gate;
use muster_types::error::chain;
use tokio::time::sleep;
use tracing::warn;

use crate::status::StatusWriter;

/// Interval at which a busy port is tried again.
const BIND_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is dropped.
pub(super) async fn run(
    balancer: ApiServerBalancer,
    host: KubernetesHost,
    mut specs: SpecReceiver,
    status: StatusWriter,
) {
    // Its last API server may never have become ready.
    start_gate::open(&host).await;
    loop {
        let address = specs.borrow().address;
        tokio::select! {
            () = serve(&balancer, address, &status) => {}
            Ok(_) = specs.wait_for(|spec| spec.address != address) => {}
        }
        status.set_holds_api_port(false);
    }
}

/// A busy port does not make the node unready: its pods do not need it.
async fn serve(balancer: &ApiServerBalancer, address: IpAddr, status: &StatusWriter) {
    let mut is_reported = false;
    let listener = loop {
        match ApiServerBalancer::listen_as_former_server(address) {
            Ok(listener) => break listener,
            Err(error) if !std::mem::replace(&mut is_reported, true) => {
                warn!(error = chain(&error), "a kubeconfig that names this node does not work");
            }
            Err(_) => {}
        }
        sleep(BIND_INTERVAL).await;
    };
    status.set_holds_api_port(true);
    balancer.serve_as_former_server(listener).await;
}
