//! Fields of the configuration that all nodes agree on. Each node applies them while it runs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::super::field::Patchability::{Always, NotByLabel};
use super::super::field::{ChangeImpact, Field, FieldDefinition, MappingList};
use super::super::kind;
use super::super::limits::{MAX_FILES, MAX_LABELS, MAX_RELEASE_KEYS, MAX_SYSCTLS};
use super::cluster::SAME_FOR_ALL;
use super::table;
use muster_types::FeatureLevel;

table! {
    LABELS: BTreeMap<String, String> =
        Field::table("machine.nodeLabels", &kind::LABEL_KEY, &kind::LABEL_VALUE, MAX_LABELS)
        .patchable(NotByLabel("a patch that selects nodes by their labels cannot change labels"))
        .disturbs(ChangeImpact::Live)
        .doc("Labels of the node. Patches can select nodes by them.")
        .example("{zone: a}");

    SYSCTLS: BTreeMap<String, String> =
        Field::table("machine.sysctls", &kind::SYSCTL, &kind::SYSCTL_VALUE, MAX_SYSCTLS)
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Kernel parameters, as `sysctl` names them.")
        .note("A parameter that the kernel does not have is reported by `musterctl config status`. One \
               that is removed here gets the value that it had before.")
        .example("{vm.max_map_count: 262144}");

    FILES: MappingList = Field::items("machine.files", MAX_FILES)
        .identified_by(&["path"])
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Files that the node writes. A file that a unit reads waits for `config rollout`.")
        .note("A file that is removed here is deleted, or gets the content that it had before.")
        .example("[{path: /etc/motd, content: hello}]");

    FILE_PATH: PathBuf = Field::required("machine.files[].path", &kind::FILE_PATH)
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Path of the file. Its directory is created if it is missing.");

    FILE_CONTENT: String = Field::required("machine.files[].content", &kind::FILE_CONTENT)
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Content of the file.");

    FILE_MODE: u32 = Field::with_default("machine.files[].permissions", &kind::FILE_MODE, "0644")
        .patchable(Always)
        .disturbs(ChangeImpact::Live)
        .doc("Permissions in octal. The owner is root.");

    SNAPSHOT_INTERVAL: Option<Duration> =
        Field::with_default("cluster.etcd.snapshots.interval", &kind::INTERVAL, "6h")
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Time between two snapshots of etcd that each control-plane node saves on its disk.");

    SNAPSHOTS_KEPT: u8 = Field::with_default("cluster.etcd.snapshots.keep", &kind::SNAPSHOTS_KEPT, "4")
        .level(FeatureLevel(3))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Number of these snapshots that each node keeps.");

    GATES: Vec<muster_types::gate::Gate> = Field::list("cluster.rollouts.gates", &kind::GATE, 16, "")
        .set()
        .level(FeatureLevel(6))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Objects of Kubernetes for which every rollout waits before each node.")
        .example("['cephclusters.ceph.rook.io/rook-ceph/rook-ceph status.ceph.health=HEALTH_OK']");

    HEALING_GRACE: Option<Duration> =
        Field::with_default("cluster.healing.gracePeriod", &kind::INTERVAL, "off")
            .level(FeatureLevel(6))
            .patchable(SAME_FOR_ALL)
            .disturbs(ChangeImpact::Live)
            .doc("Time after which the cluster replaces a silent control-plane node by a standby.")
            .note("`musterctl node standby` names the standbys. Choose more than a reboot takes, such as `15m`.");

    GITOPS: bool = Field::with_default("cluster.gitOps.enabled", &kind::BOOLEAN, "false")
        .level(FeatureLevel(6))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("The cluster takes settings and its release from the MusterConfig object in Kubernetes.")
        .note("Whoever may write that object is root on every machine.");

    RELEASE_KEYS: Vec<String> =
        Field::list("cluster.releases.keys", &kind::RELEASE_KEY, MAX_RELEASE_KEYS, "no release can be imported")
        .set()
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Public keys whose signatures of releases are trusted.")
        .note("`musterctl release keygen` prints one.")
        .example("[RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO3]");

    RELEASE_THRESHOLD: u8 =
        Field::with_default("cluster.releases.threshold", &kind::RELEASE_THRESHOLD, "1")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Number of these keys that must have signed a release.");
}
