//! The only place where `musterd` reads the wall clock. Other code takes the time as an argument,
//! or calls this when it acts. Pure decisions never call it.

use std::time::SystemTime;

use muster_state::ClusterState;
use muster_types::UnixMillis;

/// Returns the wall-clock time.
#[expect(clippy::disallowed_methods, reason = "the only place that reads the clock")]
pub fn now() -> SystemTime {
    SystemTime::now()
}

/// Returns the wall-clock time as the group's commands carry it.
pub fn now_millis() -> UnixMillis {
    now().into()
}

/// Returns the current time, but never before the cluster's own time. A node whose clock is behind
/// must not accept a token that the cluster counts as expired.
pub fn cluster_now(state: &ClusterState) -> UnixMillis {
    now_millis().max(state.now())
}

/// Returns the time since this machine's boot. All its processes agree on it, and it runs on in a suspension.
pub fn since_boot() -> std::time::Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime).try_into().unwrap_or_default()
}
