//! Staggered attempts to connect, as in RFC 8305, section 5.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

/// Longest head start of an attempt. Twice the RFC's value, because an attempt includes TLS.
const ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// Returns the first success. Attempts begin in order, each after a failure or a delay, and all in the
/// first half of the time. `attempt` must end by itself.
///
/// Targets without a result stay in `targets`, those that were tried at the end.
pub(super) async fn first_success<T: Clone + PartialEq, S, E>(
    targets: &mut Vec<T>,
    failures: &mut Vec<E>,
    deadline: Instant,
    attempt: impl AsyncFn(&T) -> Result<S, E>,
) -> Option<S> {
    let parts = u32::try_from(2 * targets.len()).unwrap_or(u32::MAX);
    let left = deadline.saturating_duration_since(Instant::now());
    let delay = left.checked_div(parts)?.min(ATTEMPT_DELAY);
    let attempt = &attempt;
    let mut waiting =
        targets.clone().into_iter().map(|target| async move { (attempt(&target).await, target) });
    let mut running = FuturesUnordered::new();
    loop {
        running.extend(waiting.next());
        let Ok(ended) = timeout(delay, running.next()).await else { continue };
        let (result, target) = ended?;
        targets.retain(|other| *other != target);
        match result {
            Ok(success) => {
                let tried = running.len().min(targets.len());
                targets.rotate_left(tried);
                return Some(success);
            }
            Err(failure) => failures.push(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_target_costs_one_delay_and_can_be_tried_again() {
        let (mut targets, mut failures) = (vec!["silent", "closed", "up", "spare"], Vec::new());
        let begun = Instant::now();
        let deadline = begun + Duration::from_secs(10);
        let found =
            first_success(&mut targets, &mut failures, deadline, async |target| match *target {
                "silent" => std::future::pending().await,
                "closed" => Err(*target),
                _ => Ok(*target),
            });
        assert_eq!(found.await, Some("up"));
        assert_eq!(begun.elapsed(), ATTEMPT_DELAY);
        assert_eq!((targets, failures), (vec!["spare", "silent"], vec!["closed"]));
    }
}
