//! etcd as a part of the cluster: the operator's commands and tools, restore, members that move,
//! versions of etcd.

mod audited;
mod bucket;
mod conditions;
mod confirmations;
mod database_ahead;
mod differing_data;
mod hints;
mod large_member;
mod left_behind;
mod live_restore;
mod moved_founder;
mod moves;
mod operators;
mod rebuild;
mod recovery;
mod restore;
mod scheduled;
mod snapshot_source;
mod unknown_checks;
mod versions;
mod wrapper;
