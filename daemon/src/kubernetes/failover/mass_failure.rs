//! Notices that too many machines have vanished at once. Every control-plane node does, for `health` and because it may
//! be the next leader.

use std::collections::BTreeSet;

use tokio::time::sleep;

use super::verdict::mass_failure;
use super::{Failover, INTERVAL};
use crate::status::StatusWriter;

/// Never returns.
pub(in crate::kubernetes) async fn run(mut failover: Failover, status: StatusWriter) {
    let (mut nodes, mut members) = (failover.nodes.subscribe(), BTreeSet::new());
    let mut changes = failover.group.watch_state();
    loop {
        failover.liveness.mark_unchanged();
        let ready =
            nodes.borrow_and_update().iter().flatten().filter(|(_, it)| it.is_ready()).count();
        let fenced = changes.borrow().fences().clone();
        let missing = failover.missing().into_iter().filter(|(node, _)| !fenced.contains_key(node));
        let missing = missing.map(|(node, name)| (node, failover.is_ready(&name))).collect();
        members = mass_failure(&members, &missing, ready);
        status.set_mass_failure(members.clone());
        sleep(INTERVAL).await;
        tokio::select! {
            Ok(()) = failover.liveness.changed() => {}
            Ok(()) = nodes.changed() => {}
            true = async { changes.wait_for(|state| *state.fences() != fenced).await.is_ok() } => {}
            else => std::future::pending().await,
        }
    }
}
