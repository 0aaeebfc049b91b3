//! Fields of the cluster's configuration for metrics and log destinations.

use std::collections::BTreeMap;

use super::super::field::Patchability::Always;
use super::super::field::{ChangeImpact, Field, FieldDefinition, MappingList};
use super::super::kind;
use super::super::limits::{MAX_LOG_DESTINATIONS, MAX_LOG_TAGS};
use super::super::telemetry_values::{LogEndpoint, LogLineFormat, MetricsAddress};
use super::table;
use muster_types::FeatureLevel;

table! {
    METRICS_LISTEN: Option<MetricsAddress> =
        Field::optional("machine.metrics.listen", &kind::METRICS_ADDRESS, "no metrics")
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Address at which the node serves `/metrics` for Prometheus, over HTTP and without authentication.")
        .note("A port alone listens on the node's address, `:PORT` on all addresses.")
        .example("9650");

    METRICS_COMPONENTS: bool = Field::with_default("machine.metrics.components", &kind::BOOLEAN, "false")
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Also serves the metrics of etcd, kube-scheduler, kube-controller-manager and kube-proxy there, at `/metrics/UNIT`.");

    LOG_DESTINATIONS: MappingList = Field::items("machine.logging.destinations", MAX_LOG_DESTINATIONS)
        .identified_by(&["endpoint"])
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Servers to which the node sends the logs of `musterd` and of its units.")
        .example("[{endpoint: 'tcp://logs.example.com:5170'}]");

    LOG_ENDPOINT: LogEndpoint = Field::required("machine.logging.destinations[].endpoint", &kind::LOG_ENDPOINT)
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Protocol and address of the server. The lines are not encrypted.");

    LOG_FORMAT: LogLineFormat =
        Field::with_default("machine.logging.destinations[].format", &kind::LOG_FORMAT, "json_lines")
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("JSON with the field names of Talos, or syslog (RFC 5424).");

    LOG_TAGS: BTreeMap<String, String> =
        Field::table("machine.logging.destinations[].extraTags", &kind::LOG_TAG, &kind::LOG_TAG_VALUE, MAX_LOG_TAGS)
        .level(FeatureLevel(5))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Fields that are added to every line.");
}
