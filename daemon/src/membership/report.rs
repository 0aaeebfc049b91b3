//! This node's report to the group: addresses, version, etcd. Proposed only if it would change the
//! state. A worker sends its report to a control-plane node, which decides that.

use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::{ReportReply, ReportRequest};
use muster_services::node::node_client::NodeClient;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::NodeId;
use muster_types::error::chain;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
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

/// Sends a worker's report to any control-plane node, after each change of its content, until `stop`.
pub async fn run_on_worker(
    endpoint: Endpoint,
    trust: watch::Receiver<Arc<ClusterTrust>>,
    mut own: StatusReader,
    stop: CancellationToken,
) {
    let mut addresses = own.addresses();
    let mut last_sent = None;
    let (mut config_version, mut next_look) = (0, Instant::now());
    loop {
        let releases = own.get_and_update(|node| status::complete(&node.releases));
        if Instant::now() >= next_look {
            config_version = own.get(|node| node.config.version.0);
            let members = u32::try_from(trust.borrow().directory.len()).unwrap_or(u32::MAX);
            next_look = Instant::now() + RESYNC_INTERVAL.max(VERSION_INTERVAL * members);
        }
        // A recovery may have lost the last report.
        let timeline = own.cluster_view().map_or(0, |view| view.timeline);
        let now =
            (addresses.borrow_and_update().clone(), releases, config_version.max(1), timeline);
        if !now.0.is_empty() && last_sent.as_ref() != Some(&now) {
            let request = ReportRequest {
                addresses: now.0.iter().map(ToString::to_string).collect(),
                version: VERSION.to_owned(),
                releases: now.1.iter().map(|release| release.as_bytes().to_vec()).collect(),
                config_version,
                ..ReportRequest::default()
            };
            let peers = trust.borrow().control_plane().map(|(id, _)| *id).collect();
            match stop.run_until_cancelled(send_report(&endpoint, peers, request)).await {
                None => return,
                Some(Some(_)) => last_sent = Some(now),
                // It may have been committed, so even the former content is sent again.
                Some(None) => last_sent = None,
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = addresses.changed() => if changed.is_err() { return },
            Ok(()) = own.changed() => {}
            () = tokio::time::sleep(RESYNC_INTERVAL) => {}
        }
    }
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
