//! Pods with an address of a subnet that is no longer this node's. A Node that registers again gets a new subnet, and
//! Kubernetes may give the former one to another node.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use futures::future::{join_all, try_join_all};
use muster_types::Subnet;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::containers;
use crate::cri::ContainerClient;
use crate::host::{KubernetesHost, LEASE_DIR};

/// Longest grace period. The pods have no network.
const MAX_GRACE: Duration = Duration::from_secs(30);

/// Stops each sandbox whose address is outside of the node's `own` subnets. kubelet then starts its pod with a new address.
pub async fn stop_stray_pods(host: KubernetesHost, own: Vec<Subnet>) -> io::Result<()> {
    let strays = spawn_blocking(move || stray_leases(&own)).await?;
    if strays.is_empty() {
        return Ok(());
    }
    warn!(addresses = strays.len(), "restarting pods: their subnet is no longer this node's");
    let client = ContainerClient::connect(&host.runtime_socket()).await?;
    let running = client.running().await?;
    let lost: Vec<_> = strays.iter().map(|(address, ..)| *address).collect();
    let stop = async |(_, lease, sandbox): &(IpAddr, PathBuf, String)| {
        let inside = running.iter().filter(|container| container.pod_sandbox_id == *sandbox);
        join_all(inside.map(|container| containers::stop(&client, container, MAX_GRACE, &lost)))
            .await;
        client.stop_sandbox(sandbox).await?;
        // The plugin has removed it, unless the runtime no longer knew the sandbox.
        tokio::fs::remove_file(lease).await.ok();
        io::Result::Ok(())
    };
    try_join_all(strays.iter().map(stop)).await.map(drop)
}

/// Returns each such address with its file and its sandbox. Blocks.
fn stray_leases(own: &[Subnet]) -> Vec<(IpAddr, PathBuf, String)> {
    let leases = fs::read_dir(LEASE_DIR).into_iter().flatten().flatten();
    leases
        .filter_map(|file| {
            let address =
                file.file_name().to_str()?.parse().ok().filter(|ip| is_stray(*ip, own))?;
            let sandbox = fs::read_to_string(file.path()).ok()?.lines().next()?.trim().to_owned();
            Some((address, file.path(), sandbox))
        })
        .collect()
}

/// A node without a subnet of that family may still get its former one.
fn is_stray(address: IpAddr, own: &[Subnet]) -> bool {
    own.iter().any(|pods| pods.is_ipv6() == address.is_ipv6() && !pods.contains(address))
}
