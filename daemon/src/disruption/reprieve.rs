//! Holds back the fallback of a release on trial while another voter is away, or while this node must not restart. A trial without
//! a leader or without its etcd may have broken the quorum itself, and gets no reprieve.

use std::sync::Arc;

use muster_boot::{BootPhase, HEARTBEAT_INTERVAL, REPRIEVE, signal_init};
use muster_state::QuorumEvidence;
use muster_types::NodeId;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::participant::Participant;
use crate::config::voters;
use crate::status::StatusReader;
use crate::status::unit_orders::UnitOrders;

/// Runs until `stop`. A trial begins only with a start of `musterd`.
pub async fn run(own: Arc<Participant>, stop: CancellationToken) {
    stop.run_until_cancelled(Box::pin(async {
        let slots = || own.executor.upgrades.status();
        while slots().await.is_some_and(|it| matches!(it.phase, BootPhase::OnTrial { .. })) {
            let goes_down = own.node.status.cluster_shutdown().has_begun();
            if goes_down
                || must_keep_running(&own.node.status, &own.node.orders)
                || is_voter_away(&own).await
            {
                signal_init(REPRIEVE);
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }))
    .await;
    stop.cancelled().await;
}

/// Returns true if `musterd` would not start again, or would start a unit that an operator has stopped.
pub(super) fn must_keep_running(status: &StatusReader, orders: &UnitOrders) -> bool {
    status.get(|node| node.log_damage.is_some()) || !orders.stops().is_empty()
}

async fn is_voter_away(own: &Participant) -> bool {
    let Some(group) = own.node.status.group() else { return false };
    voters::observe(&group).await.is_ok_and(|found| is_needed(&group.me(), &found))
}

/// Returns true if this node serves in Raft and in etcd, and another voter does not.
fn is_needed(me: &NodeId, evidence: &QuorumEvidence) -> bool {
    evidence.etcd_answers(me) && !evidence.voters.iter().all(|voter| evidence.etcd_answers(voter))
}

#[cfg(test)]
mod tests {
    use muster_state::fixtures::id;

    use super::*;

    #[test]
    fn a_trial_stays_only_while_it_stands_in_for_another_voter() {
        let stays = |acknowledged: &[u8], etcd_silent: &[u8]| {
            let evidence = QuorumEvidence {
                leader: id(1),
                voters: [1, 2, 3].map(id).into(),
                acknowledged: acknowledged.iter().copied().map(id).collect(),
                etcd_silent: etcd_silent.iter().copied().map(id).collect(),
            };
            is_needed(&id(2), &evidence)
        };
        assert!(stays(&[2], &[3]) && stays(&[2, 3], &[3]));
        assert!(!stays(&[2, 3], &[]) && !stays(&[3], &[]) && !stays(&[2], &[2, 3]));
    }
}
