//! Fields of the cluster's configuration for backups of the whole cluster.

use muster_types::FeatureLevel;

use super::super::age_keys;
use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::kind::Kind;
use super::cluster::SAME_FOR_ALL;
use super::table;

/// The feature level from which nodes take such backups.
pub(in super::super) const LEVEL: FeatureLevel = FeatureLevel(7);

/// Keys that a backup or a snapshot is encrypted for.
pub(super) const MAX_RECIPIENTS: usize = 16;

static RECIPIENT: Kind<String> =
    Kind::text(["public key", "public keys"], age_keys::PATTERN, age_keys::parse_intact_age_key);

table! {
    BACKUP_RECIPIENTS: Vec<String> =
        Field::list("cluster.backup.recipients", &RECIPIENT, MAX_RECIPIENTS, "the key of `init` or `backup key`")
        .or_one()
        .set()
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Public keys of age. Each of their private keys opens a backup, and so gives all rights in Kubernetes.")
        .note("They are all post-quantum, or all X25519. Readers do not get them, and the MusterConfig object cannot set them.");
}
