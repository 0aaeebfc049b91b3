//! Fields of the cluster's configuration for containerd, etcd, the files of kubelet and the API server, and Nodes.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::super::field::Patchability::Always;
use super::super::field::RestartTarget::Kubernetes;
use super::super::field::{ChangeImpact, Field, FieldDefinition, MappingList};
use super::super::limits::{
    MAX_ADMISSION_PLUGINS, MAX_DROP_INS, MAX_FLAGS, MAX_LABELS, MAX_MANIFESTS,
};
use super::super::{component_rules, etcd_flags, kind, node_metadata};
use super::cluster::SAME_FOR_ALL;
use super::table;
use muster_types::FeatureLevel;
use muster_types::kubernetes::{API_SERVER, CONTAINERD, CommandLineFlags, KUBELET};

const LEVEL: FeatureLevel = FeatureLevel(5);

/// Returns the unit that must restart for the setting at this path.
pub(in super::super) fn unit_of(path: &str) -> Option<&'static str> {
    ALL.iter().find_map(|entry| match entry.disturbs() {
        ChangeImpact::Restart(Kubernetes(unit)) if path.starts_with(entry.path()) => Some(unit),
        _ => None,
    })
}

/// Returns true if the setting at this path is one of these, and needs Kubernetes.
pub(in super::super) fn is_of_kubernetes(path: &str) -> bool {
    !path.starts_with(ETCD_FLAGS.path()) && ALL.iter().any(|entry| path.starts_with(entry.path()))
}

table! {
    KUBELET_CONFIG: Option<Json> =
        Field::object("machine.kubelet.extraConfig", component_rules::check_kubelet)
        .level(LEVEL)
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Kubernetes(KUBELET)))
        .doc("Fields of `KubeletConfiguration`. They are merged into Muster's.")
        .example("{shutdownGracePeriod: 30s, shutdownGracePeriodCriticalPods: 10s}");

    DROP_INS: BTreeMap<String, String> =
        Field::table("machine.containerd.dropIns", &kind::MANIFEST_NAME, &kind::FILE_CONTENT, MAX_DROP_INS)
        .level(LEVEL)
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Kubernetes(CONTAINERD)))
        .doc("TOML that is merged into containerd's configuration, in the order of the names.")
        .example("{debug: 'debug.level = \"warn\"'}");

    HOST_DROP_INS: bool = Field::with_default("machine.containerd.hostDropIns", &kind::BOOLEAN, "true")
        .level(LEVEL)
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Kubernetes(CONTAINERD)))
        .doc("Also merges `/etc/containerd/conf.d/*.toml`, where installers add runtimes.");

    TAINTS: BTreeMap<String, node_metadata::NodeTaint> =
        Field::table("machine.nodeTaints", &node_metadata::TAINT_KEY, &node_metadata::TAINT, MAX_LABELS)
        .level(LEVEL)
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Taints of the Node.")
        .example("{dedicated: 'gpu:NoSchedule'}");

    ANNOTATIONS: BTreeMap<String, String> =
        Field::table("machine.nodeAnnotations", &node_metadata::KEY, &node_metadata::ANNOTATION, MAX_LABELS)
        .level(LEVEL)
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Annotations of the Node.")
        .example("{example.com/rack: r13}");

    AUDIT_POLICY: Option<Json> =
        Field::object("cluster.apiServer.auditPolicy", component_rules::check_audit_policy)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(API_SERVER)))
        .doc("The API server's audit policy, in place of Muster's.")
        .example("{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}");

    ADMISSION: MappingList = Field::items("cluster.apiServer.admissionControl", MAX_ADMISSION_PLUGINS)
        .identified_by(&["name"])
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(API_SERVER)))
        .doc("Configuration of admission plugins, such as the defaults of `PodSecurity`.");

    ADMISSION_NAME: String = Field::required("cluster.apiServer.admissionControl[].name", &kind::MANIFEST_NAME)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(API_SERVER)))
        .doc("Name of the plugin.");

    ADMISSION_CONFIG: Option<Json> =
        Field::object("cluster.apiServer.admissionControl[].configuration", component_rules::check_typed)
        .if_missing("is missing")
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(API_SERVER)))
        .doc("Its configuration, with `apiVersion` and `kind`.");

    ETCD_FLAGS: CommandLineFlags =
        Field::table("cluster.etcd.extraArgs", &etcd_flags::FLAG, &kind::FLAG_VALUE, MAX_FLAGS)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(etcd_flags::UNIT)))
        .doc("Additional flags of etcd, for its tuning, limits, logs and metrics.")
        .example("{listen-metrics-urls: 'http://0.0.0.0:2381'}");

    UPLOADS: BTreeMap<String, String> =
        Field::table("cluster.uploadedManifests", &kind::MANIFEST_NAME, &kind::UPLOAD_DIGEST, MAX_MANIFESTS)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Manifests that `musterctl config upload` has given to the control-plane nodes.");
}
