//! Streams the cluster view from a control-plane node to this worker and applies it to the
//! directory. When the stream ends, connects to the next node. Retries until stopped.

mod call;

use std::sync::Arc;
use std::time::Duration;

use muster_gossip::LivenessView;
use muster_messages::node::{ClusterView, ReportRequest};
use muster_pki::CertificateDer;
use muster_transport::endpoint::{ClusterTrust, Endpoint, MemberDirectory};
use muster_types::address::address_strings;
use muster_types::{NodeId, Timeline};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::directory::GossipAddresses;
use crate::machine::convert::ReceivedView;
use crate::machine::membership_file::NodeCertificate;
use crate::pki::trust_store::TrustStore;
use crate::process::throttle;
use crate::status::StatusWriter;

/// Time limit for a control-plane node to accept the call.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The same after several failures, for a node that still gossips. Its link is congested then, and each new attempt
/// would add to that.
const CONGESTED_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit for its first view, which has all members. Among 10,000, the workers of a failed node fetch 2 GB at once.
const FIRST_VIEW_TIMEOUT: Duration = Duration::from_mins(1);

/// Delay before the next control-plane node is tried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Number of control-plane nodes that fail in a row before the worker counts as disconnected. The loss of one
/// is no fault of the worker.
const MAX_FAILURES: usize = 3;

/// Watches the cluster view on a worker.
#[derive(Debug)]
pub struct ClusterViewWatcher {
    /// This node's id.
    pub me: NodeId,
    /// Endpoint to call control-plane nodes with.
    pub endpoint: Endpoint,
    /// Current credentials and directory.
    pub trust: watch::Receiver<Arc<ClusterTrust>>,
    /// Liveness and addresses from gossip.
    pub liveness: watch::Receiver<LivenessView>,
    /// Handle to the trust store, which the views are applied to.
    pub trust_store: TrustStore,
    /// Publishes each accepted view, and the connectivity.
    pub status: StatusWriter,
}

impl ClusterViewWatcher {
    /// Watches until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        // Workers start with different control-plane nodes.
        let mut next_peer = usize::from(self.me.as_bytes()[0]);
        let (mut failures, mut limit) = (0, MAX_FAILURES);
        let mut addresses = GossipAddresses::default();
        while !stop.is_cancelled() {
            let peers: Vec<_> = self.trust.borrow().control_plane().map(|(id, _)| *id).collect();
            if let Some(peer) = peers.get(next_peer % peers.len().max(1)) {
                let watched = stop
                    .run_until_cancelled(self.watch(*peer, &mut failures, &mut addresses))
                    .await;
                let status = watched.and_then(Result::err);
                if let Some(status) = &status {
                    debug!(peer = %peer.short(), %status, "cluster view stream ended");
                }
                if failures == 0 {
                    // A node without a leader may be the only one alive, so it is asked again.
                    let is_leaderless = status
                        .is_some_and(|status| status.code() == tonic::Code::FailedPrecondition);
                    limit =
                        if is_leaderless { peers.len() + 1 } else { peers.len().min(MAX_FAILURES) };
                }
                failures += 1;
                if failures >= limit {
                    self.status.set_connected(false);
                }
            }
            next_peer = next_peer.wrapping_add(1);
            stop.run_until_cancelled(sleep(RETRY_DELAY)).await;
        }
    }

    /// Applies the views of one control-plane node until its stream ends. A view resets `failures`.
    async fn watch(
        &self,
        peer: NodeId,
        failures: &mut usize,
        addresses: &mut GossipAddresses,
    ) -> Result<(), tonic::Status> {
        let late = |_| tonic::Status::deadline_exceeded("no view in time");
        let opened = call::open(self.endpoint.channel(peer), self.trust.clone());
        let heard = self.liveness.borrow().get(&peer).and_then(|seen| seen.last_heard);
        let is_congested =
            *failures >= MAX_FAILURES && heard.is_some_and(|at| at.elapsed() < CONGESTED_TIMEOUT);
        let limit = if is_congested { CONGESTED_TIMEOUT } else { OPEN_TIMEOUT };
        let mut views = timeout(limit, opened).await.map_err(late)??;
        let mut next = timeout(FIRST_VIEW_TIMEOUT, views.message()).await.map_err(late)??;
        info!(peer = %peer.short(), "watching the cluster through a control-plane node");
        let mut liveness = self.liveness.clone();
        let mut current = None;
        // True after a change in gossip, which is applied at `next_apply` at the earliest.
        let mut gossip_changed = false;
        let mut next_apply = Instant::now();
        let mut is_due = false;
        loop {
            if let Some(ReceivedView { mut view, registry }) = next.take() {
                if !self.is_up_to_date(&view, &registry) {
                    return Err(tonic::Status::aborted("its view is older than the last one"));
                }
                // A control-plane node before 0.3.0 shows only the addresses.
                view.own_record.get_or_insert_with(|| ReportRequest {
                    addresses: registry
                        .get(&self.me)
                        .map_or_default(|own| address_strings(&own.addresses)),
                    ..ReportRequest::default()
                });
                let view = Arc::new(view);
                self.status.set_cluster_view(Arc::clone(&view));
                self.status.set_connected(true);
                *failures = 0;
                current = Some((view, registry));
                is_due = true;
            }
            if let Some((view, registry)) = current.as_ref().filter(|_| is_due) {
                let seen = liveness.borrow_and_update().clone();
                self.apply(view, addresses.merge(registry.clone(), &seen)).await;
                (gossip_changed, is_due) = (false, false);
                next_apply = Instant::now() + throttle::delay(registry.len());
            }
            let followed = current.as_ref().map_or(0, |(view, _)| view.timeline);
            tokio::select! {
                biased;
                () = self.trust_store.timeline_above(Timeline(followed)) => {
                    return Err(tonic::Status::aborted("it has missed a recovery"));
                }
                message = views.message() => match message? {
                    Some(view) => next = Some(view),
                    None => return Ok(()),
                },
                () = sleep_until(next_apply), if gossip_changed => is_due = true,
                Ok(()) = liveness.changed(), if !gossip_changed => gossip_changed = true,
            }
        }
    }

    /// Returns true if a view is not older than this worker's admission or its last view. A
    /// control-plane node that has just joined may be behind. After a recovery the index may be lower.
    fn is_up_to_date(&self, view: &ClusterView, registry: &MemberDirectory) -> bool {
        let cluster_view = self.status.reader().cluster_view();
        let known = cluster_view.map_or((0, 0), |known| (known.timeline, known.index));
        (view.timeline, view.index) >= known
            && Timeline(view.timeline) >= self.trust_store.timeline()
            && registry.contains_key(&self.me)
    }

    async fn apply(&self, view: &ClusterView, directory: MemberDirectory) {
        let (timeline, index) = (Timeline(view.timeline), muster_types::LogIndex(view.roles_index));
        self.trust_store.raise_timeline(timeline).await;
        self.trust_store
            .set_directory(directory, muster_state::RolesVersion { timeline, index })
            .await;
        let authorities: Vec<CertificateDer<'static>> =
            view.machine_authorities.iter().cloned().map(CertificateDer::from).collect();
        let credentials = self.trust.borrow().credentials.clone();
        if let Some(present) = credentials
            && !authorities.is_empty()
            && present.bundle().certificates() != authorities
        {
            let chain = present.chain().to_vec();
            self.trust_store.set_certificate(NodeCertificate { chain, authorities }).await;
        }
    }
}
