//! Restarts of an API server: after a restore or a recovery of etcd, for the default of Pod Security, and for its
//! loopback certificate.
//!
//! The process creates that certificate at its start, and never renews
//! it. Older versions make it valid for a year, and then admit no pod
//! (<https://github.com/kubernetes/kubernetes/issues/86552>).

use std::time::{Duration, SystemTime};

use muster_boot::keeper;
use muster_kubernetes::units::SupervisedUnit;
use muster_state::ClusterState;
use muster_state::etcd::EtcdMemberPhase;
use muster_state::rollout::SlotClaim;
use muster_types::UnixMillis;
use muster_types::error::chain;
use muster_types::kubernetes::API_SERVER;
use muster_units::units::etcd;
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::{info, warn};

use super::own_restart;
use crate::process::clock;
use crate::process::clock_steps::ClockStepDetector;
use crate::status::{StatusReader, StatusWriter};

/// Has the history of etcd with which the API server has started, for the next `musterd`.
const HISTORY_FILE: &str = "/run/muster/api-server-history.json";

const CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// Interval at which a replaced etcd is looked at until it serves.
const ETCD_INTERVAL: Duration = Duration::from_millis(500);

const DAY: Duration = Duration::from_hours(24);

/// Age at which the first control-plane node restarts its API server. Each further one follows a day later.
const MAX_AGE: Duration = DAY.saturating_mul(330);

/// Time before its start from which the certificate is valid (client-go, `GenerateSelfSignedCertKey`).
const BACKDATE: Duration = Duration::from_hours(1);

/// Delay of a restart for each control-plane node before this one. All clocks may have gone back together.
const STAGGER: Duration = Duration::from_mins(2);

/// Length of each control-plane node's turn to restart for Pod Security. It uses only the first half, so the next node has
/// noticed the restart.
const TURN_MILLIS: i64 = 10_000;

/// Interval at which a server without the default of Pod Security is looked at.
const POD_SECURITY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped, or the supervisor has ended.
pub(super) async fn run(server: &SupervisedUnit, status: &StatusWriter) {
    let reader = status.reader();
    tokio::select! {
        () = follow_etcd(server, &reader) => {}
        () = renew_certificate(server, &reader) => {}
        () = enforce_pod_security(server, status) => {}
    }
}

/// Restarts a server from before the cluster confined pods: it reads its admission file only at its start. Another server
/// must be ready meanwhile.
async fn enforce_pod_security(server: &SupervisedUnit, status: &StatusWriter) {
    let reader = status.reader();
    loop {
        sleep(POD_SECURITY_INTERVAL).await;
        let is_healthy = server.status().borrow().health.is_healthy();
        if !server.lacks_pod_security() {
            if is_healthy {
                status.set_lacks_pod_security(false);
                return std::future::pending().await;
            }
            continue;
        }
        status.set_lacks_pod_security(true);
        let specs = reader.get(|node| node.kubernetes.specs.clone());
        let is_confined = specs.is_some_and(|specs| specs.borrow().network.confines_pods);
        let Some(group) = reader.group().filter(|_| is_confined && is_healthy) else { continue };
        let state = group.state();
        let nodes = state.control_plane_ids();
        if is_turn(nodes.range(..group.me()).count(), nodes.len(), clock::now_millis())
            && state.may_disrupt(SlotClaim::Rollout { node: group.me() }).is_ok()
            && server.is_replaceable()
        {
            info!("restarting the API server for the default of Pod Security");
            if server.supervisor.restart().await.is_err() {
                return;
            }
        }
    }
}

/// `rank`: the number of control-plane nodes before this one, of `count`.
fn is_turn(rank: usize, count: usize, now: UnixMillis) -> bool {
    let halves = usize::try_from(now.as_millis() / (TURN_MILLIS / 2)).unwrap_or_default();
    halves % (2 * count.max(1)) == 2 * rank
}

