//! The running group under faults: kills, partitions, clocks, seeded fault schedules, versions.

mod addresses;
mod clocks;
mod copied_members;
mod failures;
mod partitions;
mod rollout_faults;
mod rollouts;
mod schedules;
mod upgrades;
mod versions;
