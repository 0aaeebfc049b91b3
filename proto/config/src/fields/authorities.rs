//! Fields of `node.yaml` with authorities that a cluster is born with.

use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::{SecretText, kind};
use super::cluster::SAME_FOR_ALL;
use super::table;

const KEY: &str =
    "Its private key: ECDSA P-256, ECDSA P-384 or Ed25519. Only founders need the section.";

/// Certificate and key of each authority: machine, etcd, Kubernetes, front proxy.
pub(in super::super) static PAIRS: [[&Field<Option<SecretText>>; 2]; 4] = [
    [&MACHINE_CRT, &MACHINE_KEY],
    [&ETCD_CRT, &ETCD_KEY],
    [&KUBERNETES_CRT, &KUBERNETES_KEY],
    [&FRONT_PROXY_CRT, &FRONT_PROXY_KEY],
];

table! {
    MACHINE_CRT: Option<SecretText> = Field::required_in_section("machine.ca.crt", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Authority for nodes and the operator API, instead of a new one.");

    MACHINE_KEY: Option<SecretText> = Field::required_in_section("machine.ca.key", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Its private key: ECDSA P-256 or Ed25519. Only founders need the section.");

    ETCD_CRT: Option<SecretText> = Field::required_in_section("cluster.etcd.ca.crt", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Authority for etcd, instead of a new one.");

    ETCD_KEY: Option<SecretText> = Field::required_in_section("cluster.etcd.ca.key", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc(KEY);

    KUBERNETES_CRT: Option<SecretText> = Field::required_in_section("cluster.ca.crt", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Authority for Kubernetes, instead of a new one.");

    KUBERNETES_KEY: Option<SecretText> = Field::required_in_section("cluster.ca.key", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc(KEY);

    FRONT_PROXY_CRT: Option<SecretText> = Field::required_in_section("cluster.aggregatorCA.crt", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Authority for the front proxy of Kubernetes, instead of a new one.");

    FRONT_PROXY_KEY: Option<SecretText> = Field::required_in_section("cluster.aggregatorCA.key", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc(KEY);

    SERVICE_ACCOUNT_KEY: Option<SecretText> = Field::required_in_section("cluster.serviceAccount.key", &kind::PEM)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Key that signs the tokens of ServiceAccounts, instead of a new one: RSA, ECDSA P-256 or ECDSA P-384.");
}
