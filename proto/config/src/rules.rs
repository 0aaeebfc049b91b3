//! Rules that concern several fields, or the absence of one.
//!
//! A rule skips every value that the check has rejected, so that each problem is reported once.

use std::collections::BTreeSet;

use super::checked::CheckedDocument;
use super::field::{Content, FieldDefinition, Presence};
use super::fields::NODE_FILE;
use super::fields::cluster::{
    EXPECT, FOUNDERS, OPERATOR_KEY, OPERATOR_NAME, OPERATOR_ROLE, OPERATORS,
};
use super::fields::kubernetes::{POD_SUBNET, SERVICE_SUBNET};
use super::fields::machine::HOSTNAME;
use super::fields::patches::PATCHES;
use super::fields::settings::{FILE_PATH, FILES, RELEASE_KEYS, RELEASE_THRESHOLD};
use super::host_config::check_host;
use super::problem::Problems;
use super::schema::ConfigSchema;
use super::tree::YamlNode;
use super::tree::child_path;
use muster_types::text::counted;
use muster_types::{NodeName, OperatorKey, OperatorRole, Subnet};

/// Reports every violation. Returns typed access to the document if it has no problem at all.
pub(super) fn check<'a>(
    root: &'a YamlNode,
    problems: &mut Problems,
) -> Option<CheckedDocument<'a>> {
    missing(&NODE_FILE, root, "", "", problems);
    founders(root, problems);
    operators(root, problems);
    subnets(root, problems);
    check_host(root, "", problems);
    problems.is_empty().then(|| CheckedDocument::new(root))
}

/// Reports the required fields that are missing in the document, or in an item of a list. `path` is
/// the item's own path.
fn missing(
    schema: &ConfigSchema,
    scope: &YamlNode,
    list_path: &str,
    path: &str,
    problems: &mut Problems,
) {
    for entry in schema.fields().filter(|entry| entry.list_path() == list_path) {
        if let Some(message) = missing_message(scope, entry) {
            let here = child_path(path, entry.local_path());
            problems.add(scope.line_of(entry.local_path()), &here, message);
        }
    }
    missing_in_items(schema, scope, list_path, path, problems);
}

/// Reports the required fields that are missing in the items of lists. In a patch, only these are
/// required.
pub(super) fn missing_in_items(
    schema: &ConfigSchema,
    scope: &YamlNode,
    list_path: &str,
    path: &str,
    problems: &mut Problems,
) {
    for entry in schema.fields().filter(|entry| entry.list_path() == list_path) {
        let Some(list) = scope.at(entry.local_path()) else { continue };
        let (here, of) = (child_path(path, entry.local_path()), format!("{}[]", entry.path()));
        for (index, item) in list.items().iter().enumerate().filter(|(_, item)| item.is_map()) {
            missing(schema, item, &of, &format!("{here}[{index}]"), problems);
        }
    }
}

/// Reports the required fields that are missing in the items of `patches`.
pub(super) fn missing_in_patches(schema: &ConfigSchema, root: &YamlNode, problems: &mut Problems) {
    let items = root.at(PATCHES.path()).map_or(&[][..], YamlNode::items);
    let scope = format!("{}[]", PATCHES.path());
    for (index, item) in items.iter().enumerate().filter(|(_, item)| item.is_map()) {
        missing(schema, item, &scope, &format!("{}[{index}]", PATCHES.path()), problems);
    }
}

/// The message if the field is required and missing. None if a parent is no mapping: the check has
/// reported that.
fn missing_message(scope: &YamlNode, entry: &FieldDefinition) -> Option<&'static str> {
    let path = entry.local_path();
    let is_empty = match scope.at(path) {
        None => scope.can_contain(path),
        Some(node) => {
            matches!(entry.content(), Content::MappingList { .. })
                && node.is_list()
                && node.items().is_empty()
        }
    };
    let section = path.rsplit_once('.').map_or("", |(section, _)| section);
    match entry.presence() {
        Presence::Required(message) if is_empty => Some(message),
        Presence::RequiredInSection if is_empty && scope.at(section).is_some() => {
            Some("is missing")
        }
        Presence::Required(_)
        | Presence::RequiredInSection
        | Presence::Default(_)
        | Presence::Optional(_) => None,
    }
}

