//! Fields of `node.yaml` for Kubernetes. Those of `cluster` count when Kubernetes is enabled; later the
//! replicated state holds them.

use std::path::PathBuf;

use super::super::field::Patchability::Always;
use super::super::field::RestartTarget::Musterd;
use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::{SecretText, kind};
use super::cluster::SAME_FOR_ALL;
use super::pod_network::ROUTING_KIND;
use super::table;
use muster_types::Subnet;
use muster_types::pod_network::PodRouting;

table! {
    BINARIES: Option<PathBuf> =
        Field::optional("machine.kubernetes.binaries", &kind::BINARIES, "no Kubernetes")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Runs Kubernetes from the programs in this directory.")
        .note(
            "`bundled` is `../lib/muster` from the installed `musterd`. etcd, containerd, runc, catatonit and the \
             CNI plugins come from the directory too, if it has them.",
        )
        .example("/opt/kubernetes");

    CRI_SOCKET: Option<PathBuf> =
        Field::optional("machine.kubernetes.criSocket", &kind::PATH, "Muster runs containerd")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Socket of a container runtime that the machine runs itself, such as CRI-O.")
        .note("`musterctl image import` and `musterctl debug NODE` do not work with it.")
        .example("/run/crio/crio.sock");

    ENCRYPTION_KEY: Option<SecretText> =
        Field::optional("cluster.secretboxEncryptionSecret", &kind::ENCRYPTION_KEY, "required to enable Kubernetes")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Key that encrypts Secrets in etcd. Keep a copy: a snapshot of etcd needs it.")
        .note("Workers do not need it. No node needs it in its file once Kubernetes runs.");

    POD_SUBNET: Vec<Subnet> =
        Field::with_default("cluster.network.podSubnet", &kind::POD_SUBNET, "10.244.0.0/16")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Addresses of pods. Each node gets a /24, or a /64 of IPv6.")
        .note("For dual stack, name one subnet of each family. The first is of the family of the nodes' addresses.")
        .example("10.244.0.0/16");

    SERVICE_SUBNET: Vec<Subnet> =
        Field::with_default("cluster.network.serviceSubnet", &kind::SERVICE_SUBNET, "10.96.0.0/12")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Addresses of services, with the families of `podSubnet` in their order.")
        .example("10.96.0.0/12");

    DNS_DOMAIN: String =
        Field::with_default("cluster.network.dnsDomain", &kind::DOMAIN, "cluster.local")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Zone of the names of services.");

    CNI: bool =
        Field::with_default("cluster.network.cni.name", &kind::CNI, "bridge")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Pod network: the built-in one, or none if you install another.");

    ROUTING: PodRouting =
        Field::with_default("cluster.network.routing", &ROUTING_KIND, "auto")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Way of packets to the pods of other nodes. The cluster's configuration can change it later.");

    DNS_DISABLED: bool =
        Field::with_default("cluster.network.dns.disabled", &kind::BOOLEAN, "false")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Leaves DNS for pods to a service of yours at the tenth address of the service subnet.");

    PROXY_DISABLED: bool =
        Field::with_default("cluster.network.proxy.disabled", &kind::BOOLEAN, "false")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Runs no kube-proxy, for a pod network that replaces it.");
}
