//! The running group under faults: kills, partitions, clocks, seeded fault schedules, versions.

mod absent_workers;
mod addresses;
mod bad_releases;
mod clocks;
mod copied_members;
mod failures;
mod partitions;
mod reboots;
mod rollout_faults;
mod rollouts;
mod rotation;
mod schedules;
mod upgrades;
mod versions;
mod ways_back;
