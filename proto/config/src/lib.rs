//! `node.yaml`, which a machine starts with, and the configuration that all nodes of a cluster agree on.
//! Both are documents with patches for some nodes; this module also computes what they mean for one node.
//!
//! Text in, plain data out: this module opens no file, reads no clock and resolves no name. All
//! problems of a document are reported at once, each with its dotted path and line.
//!
//! The tables in `fields` have one entry per field. Everything else follows from it.

mod age_key_lists;
mod age_keys;
mod api_access;
mod blanks;
mod bucket_values;
mod chart_values;
mod charts;
mod check;
mod checked;
mod cluster_config;
mod component_rules;
mod components;
mod difference;
mod dns;
#[cfg(test)]
mod docs;
mod document;
mod edit;
mod effective;
mod encoding;
mod etcd_flags;
mod events;
mod field;
mod fields;
#[cfg(test)]
mod fuzz;
mod gitops;
mod host_config;
mod host_lists;
mod inherit;
mod json_schema;
mod kind;
mod kubernetes;
mod leaf;
mod limits;
mod list_rules;
mod lists;
mod manifest_objects;
mod manifests;
mod node_metadata;
mod node_patch;
mod object;
mod os;
mod overrides;
mod owners;
mod patches;
mod pattern;
mod plan;
mod presets;
mod problem;
mod redact;
mod references;
mod registries;
mod registry_config;
mod registry_values;
mod removals;
mod role_change;
mod rules;
mod schema;
mod secret;
mod shape;
mod snapshot_store;
mod snapshots;
mod source;
mod telemetry;
mod telemetry_values;
mod template;
#[cfg(test)]
mod tests;
mod tree;
mod unit_files;
mod value;
mod worker_settings;
mod workers;
mod write;

pub use age_key_lists::{MAX_POST_QUANTUM_RECOVERY_KEYS, POST_QUANTUM_KEYS, check_one_kind};
pub use age_keys::parse_age_key;
pub use api_access::{ApiAccess, FloatingAddresses};
pub use blanks::{BLANK_VALUE, blanks};
pub use bucket_values::BucketPath;
pub use chart_values::AddressRange;
pub use charts::secrets_of;
pub use check::managed_elsewhere;
pub use cluster_config::{
    ClusterConfig, ConfigFilesError, ManagedFile, NodeSettings, ReleaseTrust, RequiredDevices,
};
pub use difference::{as_patch, difference};
pub use dns::PodDnsConfig;
pub use document::ConfigDocument;
pub use edit::merge_patch;
pub use effective::{
    AuditConfig, ClusterSection, DiscoveryConfig, DnsDiscoveryConfig, EtcdConfig,
    ImportedAuthority, NetworkConfig, NodeConfig, OperatorConfig,
};
pub use encoding::{NotText, decode_text};
pub use field::{ChangeImpact, FieldDefinition, Patchability, RestartTarget};
pub use fields::{CLUSTER_CONFIG, NODE_FILE};
pub use gitops::{SecretKey, keeps_object_file, object_file, secret_references, with_object_file};
pub use inherit::{Heirs, InheritedFields, inherit};
pub use json_schema::json_schema;
pub use kubernetes::{KubernetesConfig, KubernetesSettings};
pub use limits::{MAX_BYTES, MAX_CONFIG_FILES, MAX_FOUNDING_OPERATORS};
pub use lists::{DIRECTIVE, ListRule, MERGED_LISTS, item_identity};
pub use manifest_objects::{split_manifest, with_default_namespace};
pub use manifests::{Manifest, ManifestSource};
pub use node_metadata::{NodeTaint, is_kubernetes_label};
pub use node_patch::{NodeDocument, set_node_patch, shared_document};
pub use os::{
    Addressing, BondConfig, BridgeConfig, DataDisk, DataPartition, DeviceSelector, DiskSelector,
    HostConfig, InstallConfig, InterfaceConfig, KernelModule, MACHINE, RouteConfig, VlanConfig,
};
pub use overrides::overridden;
pub use owners::changed_owner_field;
pub use plan::{NodeChanges, SettingChange, plan};
pub use presets::{METALLB, PRESETS, Preset};
pub use problem::{ConfigError, ConfigProblem};
pub use redact::{redact, redact_changes};
pub use references::{
    ValueSource, has_references, referenced_files, resolve_references, with_placeholders,
};
pub use registries::{ANY_REGISTRY, RegistryMirrors};
pub use registry_config::{RegistryAuth, RegistryConfig, RegistryConfigs};
pub use registry_values::{DOCKER_HUB, DOCKER_HUB_HOST};
pub use removals::{removed_settings, removed_values};
pub use role_change::{RoleChange, role_change};
pub use schema::ConfigSchema;
pub use secret::SecretText;
pub use snapshot_store::{BucketAccess, SnapshotStore};
pub use snapshots::SnapshotSchedule;
pub use source::{SourceNode, SourcePlace, SourceValue};
pub use telemetry::{LogEncoding, TelemetrySettings};
pub use telemetry_values::{LogEndpoint, LogLineFormat, LogTransport, MetricsAddress};
pub use template::ConfigTemplate;
pub use tree::invisible_cause;
pub use unit_files::UNIT_FILES_ADVICE;
pub use value::BUNDLED;
pub use worker_settings::settings_of_worker;
pub use workers::{for_workers, is_scrubbed, scrub, without_keys, without_secrets, without_window};

/// Default state directory; the document or `--state-dir` overrides it.
pub const DEFAULT_STATE_DIR: &str = "/var/lib/muster";
