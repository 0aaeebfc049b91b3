//! Common ticks for loops that poll. An idle node's processor time is mostly that of its wake-ups, so
//! such loops share them (timer coalescing).

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep};

static FIRST_TICK: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the time between two checks of the node's files for damage.
pub(crate) fn scrub_period() -> Duration {
    let seconds =
        std::env::var("MUSTER_SCRUB_SECONDS").ok().and_then(|text| text.parse::<u32>().ok());
    let seconds = seconds.filter(|seconds| *seconds > 0);
    seconds.map_or(Duration::from_hours(1), |seconds| Duration::from_secs(seconds.into()))
}

/// Waits for at most `period`: until the next multiple of it since the process's first tick. The first wait of a
/// loop may be very short, so this is no delay between retries.
pub(crate) async fn next_tick(period: Duration) {
    sleep(until_tick(FIRST_TICK.elapsed(), period)).await;
}

fn until_tick(since_first: Duration, period: Duration) -> Duration {
    let since_last = since_first.as_nanos().checked_rem(period.as_nanos()).unwrap_or_default();
    period.saturating_sub(Duration::from_nanos_u128(since_last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loops_that_begin_at_different_times_wake_together() {
        let ms = Duration::from_millis;
        for (now, period, tick) in
            [(1, 1000, 1000), (999, 1000, 1000), (700, 500, 1000), (1000, 1000, 2000)]
        {
            assert_eq!(ms(now) + until_tick(ms(now), ms(period)), ms(tick));
        }
    }
}