/// Restarts the server once this node's etcd serves another history. Its caches have the former one.
async fn follow_etcd(server: &SupervisedUnit, status: &StatusReader) {
    let Some(group) = status.group() else { return std::future::pending().await };
    let history = |state: &ClusterState| json!([state.timeline(), state.restored_revision()]);
    let is_ready = || {
        let phase = group.state().etcd().node(&group.me()).map(|plan| plan.phase);
        matches!(phase, Some(EtcdMemberPhase::Voter { .. }))
            && status.get(|node| {
                node.units.get(&etcd::NAME).is_some_and(|unit| unit.status.health.is_healthy())
            })
    };
    let mut changes = group.watch_state();
    let mut known = inherited_history().await.unwrap_or_else(|| history(&group.state()));
    record_history(&known).await;
    while changes.wait_for(|state| history(state) != known).await.is_ok() {
        sleep(ETCD_INTERVAL).await;
        if is_ready() {
            known = history(&group.state());
            info!("restarting the API server after a restore or a recovery");
            if server.supervisor.restart().await.is_err() {
                return;
            }
            record_history(&known).await;
        }
    }
    std::future::pending::<()>().await;
}

/// Returns the history that the server of an earlier `musterd` has in its caches. Null if that is unknown.
async fn inherited_history() -> Option<Value> {
    if !keeper::runs_inherited(API_SERVER) {
        return None;
    }
    let text = tokio::fs::read(HISTORY_FILE).await.unwrap_or_default();
    Some(serde_json::from_slice(&text).unwrap_or_default())
}

async fn record_history(history: &Value) {
    let write = async {
        tokio::fs::create_dir_all(muster_files::parent(HISTORY_FILE.as_ref())).await?;
        tokio::fs::write(HISTORY_FILE, history.to_string()).await
    };
    if keeper::get().is_some()
        && let Err(error) = write.await
    {
        warn!(error = chain(&error), "the next musterd will restart the API server");
    }
}

async fn renew_certificate(server: &SupervisedUnit, status: &StatusReader) {
    let steps = ClockStepDetector::watch();
    loop {
        steps.pause(CHECK_INTERVAL).await;
        let Some((started, group)) = server.running_since().zip(status.group()) else { continue };
        let rank = group.state().control_plane_ids().range(..group.me()).count();
        if is_due(started, rank, clock::now()) {
            sleep(STAGGER * u32::try_from(rank).unwrap_or_default()).await;
            // An earlier disruption goes first, also one that has ended with a stopped unit. The next check is soon enough.
            if group.state().may_disrupt(SlotClaim::Rollout { node: group.me() }).is_ok()
                && server.running_since().is_some_and(|started| is_due(started, rank, clock::now()))
            {
                info!("restarting the API server to renew its loopback certificate");
                own_restart::in_slot(server, API_SERVER, status).await;
            }
        }
    }
}

/// `rank`: the number of control-plane nodes before this one.
fn is_due(started: SystemTime, rank: usize, now: SystemTime) -> bool {
    let delay = DAY * u32::try_from(rank % 30).unwrap_or_default();
    now >= started + MAX_AGE + delay || now + BACKDATE < started
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_servers_that_started_together_restart_on_different_days_within_a_year() {
        let started = SystemTime::UNIX_EPOCH;
        let first_day = |rank| (0..365).find(|day| is_due(started, rank, started + DAY * *day));
        assert_eq!([0, 1, 6, 59].map(first_day), [330, 331, 336, 359].map(Some));
    }

    #[test]
    fn the_turns_of_control_plane_nodes_are_apart() {
        let owner = |second: i64| {
            (0..3).find(|rank| is_turn(*rank, 3, UnixMillis::from_millis(second * 1000)))
        };
        assert_eq!(
            [0, 4, 5, 10, 19, 24, 30].map(owner),
            [Some(0), Some(0), None, Some(1), None, Some(2), Some(0)]
        );
    }

    #[test]
    fn an_api_server_that_started_while_the_clock_was_hours_ahead_restarts() {
        let now = SystemTime::UNIX_EPOCH;
        assert_eq!(
            [1, 2].map(|hours| is_due(now + Duration::from_hours(hours), 0, now)),
            [false, true]
        );
    }
}
