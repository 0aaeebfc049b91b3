//! Throttles work that grows with the number of members.
//!
//! When n members join at once, each join notifies all others, and each of them lists all
//! members. Without a delay, that costs O(n³). With a delay proportional to the list, producing and
//! reading lists costs the same per second for any n. Sending them to w readers costs w times that.

use std::time::Duration;

/// Delay per member.
const DELAY_PER_MEMBER: Duration = Duration::from_millis(1);

/// Delay between two views for one watcher, per member and member. It exceeds `DELAY_PER_MEMBER` above
/// 40 members.
const VIEW_DELAY_PER_PAIR: Duration = Duration::from_micros(25);

/// Factor on the delay for a list that is written to disk: each write takes two syncs.
const SAVE_FACTOR: u32 = 25;

/// Maximum delay of a list or a view.
pub const MAX_DELAY: Duration = Duration::from_secs(1);

/// Returns the delay between two lists of this many members.
pub fn delay(members: usize) -> Duration {
    u32::try_from(members).map_or(MAX_DELAY, |members| (DELAY_PER_MEMBER * members).min(MAX_DELAY))
}

/// Returns the delay between two views for one watcher. Almost every member is a watcher, and rebuilds its list
/// for each view. So the cost of a view to all grows with the square of the members.
pub fn view_delay(members: usize) -> Duration {
    let pairs = u32::try_from(members.saturating_mul(members)).unwrap_or(u32::MAX);
    (VIEW_DELAY_PER_PAIR * pairs).clamp(delay(members), MAX_DELAY)
}

/// Returns the delay between two writes of a list of this many members.
pub fn save_delay(members: usize) -> Duration {
    delay(members) * SAVE_FACTOR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_cluster_waits_longer_for_a_view_than_for_a_list() {
        let millis = [3, 40, 100, 200, 10_000].map(|members| view_delay(members).as_millis());
        assert_eq!(millis, [3, 40, 250, 1000, 1000]);
    }
}