fn founders(root: &YamlNode, problems: &mut Problems) {
    let founders = FOUNDERS.find_with_lines(root);
    if let (Some(expect), Some((_, line))) = (EXPECT.find(root), founders.first())
        && founders.len() != usize::from(expect)
    {
        let message = format!(
            "names {}, but cluster.expect is {expect}: name exactly {expect}, or none",
            counted(founders.len(), "node")
        );
        problems.add(*line, FOUNDERS.path(), message);
    }
}

fn subnets(root: &YamlNode, problems: &mut Problems) {
    let Some((pods, services)) = POD_SUBNET.find(root).zip(SERVICE_SUBNET.find(root)) else {
        return;
    };
    let mut add =
        |message| problems.add(root.line_of(POD_SUBNET.path()), POD_SUBNET.path(), message);
    if pods.iter().map(Subnet::is_ipv6).ne(services.iter().map(Subnet::is_ipv6)) {
        let families = |subnets: &[Subnet]| {
            let names = subnets.iter().map(|one| if one.is_ipv6() { "IPv6" } else { "IPv4" });
            names.collect::<Vec<_>>().join(",")
        };
        add(format!(
            "is {}, but {} is {}; set both, with the same address families in the same order",
            families(&pods),
            SERVICE_SUBNET.path(),
            families(&services)
        ));
    }
    for (pods, services) in pods.iter().zip(&services).filter(|(one, other)| one.overlaps(other)) {
        add(format!("{pods} overlaps {}, {services}; change one of them", SERVICE_SUBNET.path()));
    }
}

fn operators(root: &YamlNode, problems: &mut Problems) {
    let path = OPERATORS.path();
    let items = root.at(path).map_or(&[][..], YamlNode::items);
    let mut found: Vec<(String, OperatorKey, OperatorRole)> = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let fields = (OPERATOR_NAME.find(item), OPERATOR_KEY.find(item), OPERATOR_ROLE.find(item));
        let (Some(name), Some(key), Some(role)) = fields else { continue };
        let here = format!("{path}[{index}]");
        if found.iter().any(|(earlier, ..)| *earlier == name) {
            problems.add(item.line, &here, format!("lists {name} twice"));
        }
        if let Some((earlier, ..)) = found.iter().find(|(_, earlier, _)| *earlier == key) {
            problems.add(item.line, &here, format!("has the same key as {earlier}"));
        }
        found.push((name, key, role));
    }
    let is_complete = !items.is_empty() && found.len() == items.len();
    if is_complete && found.iter().all(|(_, _, role)| *role != OperatorRole::Admin) {
        let message = "has no admin: no operator could change the cluster";
        problems.add(root.line_of(path), path, message);
    }
}

/// Reports files of one list that have the same path.
pub(super) fn files(scope: &YamlNode, path: &str, problems: &mut Problems) {
    let items = scope.at(FILES.path()).map_or(&[][..], YamlNode::items);
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        if let Some(file) = FILE_PATH.find(item).filter(|file| !seen.insert(file.clone())) {
            let here = format!("{}[{index}]", child_path(path, FILES.path()));
            problems.add(item.line, &here, format!("lists {} twice", file.display()));
        }
    }
}

/// Reports a threshold that no release could reach.
pub(super) fn release_threshold(root: &YamlNode, problems: &mut Problems) {
    let path = RELEASE_THRESHOLD.path();
    let keys = RELEASE_KEYS.find(root).unwrap_or_default().len();
    let needed = RELEASE_THRESHOLD.find(root).map_or(0, usize::from);
    if root.at(path).is_some() && needed > keys {
        let message =
            format!("is {needed}, but {} has {}", RELEASE_KEYS.path(), counted(keys, "key"));
        problems.add(root.line_of(path), path, message);
    }
}

/// Reports a document that is meant for a node of another name.
pub(super) fn hostname(root: &YamlNode, name: &NodeName, problems: &mut Problems) {
    if let Some(host) = HOSTNAME.find(root).flatten().filter(|host| host != name) {
        let message = format!("is {host}, but this node is called {name}");
        problems.add(root.line_of(HOSTNAME.path()), HOSTNAME.path(), message);
    }
}
