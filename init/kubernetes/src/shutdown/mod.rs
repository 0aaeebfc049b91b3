//! The end of a node's pods when its machine goes down: they leave their Services, and only then get their signals.
//!
//! kubelet's graceful node shutdown cannot do that. It signals the pods at once, while they still are ready
//! (<https://github.com/kubernetes/kubernetes/issues/116965>), and it fails them for good. Here no pod is deleted or failed, so
//! kubelet starts the containers again after the boot.

mod cluster;
mod containers;
mod endpoints;
mod pre_stop;
mod stray;
mod volumes;

use std::time::Duration;

use futures::future::join_all;
use muster_types::UnixMillis;
use muster_types::error::chain;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

pub use self::cluster::NodePods;
use self::containers::LateContainers;
use self::endpoints::Withdrawal;
pub use self::stray::stop_stray_pods;
pub use self::volumes::VolumeKind;
use crate::cri::ContainerClient;
use crate::runtime::ContainerRuntime;
use crate::spec::SpecReceiver;

/// Time limit for the API. Without a quorum it never answers.
const API_TIMEOUT: Duration = Duration::from_secs(20);

/// Time in which every kube-proxy applies the changed endpoints. It does so at most once a second.
const PROXY_DELAY: Duration = Duration::from_secs(3);

/// Longest grace periods of the first containers, and of those that serve them.
const MAX_GRACE: [Duration; 2] = [Duration::from_mins(2), Duration::from_secs(30)];

/// Time limit of [`stop_pods`].
pub const TIMEOUT: Duration = Duration::from_mins(3);

/// Takes the node's pods out of their Services, and stops their containers. kubelet must have ended: it would undo both.
pub async fn stop_pods(specs: &SpecReceiver, runtime: &ContainerRuntime, now: UnixMillis) {
    let both = async {
        let late = leave_services(specs, now).await;
        stop_containers(runtime, &late).await
    };
    match timeout(TIMEOUT, Box::pin(both)).await {
        Ok(Ok(())) => info!("the pods have stopped"),
        Ok(Err(error)) => warn!(error = chain(&error), "cannot stop the pods"),
        Err(_) => warn!("the pods have not stopped in time"),
    }
}

async fn leave_services(specs: &SpecReceiver, now: UnixMillis) -> LateContainers {
    let mut withdrawal = Withdrawal::default();
    match timeout(API_TIMEOUT, Box::pin(withdrawal.run(specs, now))).await {
        Ok(Ok(())) => info!("the pods have left their Services"),
        Ok(Err(error)) => warn!(error = chain(&error), "pods may stay in their Services"),
        Err(_) => warn!("pods may stay in their Services: Kubernetes has not answered in time"),
    }
    if withdrawal.has_changed_pods() {
        sleep(PROXY_DELAY).await;
    }
    withdrawal.late
}

async fn stop_containers(runtime: &ContainerRuntime, late: &LateContainers) -> std::io::Result<()> {
    let client = ContainerClient::connect(&runtime.socket).await?;
    let running = client.running().await?;
    let (last, first): (Vec<_>, Vec<_>) = running.iter().partition(|one| late.contains(one));
    for (group, limit) in [first, last].into_iter().zip(MAX_GRACE) {
        join_all(group.into_iter().map(|one| containers::stop(&client, one, limit, &[]))).await;
    }
    Ok(())
}
