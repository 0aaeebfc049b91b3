//! The running group under faults: kills, partitions, clocks, seeded fault schedules, versions.

mod absent_workers;
mod addresses;
mod any_majority;
mod bad_releases;
mod clocks;
mod cluster_shutdown;
mod convergence;
mod copied_members;
mod exactly_once;
mod failures;
mod later_commands;
mod migration;
mod one_lock;
mod partitions;
mod reboots;
mod released;
mod role_settings;
mod roles;
mod rollout_faults;
mod rollouts;
mod rotation;
mod schedules;
mod takeover;
mod upgrades;
mod versions;
mod ways_back;
