//! Checks the files of the Raft store periodically. Without it, damage on several nodes would show only when all of
//! them start again.

use std::time::Duration;

use muster_state::rollout::{SettleTime, obstacles};
use muster_storage::REINITIALISE;
use muster_types::error::chain;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::process::fatal::FatalError;
use crate::process::tick::scrub_period;
use crate::rollout::observer::RolloutObserver;
use crate::status::StatusWriter;
use crate::status::readiness::DAMAGE_ADVICE;

/// Runs until `stop`. A node with a damaged log cannot start again, and its memory may have the only good state. So it
/// stops only if it would pass the gate of a rollout.
pub async fn run(
    observer: RolloutObserver,
    status: StatusWriter,
    fatal: mpsc::Sender<FatalError>,
    stop: CancellationToken,
) {
    if let Some(damage) = stop.run_until_cancelled(Box::pin(watch(observer, status))).await {
        fatal.send(FatalError::Store(format!("{damage}; {REINITIALISE}"))).await.ok();
    }
    stop.cancelled().await;
}

async fn watch(mut observer: RolloutObserver, status: StatusWriter) -> String {
    let group = observer.group().clone();
    loop {
        sleep(scrub_period()).await;
        let checked = group.scrub().await;
        // First, so that another damaged node does not count on this one.
        status.set_log_check(checked);
        let Some(damage) = status.reader().get(|node| node.log_damage.clone()) else { continue };
        let state = group.state();
        let reasons = match observer.observe(&state, None, []).await {
            Ok(found) => {
                obstacles(&state, &found, &group.me(), (SettleTime(Duration::ZERO), false))
            }
            Err(error) => vec![chain(&error)],
        };
        if reasons.is_empty() {
            return damage;
        }
        error!(
            damage,
            ?reasons,
            "the log is damaged, but the cluster needs this node: {DAMAGE_ADVICE}"
        );
    }
}
