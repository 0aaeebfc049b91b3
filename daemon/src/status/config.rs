//! The settings of this machine, compared with the configuration.

use std::collections::{BTreeMap, VecDeque};

use muster_types::{ConfigVersion, UnixMillis};

/// State of the settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigStatus {
    /// The version that is applied, apart from the problems.
    pub version: ConfigVersion,
    /// Reason by the path of each setting that cannot be made. The empty path is for the whole version.
    pub problems: BTreeMap<String, String>,
    /// Settings that something else changed, with the time at which they were restored; the latest last.
    pub drift: VecDeque<(String, UnixMillis)>,
}
