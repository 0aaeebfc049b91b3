//! Stops this node's pods before its machine goes down, while their DNS and the node's part of the control plane still run.

use std::time::Duration;

use muster_boot::BootPhase;
use muster_kubernetes::shutdown;
use muster_types::error::chain;
use muster_types::kubernetes::KUBELET;
use muster_units::units::UnitName;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use crate::disruption::participant::Participant;
use crate::process::{clock, systemd};

/// Time limit for kubelet to end.
const KUBELET_TIMEOUT: Duration = Duration::from_secs(15);

/// Time for the rest of the stop: `TimeoutStopSec` of deploy/musterd.service.
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

/// Call it when `musterd` is about to stop. Does nothing if the machine stays up.
pub(crate) async fn stop_pods(participant: &Participant) {
    let mut status = participant.node.status.clone();
    let parts =
        status.get(|node| node.kubernetes.specs.clone().zip(node.kubernetes.runtime.clone()));
    let Some((specs, runtime)) = parts else { return };
    if status.cluster_shutdown().has_stopped_pods() || !is_going_down(participant).await {
        return;
    }
    info!("the machine goes down; stopping its pods");
    let needed = KUBELET_TIMEOUT + shutdown::TIMEOUT + STOP_TIMEOUT;
    if let Err(error) = systemd::notify(&format!("EXTEND_TIMEOUT_USEC={}", needed.as_micros())) {
        debug!(error = chain(&error), "cannot ask systemd for more time");
    }
    let kubelet = UnitName::new(KUBELET);
    participant.node.orders.stop_finally(kubelet);
    let ended = async {
        while status.get_and_update(|node| {
            node.units.get(&kubelet).is_some_and(|unit| unit.status.pid.is_some())
        }) && status.changed().await.is_ok()
        {}
    };
    if timeout(KUBELET_TIMEOUT, ended).await.is_err() {
        warn!("kubelet has not ended in time");
    }
    shutdown::stop_pods(&specs, &runtime, clock::now_millis()).await;
}

async fn is_going_down(participant: &Participant) -> bool {
    if std::path::Path::new(muster_os::paths::GOING_DOWN).exists() {
        return true;
    }
    // Muster OS boots its other image only after `musterd` has ended.
    if muster_os::paths::is_muster_os()
        && let Some(slots) = participant.executor.upgrades.status().await
        && matches!(slots.phase, BootPhase::WaitsForRestart { .. })
    {
        return true;
    }
    systemd::is_shutting_down().await.unwrap_or_else(|error| {
        warn!(
            error = chain(&error),
            "cannot tell whether the machine goes down; its pods keep running"
        );
        false
    })
}
