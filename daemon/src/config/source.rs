//! Learns the current version of the configuration: a control-plane node from its state, a worker from a
//! control-plane node, when the cluster view names another version.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use muster_config::ListRule;
use muster_messages::node::{FetchConfigReply, FetchConfigRequest};
use muster_services::node::node_client::NodeClient;
use muster_transport::endpoint::{ClusterTrust, Endpoint};
use muster_types::limits::MAX_MESSAGE;
use muster_types::{ConfigVersion, FeatureLevel, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tracing::{debug, warn};

use super::agreed::{self, AgreedConfig};
use crate::raft::RaftGroup;
use crate::status::StatusReader;

/// Time limit for a control-plane node to send the configuration.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before the next control-plane node is asked.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Time after the end of a trial in which the leader ends it.
const TRIAL_MARGIN: Duration = Duration::from_secs(3);

/// The current version, `None` until it is known.
pub type CurrentConfig = watch::Sender<Option<Arc<AgreedConfig>>>;

/// Publishes the configuration of this control-plane node's state until `stop`.
pub async fn run(group: RaftGroup, current: CurrentConfig, stop: CancellationToken) {
    let mut states = group.watch_state();
    let mut last = None;
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let key = (state.config_version(), state.config_trial(), agreed::list_rule(&state));
        if state.birth().is_some() && last != Some(key) {
            current.send_replace(Some(Arc::new(AgreedConfig::of_state(
                &state,
                group.deadline_time(),
            ))));
            last = Some(key);
        }
        drop(state);
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
        }
    }
}

/// Inputs of a worker's source.
#[derive(Debug)]
pub struct WorkerConfigSource {
    pub endpoint: Endpoint,
    pub trust: watch::Receiver<Arc<ClusterTrust>>,
    /// Has the cluster view.
    pub status: StatusReader,
    pub current: CurrentConfig,
}

impl WorkerConfigSource {
    /// Fetches the configuration when the cluster view names another one, until `stop`. A version on trial
    /// is fetched again when its trial ends: without an answer, the node returns to the one before.
    pub async fn run(mut self, stop: CancellationToken) {
        let (mut last, mut trial_end) = (None, None);
        let (mut next_peer, mut epoch) = (0, None);
        loop {
            let view = self.status.get_and_update(|node| node.cluster_view.clone());
            // After a recovery, the number of a lost version is given again. Before an upgrade, an older node may have
            // sent the settings of other nodes too.
            let current = view.as_ref().map(|view| (view.timeline, view.feature_level));
            if current != epoch {
                (epoch, last) = (current, None);
            }
            let wanted = view.map(|view| {
                let rule = ListRule::at(FeatureLevel::from(view.feature_level));
                (view.config_version, view.config_on_trial, rule)
            });
            let is_over = trial_end.is_some_and(|end| end <= Instant::now());
            let is_due = wanted.is_some() && (wanted != last || is_over);
            if let Some(first) = wanted.filter(|_| is_due).and_then(first_version) {
                (last, trial_end) = (wanted, None);
                self.current.send_replace(Some(Arc::new(first.into())));
            } else if is_due {
                match stop.run_until_cancelled(self.fetch(next_peer, is_over)).await {
                    None => return,
                    Some(Ok(reply)) => {
                        // A peer may be behind the view, or ahead of it.
                        let rule = ListRule::from_flag(reply.merges_lists);
                        last = Some((reply.version, reply.fallback.is_some(), rule));
                        let left =
                            reply.fallback.as_ref().map(|f| Duration::from_millis(f.left_ms));
                        trial_end = left.map(|left| Instant::now() + left + TRIAL_MARGIN);
                        self.current.send_replace(Some(Arc::new(reply.into())));
                    }
                    Some(Err(status)) => {
                        debug!(%status, "configuration not fetched");
                        if is_over {
                            self.current.send_if_modified(revert);
                        }
                    }
                }
                next_peer += 1;
            }
            let next = if is_due && wanted != last {
                Some(Instant::now() + RETRY_DELAY)
            } else {
                trial_end.map(|end| end.max(Instant::now() + RETRY_DELAY))
            };
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = self.status.changed() => if changed.is_err() { return },
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
        }
    }

    pub(super) async fn fetch(
        &self,
        next_peer: usize,
        is_over: bool,
    ) -> Result<FetchConfigReply, Status> {
        let peers: Vec<_> = self.trust.borrow().control_plane().map(|(id, _)| *id).collect();
        let asked = peers_to_ask(&peers, next_peer, is_over);
        if asked.is_empty() {
            return Err(Status::unavailable("no control-plane node is known"));
        }
        let calls = asked.iter().map(|peer| Box::pin(self.fetch_from(*peer)));
        Ok(select_ok(calls).await?.0)
    }

    async fn fetch_from(&self, peer: NodeId) -> Result<FetchConfigReply, Status> {
        let mut client =
            NodeClient::new(self.endpoint.channel(peer)).max_decoding_message_size(MAX_MESSAGE);
        let fetched = timeout(FETCH_TIMEOUT, client.fetch_config(FetchConfigRequest {})).await;
        let reply = fetched.map_err(|_| Status::deadline_exceeded("no answer in time"))??;
        let reply = reply.into_inner();
        // A node that has missed a recovery may have another document under the same number.
        let known = self.status.cluster_view().map_or(0, |view| view.timeline);
        if reply.timeline.is_some_and(|timeline| timeline < known) {
            return Err(Status::aborted("it has missed a recovery"));
        }
        Ok(reply)
    }
}

/// Returns the next peer. After the end of a trial it returns all: a failure then reverts a version that may be confirmed.
fn peers_to_ask<T>(peers: &[T], next: usize, is_trial_over: bool) -> &[T] {
    match next.checked_rem(peers.len()) {
        Some(next) if !is_trial_over => &peers[next..=next],
        _ => peers,
    }
}

/// Returns the version that a cluster is born with, if the cluster view names it. It has no settings, so no
/// node is asked.
fn first_version((version, is_on_trial, rule): (u64, bool, ListRule)) -> Option<FetchConfigReply> {
    let is_first = version <= ConfigVersion::FIRST.0 && !is_on_trial;
    is_first.then(|| FetchConfigReply {
        version,
        merges_lists: rule.merges(),
        ..FetchConfigReply::default()
    })
}

/// Replaces a version on trial by the one before. Returns true if there was one.
fn revert(current: &mut Option<Arc<AgreedConfig>>) -> bool {
    let Some(before) = current.as_ref().and_then(|current| current.reverted()) else {
        return false;
    };
    warn!(
        version = before.version.0,
        "no control-plane node answers after the trial; returning to the configuration before"
    );
    *current = Some(Arc::new(before));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A worker that was newer than its control plane was recorded there as a rejected peer, once a second.
    #[test]
    fn the_version_of_the_birth_is_not_fetched() {
        assert_eq!(
            first_version((1, false, ListRule::Merge))
                .map(|first| (first.version, first.files.len())),
            Some((1, 0))
        );
        assert!(
            first_version((1, true, ListRule::Merge)).is_none()
                && first_version((2, false, ListRule::Merge)).is_none()
        );
    }

    /// The bug: a worker that asked the node that was off reverted a confirmed version for some seconds.
    #[test]
    fn every_peer_is_asked_before_a_trial_is_reverted() {
        assert_eq!(peers_to_ask(&[1, 2, 3], 4, false), [2]);
        assert_eq!(peers_to_ask(&[1, 2, 3], 4, true), [1, 2, 3]);
    }
}
