//! A machine that resets itself when it has lost its peers, and that starts no pod while a fence stands. The rules are in
//! `muster_state::fencing`, and the leader's part is in `kubernetes::failover`.

mod beats;
mod guard;
pub mod guard_process;
pub(crate) mod records;
mod reports;
mod systemd;
mod watchdog;
pub(crate) mod witness;

use std::sync::Arc;
use std::time::Duration;

use muster_state::fencing::lease::{BEAT_INTERVAL, TERM};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::beats::BeatSender;
use self::reports::BootReporter;
use crate::disruption::participant::Participant;
use crate::process::clock::since_boot;
use crate::status::StatusReader;

/// Longest time for which a witness that stops goes on answering. Its machines need two beats to pause.
const LEAVE_TIME: Duration = BEAT_INTERVAL.saturating_mul(4);

const LEAVE_INTERVAL: Duration = Duration::from_millis(50);

/// Holds kubelet back at once. The returned task runs until `stop`. It needs only the endpoint, so after a crash the
/// beats go on before Raft has started.
pub(crate) fn start(own: Arc<Participant>, stop: CancellationToken) -> impl Future<Output = ()> {
    let parts = own.node.paths.kubernetes.is_some().then(|| {
        let (replies, assignment) = watch::channel(None);
        let needs_record = Arc::new(Notify::new());
        let beats = BeatSender::new(Arc::clone(&own.node), assignment, Arc::clone(&needs_record));
        let reporter = BootReporter::new(own, beats.record(), replies, needs_record);
        (beats, reporter)
    });
    async move {
        let Some((beats, reporter)) = parts else { return stop.cancelled().await };
        let both = async { tokio::join!(Box::pin(beats.run()), Box::pin(reporter.run())) };
        stop.run_until_cancelled(both).await;
    }
}

/// Call it before `musterd` stops. This machine pauses, and so may those whose witness it is.
pub(crate) async fn leave(status: &StatusReader) {
    let fencing = status.fencing();
    fencing.own.send_modify(|own| own.is_leaving = true);
    fencing.witness().leave();
    let mut own = fencing.own.subscribe();
    let paused = async { timeout(TERM, own.wait_for(|own| !own.is_armed)).await.is_ok() };
    let others = timeout(LEAVE_TIME, async {
        while fencing.witness().is_needed(since_boot()) {
            sleep(LEAVE_INTERVAL).await;
        }
    });
    // A machine with enough other witnesses does not pause.
    let (has_paused, _) = tokio::join!(paused, others);
    if !has_paused {
        warn!("no peer has confirmed that this node stops, so its watchdog resets the machine");
    }
}
