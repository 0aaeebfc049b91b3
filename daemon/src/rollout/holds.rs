//! Ends the holds of operators' calls on the disruption slot: with evidence, and whether or not the caller still runs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use muster_state::rollout::SlotHold;
use muster_state::{ClusterState, Command};
use muster_types::NodeId;
use muster_types::error::chain;
use muster_units::units::etcd::client::MemberClient;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};

use crate::rollout::observer::RolloutObserver;

/// Interval between two probes of a unit.
const INTERVAL: Duration = Duration::from_millis(500);

/// Time limit for each answer of etcd: that of the gate for a node.
const ETCD_TIMEOUT: Duration = Duration::from_secs(2);

/// Advances the holds while this node leads. Runs until it is dropped, or the group has ended.
pub(super) async fn run(mut observer: RolloutObserver) {
    let group = observer.group().clone();
    let mut states = group.watch_state();
    // By this node's monotonic clock, so that no step of the cluster's time cuts a call short.
    let mut first_seen = BTreeMap::new();
    while states.wait_for(|state| !state.slot_holds().is_empty()).await.is_ok() {
        let (state, now) = (group.state(), Instant::now());
        let key = |hold: &SlotHold| (hold.nonce, hold.phase);
        let keys = state.slot_holds().iter().map(key);
        first_seen = keys.map(|key| (key, first_seen.get(&key).copied().unwrap_or(now))).collect();
        if group.is_leader() {
            let age =
                |hold: &_| first_seen.get(&key(hold)).map_or(Duration::ZERO, Instant::elapsed);
            advance(&mut observer, state.slot_holds(), age).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Probes the units of these holds, and commits the next change of each. Any control-plane node may do that.
pub(crate) async fn advance(
    observer: &mut RolloutObserver,
    holds: &[SlotHold],
    age: impl Fn(&SlotHold) -> Duration,
) {
    let (group, mut members) = (observer.group().clone(), Vec::new());
    let state = group.state();
    for hold in holds {
        members.push((hold, observer.etcd_member(&state, &hold.node)));
    }
    let mut probes = Vec::new();
    for (hold, member) in members {
        let (observer, state) = (&*observer, &state);
        probes.push(async move {
            match member {
                _ if hold.is_pending() => false,
                _ if !hold.operation.affects_etcd() => observer.is_ready(hold.node).await,
                Some(member) => etcd_serves(state, &hold.node, &member).await,
                None => false,
            }
        });
    }
    let results = join_all(probes).await;
    for (hold, works) in holds.iter().zip(results) {
        let Some(change) = hold.next_change(works, age(hold)) else { continue };
        let (node, unit) = (state.name_or_id(&hold.node), hold.operation.unit());
        match group.propose(Command::ChangeSlot(change)).await {
            Ok(_) if works => info!(node, unit, "the unit is back, and frees the disruption slot"),
            Ok(_) => info!(node, unit, "the unit keeps the disruption slot until it is back"),
            Err(error) => debug!(error = chain(&error), "cannot change the disruption slot"),
        }
    }
}

/// Returns true if the node's own member serves a linearizable read. It serves none during its defragmentation.
async fn etcd_serves(state: &ClusterState, node: &NodeId, member: &MemberClient) -> bool {
    let answers = async { tokio::try_join!(member.status(), member.health()) };
    let own = state.etcd().node(node).and_then(|plan| plan.phase.member_id());
    matches!(timeout(ETCD_TIMEOUT, answers).await, Ok(Ok((status, _))) if Some(status.id) == own)
}
