//! Controllers that maintain the Raft group itself.

pub mod checkpoint;
pub mod cluster_time;
pub mod feature_level;
pub mod voters;
