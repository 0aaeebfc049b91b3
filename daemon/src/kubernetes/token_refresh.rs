//! Gives pods new tokens after Muster OS has set the clock back. Their tokens are not valid yet then, and kubelet would keep
//! them until the clock has caught up. It forgets them when it restarts.

use std::time::Duration;

use muster_types::kubernetes::KUBELET;
use muster_units::units::UnitName;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::process::clock;
use crate::process::clock_steps::POLL_INTERVAL;
use crate::status::unit_orders::UnitOrders;

/// The API server accepts a token this long before its start.
const LEEWAY: Duration = Duration::from_mins(1);

/// Time in which the clocks of all API servers have gone back too.
const DELAY: Duration = Duration::from_secs(30);

/// Runs until it is dropped.
pub(super) async fn run(orders: UnitOrders) {
    let kubelet = UnitName::new(KUBELET);
    loop {
        let (wall, started) = (clock::now_millis(), Instant::now());
        sleep(POLL_INTERVAL).await;
        let expected = wall.saturating_add(started.elapsed());
        if expected.saturating_duration_since(clock::now_millis()) > LEEWAY {
            sleep(DELAY).await;
            if !orders.watch(kubelet).get().is_stopped {
                info!("the clock went back; restarting kubelet, so that pods get valid tokens");
                orders.restart(kubelet);
            }
        }
    }
}
