//! Fields of `patches`: changes for some nodes only. The patchable fields themselves are those of
//! the other sections.

use super::super::field::Patchability::Never;
use super::super::field::{
    ChangeImpact, Field, FieldDefinition, MappingList, PatchMapping, Patchability,
};
use super::super::kind;
use super::super::limits::{MAX_LABELS, MAX_PATCHES};
use super::super::os::kinds;
use super::super::pattern::Pattern;
use super::table;
use muster_types::Role;
use std::collections::BTreeMap;

const NO_PATCH_IN_PATCH: Patchability = Never("a patch cannot contain patches");

table! {
    PATCHES: MappingList = Field::items("patches", MAX_PATCHES)
        .patchable(NO_PATCH_IN_PATCH)
        .disturbs(ChangeImpact::Nothing)
        .doc("Changes for some nodes only, in this order (null removes a field).");

    MATCH_NAME: Vec<Pattern> =
        Field::list("patches[].match.name", &kind::NAME_PATTERN, MAX_PATCHES, "every name")
        .or_one()
        .reject_empty("is empty and selects no node: list names, or remove it to select by role only")
        .patchable(NO_PATCH_IN_PATCH)
        .disturbs(ChangeImpact::Nothing)
        .doc("Node names: `*` stands for any characters, `?` for one.");

    MATCH_ROLE: Option<Role> =
        Field::optional("patches[].match.role", &kind::ROLE, "every role")
        .patchable(NO_PATCH_IN_PATCH)
        .disturbs(ChangeImpact::Nothing)
        .doc("Role of the nodes.");

    PATCH: PatchMapping = Field::changes("patches[].patch")
        .patchable(NO_PATCH_IN_PATCH)
        .disturbs(ChangeImpact::Nothing)
        .doc("New values of fields.")
        .note("Mappings merge, and so do lists of items with an identity. Null removes a field. A change disturbs what the patched fields disturb.");
}

/// Selection by label, which only the configuration of the cluster has.
pub(super) static BY_LABEL: &[&FieldDefinition] = &[MATCH_LABELS.entry()];

pub(in super::super) static MATCH_LABELS: Field<BTreeMap<String, String>> =
    Field::table("patches[].match.labels", &kind::LABEL_KEY, &kind::LABEL_VALUE, MAX_LABELS)
        .patchable(NO_PATCH_IN_PATCH)
        .disturbs(ChangeImpact::Nothing)
        .doc("Labels that the nodes must have, all of them.")
        .declared();

/// Selection by hardware, which only `node.yaml` has: a member is known by its name.
pub(super) static BY_MACHINE: &[&FieldDefinition] = &[MATCH_MAC.entry(), MATCH_UUID.entry()];

pub(in super::super) static MATCH_MAC: Field<Vec<String>> =
    Field::list("patches[].match.mac", &kinds::MAC, MAX_PATCHES, "every machine")
        .or_one()
        .reject_empty("is empty and selects no machine")
        .patchable(NO_PATCH_IN_PATCH)
        .disturbs(ChangeImpact::Nothing)
        .doc("Permanent MAC addresses, of which the machine has one.")
        .declared();

pub(in super::super) static MATCH_UUID: Field<Vec<String>> =
    Field::list("patches[].match.uuid", &kinds::UUID, MAX_PATCHES, "every machine")
        .or_one()
        .reject_empty("is empty and selects no machine")
        .patchable(NO_PATCH_IN_PATCH)
        .disturbs(ChangeImpact::Nothing)
        .doc("SMBIOS UUIDs, of which the machine has one.")
        .note("With `mac` too, either selects the machine.")
        .declared();
