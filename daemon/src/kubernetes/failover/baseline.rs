//! The machines that have answered this node's probes while they were alive. The silence of any other proves nothing: a
//! firewall may drop the probes. Every control-plane node keeps its own, because it may be the next leader.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use muster_gossip::{LivenessState, LivenessView};
use muster_kubernetes::network::{MachineProbe, probe_machine};
use muster_transport::endpoint::ClusterTrust;
use muster_types::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Time after which a machine is probed again, if it has answered and if not. A firewall may change.
const ANSWERED_INTERVAL: Duration = Duration::from_mins(10);
const SILENT_INTERVAL: Duration = Duration::from_mins(1);

/// Most probes at a time, and the pause after them.
const BATCH: usize = 32;
const PAUSE: Duration = Duration::from_millis(250);

/// The last probe of each member.
#[derive(Debug, Clone, Default)]
pub(crate) struct Baseline(watch::Sender<BTreeMap<NodeId, LastProbe>>);

#[derive(Debug)]
struct LastProbe {
    address: IpAddr,
    has_answered: bool,
    due: Instant,
}

/// Returns the address of a member that the routes to its pods use.
pub(super) fn machine_address(trust: &ClusterTrust, node: &NodeId) -> Option<IpAddr> {
    Some(trust.directory.get(node)?.addresses.first()?.ip())
}

impl Baseline {
    pub(super) fn has_answered(&self, node: &NodeId, address: IpAddr) -> bool {
        self.0.borrow().get(node).is_some_and(|last| last.address == address && last.has_answered)
    }

    /// Probes the members that are due. Never returns.
    pub(crate) async fn keep(
        self,
        trust: watch::Receiver<Arc<ClusterTrust>>,
        mut liveness: watch::Receiver<LivenessView>,
    ) {
        let is_alive = |view: &LivenessView, node: &NodeId| {
            view.get(node).is_some_and(|seen| seen.state == LivenessState::Alive)
        };
        loop {
            let (trust, view) =
                (Arc::clone(&trust.borrow()), Arc::clone(&liveness.borrow_and_update()));
            let alive = view.keys().filter(|node| is_alive(&view, node));
            let due: Vec<_> = alive
                .filter_map(|node| Some((*node, machine_address(&trust, node)?)))
                .filter(|(node, address)| self.is_due(node, *address))
                .take(BATCH)
                .collect();
            let results = join_all(due.iter().map(|(_, address)| probe_machine(*address))).await;
            let view = Arc::clone(&liveness.borrow());
            self.0.send_modify(|all| {
                all.retain(|node, _| trust.directory.contains_key(node));
                for (&(node, address), result) in due.iter().zip(results) {
                    let has_answered = result == MachineProbe::Answered;
                    let pause = if has_answered { ANSWERED_INTERVAL } else { SILENT_INTERVAL };
                    // It may have died during the probe.
                    if has_answered || is_alive(&view, &node) {
                        let due = Instant::now() + pause;
                        all.insert(node, LastProbe { address, has_answered, due });
                    }
                }
            });
            sleep(PAUSE).await;
            if due.is_empty() {
                timeout(SILENT_INTERVAL, liveness.changed()).await.ok();
            }
        }
    }

    fn is_due(&self, node: &NodeId, address: IpAddr) -> bool {
        let all = self.0.borrow();
        all.get(node).is_none_or(|last| last.address != address || last.due <= Instant::now())
    }
}
