//! The restart of a unit that this node decides by itself. On a control-plane node it holds the disruption slot.

use std::time::Duration;

use muster_kubernetes::units::SupervisedUnit;
use muster_state::feature_level::SLOT_HOLDS;
use muster_state::rollout::SlotOperation;
use tracing::info;

use crate::config::own_hold::OwnHold;
use crate::status::StatusReader;

/// Time for which a restart waits for the slot.
const PATIENCE: Duration = Duration::from_mins(1);

/// Restarts a unit, unless the slot is not free in time. Without a leader it needs none: no voter stops.
pub(super) async fn in_slot(unit: &SupervisedUnit, name: &str, status: &StatusReader) {
    let mut hold = None;
    if let Some(group) = status.group().filter(|it| it.state().feature_level() >= SLOT_HOLDS) {
        let operation = SlotOperation::Restart { unit: name.to_owned() };
        match Box::pin(OwnHold::take(group, operation, PATIENCE, || false)).await {
            Ok(taken) => hold = taken,
            Err(why) => {
                info!(unit = name, why, "a restart is put off");
                return;
            }
        }
    }
    // An operator may have stopped it meanwhile. A supervisor that has ended ends this node's Kubernetes too.
    let restart = async {
        if unit.running_since().is_some() {
            unit.supervisor.restart().await.ok();
        }
    };
    Box::pin(OwnHold::during(hold, restart)).await;
}
