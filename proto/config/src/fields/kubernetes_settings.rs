//! Fields of the cluster's configuration for Kubernetes.

use std::path::PathBuf;
use std::sync::Arc;

use super::super::field::Patchability::Always;
use super::super::field::RestartTarget::Kubernetes;
use super::super::field::{ChangeImpact, Field, FieldDefinition, MappingList, Records};
use super::super::kind;
use super::super::limits::{MAX_CERT_SANS, MAX_FLAGS, MAX_MANIFESTS, MAX_MIRRORS, MAX_REGISTRIES};
use super::cluster::SAME_FOR_ALL;
use super::table;
use muster_types::FeatureLevel;
use muster_types::kubernetes::{
    API_SERVER, CONTROLLER_MANAGER, CommandLineFlags, KUBELET, PROXY, SCHEDULER,
};

pub(in super::super) static ENDPOINTS: Field<Vec<String>> =
    Field::list("endpoints", &kind::MIRROR, MAX_MIRRORS, "").set().doc("URLs of the mirrors.");
pub(in super::super) static OVERRIDE_PATH: Field<bool> =
    Field::with_default("overridePath", &kind::BOOLEAN, "false")
        .level(FeatureLevel(6))
        .doc("The URLs have the whole path, with `/v2`.");
pub(in super::super) static SKIP_FALLBACK: Field<bool> =
    Field::with_default("skipFallback", &kind::BOOLEAN, "false")
        .level(FeatureLevel(6))
        .doc("The registry itself is never asked.");

static OF_REGISTRY: [&FieldDefinition; 3] =
    [ENDPOINTS.entry(), OVERRIDE_PATH.entry(), SKIP_FALLBACK.entry()];

/// Returns the fields with the flags of a unit, each with the name of that unit.
pub(in super::super) fn flag_fields()
-> impl Iterator<Item = (&'static str, &'static FieldDefinition)> {
    ALL.iter().filter_map(|entry| match entry.disturbs() {
        ChangeImpact::Restart(Kubernetes(unit)) => Some((unit, *entry)),
        _ => None,
    })
}

table! {
    KUBELET_FLAGS: CommandLineFlags =
        Field::table("machine.kubelet.extraArgs", &kind::FLAG, &kind::FLAG_VALUE, MAX_FLAGS)
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Kubernetes(KUBELET)))
        .doc("Additional flags of kubelet.")
        .example("{max-pods: 200}");

    MIRRORS: Records =
        Field::records("machine.registries.mirrors", &kind::REGISTRY, &OF_REGISTRY, MAX_REGISTRIES)
        .level(FeatureLevel(3))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Mirrors that are tried before a registry, in this order. `*` stands for all other registries.")
        .example("{docker.io: {endpoints: ['https://mirror.example.com']}}");

    API_SERVER_FLAGS: CommandLineFlags =
        Field::table("cluster.apiServer.extraArgs", &kind::FLAG, &kind::FLAG_VALUE, MAX_FLAGS)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(API_SERVER)))
        .doc("Additional flags of kube-apiserver.")
        .example("{event-ttl: 6h}");

    CERT_SANS: Vec<String> =
        Field::list("cluster.apiServer.certSANs", &kind::HOST, MAX_CERT_SANS, "")
        .set()
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Additional names in the certificates of the API servers.")
        .example("[kubernetes.example.com]");

    CONTROLLER_MANAGER_FLAGS: CommandLineFlags =
        Field::table("cluster.controllerManager.extraArgs", &kind::FLAG, &kind::FLAG_VALUE, MAX_FLAGS)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(CONTROLLER_MANAGER)))
        .doc("Additional flags of kube-controller-manager.")
        .example("{node-monitor-grace-period: 30s}");

    SCHEDULER_FLAGS: CommandLineFlags =
        Field::table("cluster.scheduler.extraArgs", &kind::FLAG, &kind::FLAG_VALUE, MAX_FLAGS)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(SCHEDULER)))
        .doc("Additional flags of kube-scheduler.")
        .example("{v: 2}");

    PROXY_FLAGS: CommandLineFlags =
        Field::table("cluster.proxy.extraArgs", &kind::FLAG, &kind::FLAG_VALUE, MAX_FLAGS)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Restart(Kubernetes(PROXY)))
        .doc("Additional flags of kube-proxy.")
        .example("{masquerade-all: true}");

    SCHEDULING_ON_CONTROL_PLANES: bool =
        Field::with_default("cluster.allowSchedulingOnControlPlanes", &kind::BOOLEAN, "true")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Lets any pod run on control-plane nodes. Otherwise they have the usual taint.");

    FAST_FAILOVER: bool = Field::with_default("cluster.fastFailover", &kind::BOOLEAN, "true")
        .level(FeatureLevel(6))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Takes the pods of a dead machine out of their Services within seconds, and moves those without data.");

    FENCING: bool = Field::with_default("machine.fencing", &kind::BOOLEAN, "false")
        .level(FeatureLevel(7))
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("The machine resets itself when it has lost its peers, so that its pods with volumes can move.")
        .note("A dead switch resets every such machine. Read [the guide](../guide/failover.md#fence-machines-automatically) first.");

    INLINE_MANIFESTS: MappingList = Field::items("cluster.inlineManifests", MAX_MANIFESTS)
        .identified_by(&["name"])
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Objects that Muster creates in Kubernetes.")
        .note("An object that is removed here is deleted. Workers do not get these manifests.")
        .example("[{name: web, contents: '{apiVersion: v1, kind: Namespace, metadata: {name: web}}'}]");

    INLINE_NAME: String = Field::required("cluster.inlineManifests[].name", &kind::MANIFEST_NAME)
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Name of the manifest in messages.");

    INLINE_CONTENTS: Arc<str> = Field::required("cluster.inlineManifests[].contents", &kind::MANIFEST)
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("The objects, as for `kubectl apply`.");

    MANIFEST_FILES: MappingList = Field::items("cluster.manifestFiles", MAX_MANIFESTS)
        .identified_by(&["path"])
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Manifests that are files on each control-plane node: for large ones, and for Secrets.");

    MANIFEST_PATH: PathBuf = Field::required("cluster.manifestFiles[].path", &kind::FILE_PATH)
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Path of the file.");

    MANIFEST_SHA256: String = Field::required("cluster.manifestFiles[].sha256", &kind::SHA256)
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Its digest. No node applies a file that has another one.");
}
