//! The settings of this machine, compared with the configuration.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use muster_config::{RequiredDevices, SnapshotSchedule, TelemetrySettings};
use muster_kubernetes::registry_logins::RegistryLogins;
use muster_kubernetes::spec::UnitSettings;
use muster_types::kubernetes::CommandLineFlags;
use muster_types::{ConfigVersion, UnitDocuments, UnitFiles, UnixMillis};

use crate::machine::kept_settings::SettingsByUnit;

/// The path under which a node reports that it has not begun with the charts of a version.
pub const ALL_CHARTS: &str = "charts";

/// State of the settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigStatus {
    /// The version that is applied, apart from the problems.
    pub version: ConfigVersion,
    /// Digest of this node's settings in it.
    pub digest: String,
    /// The flags that it has for each unit.
    pub flags: BTreeMap<&'static str, CommandLineFlags>,
    pub pod_network: muster_types::pod_network::PodNetworkSettings,
    /// The documents that it has for the units.
    pub documents: UnitDocuments,
    /// The settings that each unit had before it; empty unless it is on trial.
    pub before_trial: SettingsByUnit,
    /// For each unit whose settings are known: the files for its next start, as they were last written.
    pub written_files: Arc<BTreeMap<&'static str, UnitFiles>>,
    /// Its credentials for registries.
    pub registry_logins: RegistryLogins,
    /// Its mirrors, by registry.
    pub mirrors: BTreeMap<String, muster_config::RegistryMirrors>,
    /// Muster OS has other settings than those that it has booted with.
    pub needs_reboot: bool,
    /// On a worker: the files that have secrets of the control plane, each with its remedy.
    pub secret_files: Vec<String>,
    /// The devices that it requires.
    pub devices: RequiredDevices,
    /// Its schedule of etcd's snapshots.
    pub snapshots: SnapshotSchedule,
    /// Its settings for metrics and log destinations.
    pub telemetry: Arc<TelemetrySettings>,
    /// Reason by the path of each setting that has no effect here.
    pub ineffective: BTreeMap<String, String>,
    /// Reason by the path of each setting that this machine must not have.
    pub refused: BTreeMap<String, String>,
    /// Reason by the path of each setting that cannot be made. The empty path is for the whole version.
    pub problems: BTreeMap<String, String>,
    /// Settings that something else changed, with the time at which they were restored; the latest last.
    pub drift: VecDeque<(String, UnixMillis)>,
}

impl ConfigStatus {
    /// Returns the settings of a unit in the applied version; `None` until they are known.
    pub fn unit_settings(&self, unit: &str) -> Option<UnitSettings> {
        let Self { flags, documents, pod_network, registry_logins, .. } = self;
        let select = || UnitSettings::select(unit, flags, documents, *pod_network, registry_logins);
        (!self.digest.is_empty()).then(select)
    }
}

/// The progress of a part of the configuration that has a controller of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartStatus {
    /// The version that the rest describes.
    pub version: ConfigVersion,
    /// The reason by the path of each setting that may still be made.
    pub pending: BTreeMap<String, String>,
    /// The reason by the path of each setting that has failed.
    pub failed: BTreeMap<String, String>,
}

impl PartStatus {
    /// Returns the state of the part at `path` in this version. The results of an earlier one say nothing about it.
    #[must_use]
    pub fn in_version(self, version: ConfigVersion, path: &str) -> Self {
        if self.version >= version {
            return self;
        }
        let pending = [(path.to_owned(), "not applied yet".to_owned())].into();
        Self { version, pending, failed: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: `--wait` passed for a rejected manifest, and failed for its repair.
    #[test]
    fn a_part_that_is_behind_is_pending_whatever_its_last_result() {
        for failed in [BTreeMap::new(), [("a".to_owned(), "invalid".to_owned())].into()] {
            let part = PartStatus { version: ConfigVersion(1), failed, ..PartStatus::default() };
            assert_eq!(part.clone().in_version(ConfigVersion(1), "all"), part);
            let next = part.in_version(ConfigVersion(2), "all");
            assert_eq!((next.pending.len(), next.failed.len()), (1, 0));
        }
    }
}
