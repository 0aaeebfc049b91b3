//! This node's report to the group: addresses, version, etcd. Proposed only if it would change the
//! state. A worker sends its report to a control-plane node, which decides that.

use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::{ReportReply, ReportRequest};
use muster_services::node::node_client::NodeClient;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::NodeId;
use muster_types::address::address_strings;
use muster_types::backoff::Backoff;
use muster_types::error::chain;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::raft::RaftGroup;
use crate::status::{self, StatusReader};
use muster_state::Command;
use muster_state::command::MemberReport;
use muster_state::feature_level::SUPPORTED;

use crate::process::version::VERSION;

/// Interval of a check without events, in case a report was lost.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Mean time between the reports of a new configuration by all workers. Each is an entry of the log.
const VERSION_INTERVAL: Duration = Duration::from_millis(20);

/// Pause after a report before a record that differs is corrected. The view may not show the report yet. It grows while
/// corrections have no effect.
const CORRECTIONS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_mins(1));

/// Time limit for a control-plane node to accept a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Proposes reports of a control-plane node through the group until `stop`.
pub async fn run(group: RaftGroup, mut own: StatusReader, stop: CancellationToken) {
    let (mut states, mut addresses) = (group.watch_state(), own.addresses());
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let (etcd, releases) =
            own.get_and_update(|node| (node.etcd_report.clone(), status::complete(&node.releases)));
        // The last report stands until the unit has one. Without it, lost data would pass for a first start.
        let etcd = etcd.or_else(|| state.member(&group.me())?.etcd.clone());
        let report = MemberReport {
            node: group.me(),
            addresses: addresses.borrow_and_update().clone(),
            version: VERSION.into(),
            feature_level: Some(SUPPORTED),
            config_version: state
                .config_version_of(&group.me(), own.get(|node| node.config.version)),
            etcd,
            checkpoint: state.checkpoint(),
            releases,
        };
        let is_member = state.member(&report.node).is_some();
        if is_member && !report.addresses.is_empty() && state.would_change(&report) {
            let etcd = report.etcd.as_ref();
            info!(
                addresses = ?report.addresses,
                etcd_generation = etcd.map(|etcd| display(etcd.generation)),
                etcd_data = etcd.map(|etcd| debug(etcd.data)),
                etcd_version = etcd.map(|etcd| display(&etcd.version)),
                "proposing a report"
            );
            let proposed = group.propose(Command::Report(report));
            match stop.run_until_cancelled(proposed).await {
                None => return,
                Some(Ok(outcome)) => debug!(?outcome, "report committed"),
                Some(Err(error)) => debug!(error = chain(&error), "report not committed"),
            }
        }
        drop(state);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
            Ok(()) = addresses.changed() => {}
            Ok(()) = own.changed() => {}
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
}

/// Sends a worker's report to any control-plane node until `stop`: after each change of its content, and whenever the
/// cluster's record differs from it.
pub async fn run_on_worker(
    endpoint: Endpoint,
    trust: watch::Receiver<Arc<ClusterTrust>>,
    mut own: StatusReader,
    stop: CancellationToken,
) {
    let mut addresses = own.addresses();
    let mut last_sent = None;
    let (mut config_version, mut next_look) = (0, Instant::now());
    let (mut corrections, mut next_correction) = (0, Instant::now());
    loop {
        let releases = own.get_and_update(|node| status::complete(&node.releases));
        if Instant::now() >= next_look {
            config_version = own.get(|node| node.config.version.0);
            let members = u32::try_from(trust.borrow().directory.len()).unwrap_or(u32::MAX);
            next_look = Instant::now() + RESYNC_INTERVAL.max(VERSION_INTERVAL * members);
        }
        let request = ReportRequest {
            addresses: address_strings(&addresses.borrow_and_update()),
            version: VERSION.to_owned(),
            releases: releases.iter().map(|release| release.as_bytes().to_vec()).collect(),
            config_version,
            ..ReportRequest::default()
        };
        let view = own.cluster_view();
        let record = view.as_ref().and_then(|view| view.own_record.as_ref());
        let is_wrong = record.is_some_and(|record| is_misrecorded(&request, record));
        if !is_wrong {
            corrections = 0;
        }
        // A recovery may have lost the last report, and an older control plane shows only a part of its record.
        let timeline = view.map_or(0, |view| view.timeline);
        let now =
            (ReportRequest { config_version: config_version.max(1), ..request.clone() }, timeline);
        let is_due = is_wrong && Instant::now() >= next_correction;
        if !request.addresses.is_empty() && (is_due || last_sent.as_ref() != Some(&now)) {
            let peers = trust.borrow().control_plane().map(|(id, _)| *id).collect();
            let sent = stop.run_until_cancelled(send_report(&endpoint, peers, request)).await;
            let Some(reply) = sent else { return };
            // Without a reply it may have been committed, so even the former content is sent again.
            last_sent = reply.map(|_| now);
            corrections += u32::from(is_due);
            next_correction = Instant::now() + CORRECTIONS.delay(corrections);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = addresses.changed() => if changed.is_err() { return },
            Ok(()) = own.changed() => {}
            () = sleep_until(next_correction), if is_wrong && next_correction > Instant::now() => {}
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
}

/// Returns true if a report would change the cluster's record. A record without a version has only the addresses.
fn is_misrecorded(report: &ReportRequest, record: &ReportRequest) -> bool {
    // A worker that has applied no configuration yet leaves the recorded version as it is.
    let is_config_wrong =
        report.config_version != 0 && report.config_version != record.config_version;
    let is_rest_wrong =
        is_config_wrong || report.version != record.version || report.releases != record.releases;
    report.addresses != record.addresses || !record.version.is_empty() && is_rest_wrong
}

/// Sends a report to the first of these nodes that accepts it. Returns `None` if none does.
pub(super) async fn send_report(
    endpoint: &Endpoint,
    peers: Vec<NodeId>,
    request: ReportRequest,
) -> Option<ReportReply> {
    for peer in peers {
        let mut client = NodeClient::new(endpoint.channel(peer));
        match timeout(REPORT_TIMEOUT, client.report(request.clone())).await {
            Ok(Ok(reply)) => return Some(reply.into_inner()),
            Ok(Err(status)) => debug!(peer = %peer.short(), %status, "report rejected"),
            Err(_) => debug!(peer = %peer.short(), "report timed out"),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_that_both_sides_know_is_compared() {
        let own = || ReportRequest {
            addresses: vec!["192.0.2.1:50000".to_owned()],
            version: "0.3.0".to_owned(),
            config_version: 2,
            ..ReportRequest::default()
        };
        let wrong = [
            ReportRequest { addresses: vec!["192.0.2.2:50000".to_owned()], ..own() },
            ReportRequest { version: "0.2.0".to_owned(), ..own() },
            ReportRequest { releases: vec![vec![1; 32]], ..own() },
            ReportRequest { config_version: 3, ..own() },
        ];
        assert!(wrong.iter().all(|record| is_misrecorded(&own(), record)));
        let of_older = ReportRequest { addresses: own().addresses, ..ReportRequest::default() };
        assert!(!is_misrecorded(&own(), &own()) && !is_misrecorded(&own(), &of_older));
        assert!(!is_misrecorded(&ReportRequest { config_version: 0, ..own() }, &own()));
    }
}
