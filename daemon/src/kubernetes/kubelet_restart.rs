//! The restart of a kubelet that does not reload its server certificate. The node asks for a rollout. If none comes
//! in time, it restarts kubelet by itself. That needs no quorum.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_kubernetes::units::SupervisedUnit;
use muster_messages::node::RequestSlotRequest;
use muster_pki::leaf::LeafCertificate;
use muster_types::kubernetes::KUBELET;
use muster_types::text::sanitize;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::own_restart;
use crate::disruption::participant::Participant;
use crate::process::clock;
use crate::process::clock_steps::{BackoffStart, POLL_INTERVAL};
use crate::rollout::slot_request;

/// Interval between two checks. It doubles with each request, up to the second value: 10,000 nodes may wait.
const INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_mins(10);

/// Time limit for a request. One that hangs must not hold back the restart without a rollout.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(2);

/// Divisors of the lifetime that must be left to wait for a rollout, and for the disruption slot. The next certificate comes
/// after half of it, so a rollout has ten days and the slot five more.
const FOR_ROLLOUT: u32 = 4;
const FOR_SLOT: u32 = 8;

/// Runs until it is dropped.
pub(super) async fn run(kubelet: &SupervisedUnit, own: &Arc<Participant>) {
    let mut interval = INTERVAL;
    let mut last_check = BackoffStart::new(clock::now_millis());
    loop {
        interval = pause(interval, last_check).await;
        last_check = BackoffStart::new(clock::now_millis());
        let Some(served) = kubelet.outdated_certificate() else {
            interval = INTERVAL;
            continue;
        };
        interval = MAX_INTERVAL.min(interval * 2);
        let served = LeafCertificate::from_chain(vec![served]);
        let has_left = |part| served.as_ref().is_ok_and(|leaf| can_wait(leaf, part, clock::now()));
        if has_left(FOR_ROLLOUT) {
            let request = RequestSlotRequest { is_done: true, restarts_kubelet: true };
            let reason = match timeout(REQUEST_TIMEOUT, slot_request::send(own, request)).await {
                Ok(answer) => answer.map_or_else(|why| why, |reply| reply.reason),
                Err(_) => "the control plane does not answer".to_owned(),
            };
            if !reason.is_empty() {
                info!(
                    reason = sanitize(&reason),
                    "the restart of kubelet for its certificate waits"
                );
            }
        } else if has_left(FOR_SLOT) {
            warn!("restarting kubelet without a rollout: its certificate cannot wait");
            own_restart::in_slot(kubelet, KUBELET, &own.node.status).await;
        } else {
            warn!("restarting kubelet without a rollout: its certificate is not valid, or ends");
            kubelet.supervisor.restart().await.ok(); // its end also ends this task
        }
    }
}

/// Waits for `interval`, and returns it. If the clock was set, the served certificate may no longer be valid: then
/// the wait ends early, and the result is a short interval.
async fn pause(interval: Duration, last_check: BackoffStart) -> Duration {
    let mut left = interval;
    while !left.is_zero() {
        sleep(left.min(POLL_INTERVAL)).await;
        if last_check.has_stepped(clock::now_millis()) {
            return interval.min(POLL_INTERVAL);
        }
        left = left.saturating_sub(POLL_INTERVAL);
    }
    interval
}

/// Returns true if the certificate that kubelet serves is valid, and has more than its lifetime divided by `part` left.
fn can_wait(served: &LeafCertificate, part: u32, now: SystemTime) -> bool {
    let lifetime = served.not_after.duration_since(served.issued_at()).unwrap_or_default();
    served.not_before <= now && now + lifetime / part < served.not_after
}

#[cfg(test)]
mod tests {
    use muster_pki::leaf::BACKDATE;
    use muster_types::UnixMillis;

    use super::*;

    #[test]
    fn without_a_rollout_kubelet_restarts_long_before_its_certificate_expires() {
        let day = |number: u64| SystemTime::UNIX_EPOCH + Duration::from_hours(24 * (100 + number));
        let served = LeafCertificate {
            chain: Vec::new(),
            not_before: day(0) - BACKDATE,
            not_after: day(40),
        };
        assert_eq!(served.renew_at(), day(20));
        let waits = [20, 29, 30, 41].map(|number| can_wait(&served, FOR_ROLLOUT, day(number)));
        assert_eq!(waits, [true, true, false, false]);
        assert!(
            !can_wait(&served, FOR_ROLLOUT, SystemTime::UNIX_EPOCH),
            "a clock that was ahead has issued it"
        );
    }

    /// The bug: kubelet served a certificate that was not valid for up to ten minutes.
    #[tokio::test(start_paused = true)]
    async fn kubelet_is_checked_twice_within_a_minute_of_the_right_time() {
        let wrong = BackoffStart::new(UnixMillis::default());
        let next = pause(MAX_INTERVAL, wrong).await * 2;
        assert!(wrong.elapsed() + next < Duration::from_mins(1));
    }
}
