//! The tables of fields, one entry per field: those of `node.yaml`, and those of the cluster's
//! configuration.
//!
//! The reader, the effective config, the rules for patches, the JSON Schema, the template and the
//! tables in `docs/reference/config.md` all follow from them. They have no rules that concern several fields:
//! these are in `rules`.
//!
//! Names are those of Talos where Talos has the setting.

pub(super) mod api_access;
pub(super) mod authorities;
pub(super) mod backup;
pub(super) mod charts;
pub(super) mod cluster;
pub(super) mod components;
pub(super) mod dns;
pub(super) mod kubernetes;
pub(super) mod kubernetes_settings;
pub(super) mod machine;
pub(super) mod network_policy;
pub(super) mod os;
pub(super) mod patches;
pub(super) mod pod_network;
pub(super) mod registries;
pub(super) mod settings;
pub(super) mod snapshot_store;
pub(super) mod telemetry;

use super::schema::ConfigSchema;

/// Declares the fields of a section, and lists their entries as `ALL` in this order.
macro_rules! table {
    ($($name:ident: $type:ty = $field:expr;)+) => {
        $(pub(in super::super) static $name: Field<$type> = $field.declared();)+

        pub(super) static ALL: &[&FieldDefinition] = &[$($name.entry()),+];
    };
}
use table;

/// `node.yaml`: what a machine must know before it can reach its cluster.
pub static NODE_FILE: ConfigSchema = ConfigSchema::new(
    "node.yaml",
    &[
        machine::ALL,
        cluster::ALL,
        kubernetes::ALL,
        authorities::ALL,
        os::ALL,
        patches::ALL,
        patches::BY_MACHINE,
    ],
);

/// The configuration that all nodes of a cluster agree on.
pub static CLUSTER_CONFIG: ConfigSchema = ConfigSchema::new(
    "the cluster's configuration",
    &[
        settings::ALL,
        snapshot_store::ALL,
        backup::ALL,
        kubernetes_settings::ALL,
        dns::ALL,
        pod_network::ALL,
        network_policy::ALL,
        registries::ALL,
        os::ALL,
        components::ALL,
        charts::ALL,
        api_access::ALL,
        telemetry::ALL,
        patches::ALL,
        patches::BY_LABEL,
    ],
);
