//! The metrics that a node serves, and the servers to which it sends its logs.

use std::collections::{BTreeMap, BTreeSet};

use super::fields::telemetry::{
    LOG_DESTINATIONS, LOG_ENDPOINT, LOG_FORMAT, LOG_TAGS, METRICS_COMPONENTS, METRICS_LISTEN,
};
use super::problem::Problems;
use super::telemetry_values::{LogEndpoint, LogLineFormat, MetricsAddress};
use super::tree::{YamlNode, child_path};

/// The settings of one node for metrics and logs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TelemetrySettings {
    /// `None`: it serves no metrics.
    pub metrics: Option<MetricsAddress>,
    /// It passes on the metrics of etcd and of the units of Kubernetes too.
    pub serves_components: bool,
    pub log_destinations: BTreeMap<LogEndpoint, LogEncoding>,
}

/// The form in which a server gets the lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEncoding {
    pub format: LogLineFormat,
    /// Fields that are added to every line. A value may be the token of a log service.
    pub tags: BTreeMap<String, String>,
}

impl TelemetrySettings {
    pub(super) fn read(tree: &YamlNode) -> Self {
        let destination = |item: &YamlNode| {
            let encoding =
                LogEncoding { format: LOG_FORMAT.find(item)?, tags: LOG_TAGS.find(item)? };
            Some((LOG_ENDPOINT.find(item)?, encoding))
        };
        Self {
            metrics: METRICS_LISTEN.find(tree).flatten(),
            serves_components: METRICS_COMPONENTS.find(tree) == Some(true),
            log_destinations: destinations(tree).iter().filter_map(destination).collect(),
        }
    }

    /// Every setting that differs from its default, as text, by its path in the document.
    pub(super) fn values(&self) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        if let Some(address) = self.metrics {
            values.insert(METRICS_LISTEN.path().to_owned(), address.to_string());
        }
        if self.serves_components {
            values.insert(METRICS_COMPONENTS.path().to_owned(), true.to_string());
        }
        for (endpoint, LogEncoding { format, tags }) in &self.log_destinations {
            let tags = tags.iter().map(|(name, value)| format!("{name}={value}"));
            let words: Vec<_> = [format.as_str().to_owned()].into_iter().chain(tags).collect();
            let path = child_path(LOG_DESTINATIONS.path(), &endpoint.to_string());
            values.insert(path, words.join(", "));
        }
        values
    }

    /// Returns the settings that have no effect, each with the reason.
    pub fn ineffective(&self) -> Option<(String, String)> {
        (self.serves_components && self.metrics.is_none()).then(|| {
            let why = format!("has no effect without {}", METRICS_LISTEN.path());
            (METRICS_COMPONENTS.path().to_owned(), why)
        })
    }
}

fn destinations(tree: &YamlNode) -> &[YamlNode] {
    tree.at(LOG_DESTINATIONS.path()).map_or(&[], YamlNode::items)
}

/// Reports a server that a list has twice. `path` is that of the patch; empty for the document.
pub(super) fn check_destinations(tree: &YamlNode, path: &str, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    for (index, item) in destinations(tree).iter().enumerate() {
        if let Some(endpoint) = LOG_ENDPOINT.find(item)
            && !seen.insert(endpoint.clone())
        {
            let list = child_path(path, LOG_DESTINATIONS.path());
            problems.add(item.line, &format!("{list}[{index}]"), format!("repeats {endpoint}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{FeatureLevel, Role};

    use super::*;
    use crate::{ClusterConfig, NodeSettings, redact};

    fn parse(machine: &str) -> Result<NodeSettings, String> {
        let files = [("a.yaml".to_owned(), format!("machine: {{{machine}}}"))].into();
        let config = ClusterConfig::parse(&files).map_err(|error| error.to_string())?;
        assert_eq!(config.feature_level(), FeatureLevel(5));
        Ok(config.settings(&"a".parse().unwrap(), Role::Worker))
    }

    #[test]
    fn metrics_listen_on_a_port_that_no_unit_needs() {
        let listen = |text: &str| parse(&format!("metrics: {{listen: {text}}}"));
        for (text, expected) in [
            ("9650", MetricsAddress::Node(9650)),
            ("':9650'", MetricsAddress::All(9650)),
            ("'[::1]:9650'", MetricsAddress::Fixed("[::1]:9650".parse().unwrap())),
        ] {
            assert_eq!(listen(text).unwrap().telemetry.metrics, Some(expected));
            assert_eq!(expected.to_string(), text.trim_matches('\''));
        }
        for (text, expected) in [
            ("0", "is not PORT"),
            ("10.0.0.1", "is not PORT"),
            ("'::1'", "is not PORT"),
            ("'localhost:9650'", "is not PORT"),
            ("70000", "is not a port"),
            ("2379", "etcd uses"),
            ("':6443'", "Kubernetes uses"),
        ] {
            assert!(listen(text).unwrap_err().contains(expected), "{text}");
        }
        assert!(parse("metrics: {components: true}").unwrap().telemetry.ineffective().is_some());
    }

    #[test]
    fn destinations_are_read_as_talos_has_them() {
        let list = |items: &str| parse(&format!("logging: {{destinations: [{items}]}}"));
        let both = "{endpoint: 'udp://127.0.0.1:12345/', extraTags: {rack: 7}}, \
                    {endpoint: 'tcp://[::1]:514', format: syslog}";
        let values = list(both).unwrap().values();
        assert_eq!(values.into_values().collect::<Vec<_>>(), ["syslog", "json_lines, rack=7"]);
        for (items, expected) in [
            ("{endpoint: 'tcp://logs'}", "must be tcp://HOST:PORT"),
            ("{endpoint: 'https://logs:443'}", "must be tcp://HOST:PORT"),
            ("{endpoint: 'tcp://me:secret@logs:1'}", "must be tcp://HOST:PORT"),
            ("{format: syslog}", "endpoint: is missing"),
            ("{endpoint: 'tcp://a:1', format: json}", "json_lines"),
            ("{endpoint: 'tcp://a:1'}, {endpoint: 'tcp://a:1/'}", "repeats tcp://a:1"),
        ] {
            let error = list(items).unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_reader_does_not_see_the_values_of_tags() {
        let machine =
            "logging: {destinations: [{endpoint: 'tcp://a:1', extraTags: {token: secret}}]}";
        assert!(!format!("{:?}", parse(machine).unwrap().redacted().values()).contains("secret"));
        let shown = redact(&[("a.yaml".to_owned(), format!("machine: {{{machine}}}"))].into());
        assert!(shown["a.yaml"].contains("token: REDACTED"), "{shown:?}");
        assert!(ClusterConfig::parse(&shown).unwrap_err().to_string().contains("is redacted"));
    }
}
