//! The field of the cluster's configuration for network policies.

use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::kind;
use super::cluster::SAME_FOR_ALL;
use super::table;
use muster_types::FeatureLevel;

table! {
    ENABLED: Option<bool> =
        Field::optional("cluster.networkPolicy.enabled", &kind::BOOLEAN, "true; in a cluster from before feature level 5, once it has level 6")
        .level(FeatureLevel(5))
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Enforces NetworkPolicy on the built-in pod network.")
        .note("Workers may then read all Namespaces and NetworkPolicies, and the labels and addresses of all Pods.")
        .example("true");
}
