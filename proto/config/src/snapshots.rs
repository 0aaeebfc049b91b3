//! The schedule of etcd's snapshots.

use std::collections::BTreeMap;
use std::time::Duration;

use super::fields::settings::{SNAPSHOT_INTERVAL, SNAPSHOTS_KEPT};
use super::tree::YamlNode;
use super::value::TIME_UNITS;

/// The snapshots that each control-plane node takes by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotSchedule {
    /// `None`: it takes none.
    pub interval: Option<Duration>,
    /// Snapshots that it keeps; at least 1.
    pub keep: usize,
}

impl Default for SnapshotSchedule {
    fn default() -> Self {
        Self::read(&YamlNode::default())
    }
}

impl SnapshotSchedule {
    pub(super) fn read(root: &YamlNode) -> Self {
        Self {
            interval: SNAPSHOT_INTERVAL.find(root).flatten(),
            keep: SNAPSHOTS_KEPT.find(root).unwrap_or(1).into(),
        }
    }

    /// Every setting that differs from its default, as text, by its path in the document.
    pub(super) fn values(&self) -> BTreeMap<String, String> {
        let texts = |schedule: &Self| {
            let interval = schedule.interval.map_or_else(|| "off".to_owned(), format_interval);
            [
                (SNAPSHOT_INTERVAL.path(), interval),
                (SNAPSHOTS_KEPT.path(), schedule.keep.to_string()),
            ]
        };
        let default = texts(&Self::default());
        let differing = texts(self).into_iter().filter(|value| !default.contains(value));
        differing.map(|(path, text)| (path.to_owned(), text)).collect()
    }
}

fn format_interval(interval: Duration) -> String {
    let seconds = interval.as_secs();
    let (unit, size) =
        TIME_UNITS.into_iter().find(|(_, size)| seconds.is_multiple_of(*size)).unwrap_or(('s', 1));
    format!("{}{unit}", seconds / size)
}

#[cfg(test)]
mod tests {
    use muster_types::FeatureLevel;

    use crate::ClusterConfig;

    fn with(fields: &str) -> Result<ClusterConfig, String> {
        let text = format!("cluster: {{etcd: {{snapshots: {{{fields}}}}}}}");
        ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into()).map_err(|e| e.to_string())
    }

    #[test]
    fn snapshots_are_on_by_default_and_an_interval_has_one_unit() {
        let default = ClusterConfig::default().snapshots();
        assert_eq!((default.interval.map(|time| time.as_secs()), default.keep), (Some(21_600), 4));
        for (fields, shown) in
            [("interval: 120m", "2h"), ("interval: off", "off"), ("keep: 9", "9")]
        {
            let config = with(fields).unwrap();
            assert_eq!(config.snapshots().values().into_values().collect::<Vec<_>>(), [shown]);
            assert_eq!(config.feature_level(), FeatureLevel(3));
        }
        for wrong in ["interval: 6", "interval: 1s", "interval: 31d", "interval: 1h30m", "keep: 0"]
        {
            assert!(with(wrong).is_err(), "{wrong}");
        }
    }
}
