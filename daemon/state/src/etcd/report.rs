//! A node's report about its etcd. Knows neither the plan nor the members.

use muster_types::VersionText;
use muster_types::etcd::{EtcdDataState, EtcdGeneration};
use serde::{Deserialize, Serialize};

/// A control-plane node's report about its own etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdReport {
    /// The generation that the report is about; reports about an earlier one are ignored.
    pub generation: EtcdGeneration,
    pub data: EtcdDataState,
    /// The version of etcd that was started last, or else of the binary.
    #[serde(default)]
    pub version: VersionText,
}
