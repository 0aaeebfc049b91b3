//! Controllers: one small loop for each derived thing. Each compares desired and actual state, does
//! what is missing, and sleeps until something changes. A controller is correct from any initial
//! state, even if events are lost or repeated. [`crate::member`] starts them.

pub mod audit_file;
pub mod certificate;
pub mod checkpoint;
pub mod cluster_time;
pub mod cluster_view;
pub mod config;
pub mod directory;
pub mod etcd;
pub mod events;
pub mod feature_level;
pub mod founding;
pub mod instance;
pub mod kubernetes;
pub mod membership_check;
pub mod neighbours;
pub mod releases;
pub mod report;
pub mod rollout;
pub mod scrub;
pub mod voters;
