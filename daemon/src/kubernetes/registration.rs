//! Restarts a kubelet whose Node has vanished, by a restore or by `kubectl delete node`. kubelet registers only at its
//! start. The restart stops no pod and no voter, so it takes no slot.

use std::time::{Duration, SystemTime};

use muster_boot::keeper;
use muster_kubernetes::api::nodes::KubernetesNode;
use muster_kubernetes::api::watch::WatchCache;
use muster_kubernetes::units::SupervisedUnit;
use muster_messages::node::ConfirmMembershipRequest;
use muster_services::node::node_client::NodeClient;
use muster_types::kubernetes::KUBELET;
use tokio::time::timeout;
use tracing::warn;

use crate::process::tick::next_tick;
use crate::status::LocalNode;

const INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for a control-plane node to confirm the membership.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Start of the last kubelet that has run while its Node existed.
#[derive(Debug, Default)]
struct Registration(Option<SystemTime>);

impl Registration {
    /// Returns true if the running kubelet has had a Node and has none. One that has never had one still tries to register.
    fn is_lost(&mut self, running_since: Option<SystemTime>, has_node: Option<bool>) -> bool {
        if has_node == Some(true) {
            self.0 = running_since;
        }
        has_node == Some(false) && running_since.is_some() && running_since == self.0
    }
}

/// Runs until it is dropped, or the supervisor has ended.
pub(super) async fn run(
    kubelet: &SupervisedUnit,
    nodes: &WatchCache<KubernetesNode>,
    own: &LocalNode,
) {
    let (key, mut registration) = ((String::new(), own.name.to_string()), Registration::default());
    let mut is_lost = || {
        // It has registered under an earlier `musterd`.
        if keeper::runs_inherited(KUBELET) {
            registration.0 = kubelet.running_since();
        }
        let has_node = nodes.borrow().as_ref().map(|nodes| nodes.contains_key(&key));
        registration.is_lost(kubelet.running_since(), has_node)
    };
    loop {
        next_tick(INTERVAL).await;
        // The cluster deletes the Node of a removed member. An operator may stop kubelet during the call.
        if is_lost() && is_member(own).await && is_lost() {
            warn!("restarting kubelet: its Node has vanished");
            if kubelet.supervisor.restart().await.is_err() {
                return;
            }
        }
    }
}

/// Returns true if the cluster confirms that this node is a member now.
async fn is_member(own: &LocalNode) -> bool {
    if let Some(group) = own.status.group() {
        return group.catch_up().await.is_ok_and(|state| state.member(&group.me()).is_some());
    }
    let peers: Vec<_> = own.trust.borrow().control_plane().map(|(id, _)| *id).collect();
    for peer in peers {
        let mut client = NodeClient::new(own.endpoint.channel(peer));
        let asked = client.confirm_membership(ConfirmMembershipRequest {});
        if matches!(timeout(CALL_TIMEOUT, asked).await, Ok(Ok(_))) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_kubelet_that_has_had_a_node_is_restarted() {
        let [first, second] =
            [1, 2].map(|at| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(at)));
        let mut registration = Registration::default();
        for (running_since, has_node, expected) in [
            (first, Some(false), false),
            (first, Some(true), false),
            (first, None, false),
            (first, Some(false), true),
            (None, Some(false), false),
            (second, Some(false), false),
        ] {
            assert_eq!(registration.is_lost(running_since, has_node), expected);
        }
    }
}
