//! Holds a snapshot back until another node has confirmed the leader's state. A node that took a wrong one would make a
//! majority against the sound node.

use std::sync::Arc;
use std::time::Duration;

use muster_state::{ClusterState, StateConfirmation};
use muster_types::{LogIndex, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::warn;

/// Time for a checkpoint and its reports. A node that follows and does not report must not keep another one out.
const REPORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for the reboot of a node that has contradicted the leader. Nothing but the receiver may restore the quorum then.
const RETURN_TIMEOUT: Duration = Duration::from_mins(5);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns once `sender` may give `receiver` its snapshot up to `index`. Without a witness that `follows`, that is at
/// once, because a quorum may need the receiver.
pub(super) async fn wait(
    states: &watch::Receiver<Arc<ClusterState>>,
    (sender, receiver): (NodeId, NodeId),
    index: LogIndex,
    follows: impl Fn(&NodeId) -> bool,
) {
    let begun = Instant::now();
    let mut disputed_at = None;
    loop {
        let state = Arc::clone(&states.borrow());
        let witnesses = state.snapshot_witnesses(&sender, &receiver);
        let has_witness = witnesses.iter().any(&follows);
        let waited = disputed_at.unwrap_or(begun).elapsed();
        match state.confirmation(index, &witnesses) {
            StateConfirmation::Contradicted if has_witness => {
                if disputed_at.replace(Instant::now()).is_none() {
                    let peer = state.name_or_id(&receiver);
                    warn!(
                        peer,
                        "that node gets no snapshot while this node's state is disputed; see `musterctl health`"
                    );
                }
            }
            StateConfirmation::Contradicted if waited < RETURN_TIMEOUT => {}
            StateConfirmation::Open if has_witness && waited < REPORT_TIMEOUT => {}
            _ => return,
        }
        drop(state);
        sleep(POLL_INTERVAL).await;
    }
}
