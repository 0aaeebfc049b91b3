//! Fields of `cluster`: settings that are the same for every node. They count at the birth; later
//! the cluster's replicated state holds them.

use super::super::field::Patchability::Never;
use super::super::field::{ChangeImpact, Field, FieldDefinition, MappingList, Patchability};
use super::super::kind::{self, Kind};
use super::super::limits::{MAX_FOUNDERS, MAX_FOUNDING_OPERATORS};
use super::table;
use muster_types::{ClusterId, NodeName, OperatorKey, OperatorRole, UnixMillis};

pub(super) const SAME_FOR_ALL: Patchability =
    Never("the cluster's settings are the same for every node and cannot be patched");

static CLUSTER_ID: Kind<ClusterId> =
    Kind::text(["cluster id", "cluster ids"], "^[a-z2-7]{52}$", |text| {
        text.parse().map_err(|_| "must be a whole cluster id, of 52 characters".to_owned())
    });

table! {
    CLUSTER_NAME: String = Field::required("cluster.clusterName", &kind::CLUSTER_NAME)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .birth_field()
        .doc("Name of the cluster.");

    EXPECT: u8 = Field::required("cluster.expect", &kind::EXPECT)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .birth_field()
        .doc("Number of control-plane nodes that found the cluster: 1, 3, 5 or 7.")
        .note("Others can join later. An even number is rejected: it survives no more failures than one less.");

    FOUNDERS: Vec<NodeName> =
        Field::list("cluster.founders", &kind::NODE_NAME, MAX_FOUNDERS, "any")
        .set()
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .birth_field()
        .doc("Names of the founders, exactly `expect` control-plane nodes.")
        .note("Without it, 2 x `expect` or more control-plane machines wait until `musterctl` chooses the founders.")
        .example("[cp-1, cp-2, cp-3]");

    WINDOW_START: Option<UnixMillis> =
        Field::required_in_section("cluster.bootstrapWindow.start", &kind::TIMESTAMP)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("From this time on, machines found the cluster by themselves.")
        .note("A clock that is up to three hours behind counts as inside the window.");

    WINDOW_END: Option<UnixMillis> =
        Field::required_in_section("cluster.bootstrapWindow.end", &kind::TIMESTAMP)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("After this time, they join or wait for `musterctl bootstrap`.")
        .note("Without the section `bootstrapWindow`, they always do.");

    REBUILD_OF: Option<ClusterId> = Field::optional("cluster.rebuildOf", &CLUSTER_ID, "an empty cluster")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .birth_field()
        .doc("The cluster starts no Kubernetes until `musterctl restore` has given it a backup of this cluster.")
        .note("`musterctl init --from-backup` sets it.");

    OPERATORS: MappingList = Field::items("cluster.operators", MAX_FOUNDING_OPERATORS)
        .not_empty("is empty: no operator could use the cluster; create a key with `musterctl init`")
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .birth_field()
        .doc("Users of `musterctl` at the birth: public keys, as in SSH. At least one is an admin.")
        .note("Later they are added and removed with `musterctl operator`; this list does not count any more.");

    OPERATOR_NAME: String = Field::required("cluster.operators[].name", &kind::OPERATOR_NAME)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Name in the audit log; no two operators have the same.");

    OPERATOR_KEY: OperatorKey = Field::required("cluster.operators[].publicKey", &kind::PUBLIC_KEY)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Public key: `ecdsa-p256:` or `ed25519:`, and 44 characters of base64.");

    OPERATOR_ROLE: OperatorRole =
        Field::required("cluster.operators[].role", &kind::OPERATOR_ROLE)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Calls that the operator may make.");
}
