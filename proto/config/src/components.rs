//! The settings of containerd and etcd, and the documents for kubelet and the API server.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::UnitDocuments;
use serde_json::Value as Json;

use super::fields::components::{
    ADMISSION, ADMISSION_CONFIG, ADMISSION_NAME, AUDIT_POLICY, DROP_INS, ETCD_FLAGS, HOST_DROP_INS,
    KUBELET_CONFIG,
};
use super::fields::kubernetes_settings::API_SERVER_FLAGS;
use super::problem::Problems;
use super::tree::{YamlNode, child_path};
use super::{component_rules, etcd_flags};

/// Returns the documents in a checked tree.
pub(super) fn documents(tree: &YamlNode) -> UnitDocuments {
    let text = |value: Option<Option<Json>>| Some(value??.to_string());
    let has_fields = |config: &String| config != "{}";
    UnitDocuments {
        kubelet: text(KUBELET_CONFIG.find(tree)).filter(has_fields),
        audit_policy: text(AUDIT_POLICY.find(tree)),
        admission: plugins(tree).map(|(name, config, _)| (name, config.to_string())).collect(),
        containerd: DROP_INS.find(tree).unwrap_or_default(),
        ignores_host_drop_ins: HOST_DROP_INS.find(tree) == Some(false),
        // `NodeSettings::unit_documents` adds them.
        files: BTreeMap::new(),
    }
}

/// Returns the name, the configuration and the line of each admission plugin.
fn plugins(tree: &YamlNode) -> impl Iterator<Item = (String, Json, usize)> {
    let items = tree.at(ADMISSION.path()).map_or(&[][..], YamlNode::items).iter();
    items.filter_map(|item| {
        Some((ADMISSION_NAME.find(item)?, ADMISSION_CONFIG.find(item)??, item.line))
    })
}

/// Returns each setting of the documents as text, by its path.
pub(super) fn values(documents: &UnitDocuments) -> BTreeMap<String, String> {
    let UnitDocuments {
        kubelet,
        audit_policy,
        admission,
        containerd,
        ignores_host_drop_ins,
        files: _,
    } = documents;
    let fields: BTreeMap<String, Json> =
        kubelet.as_ref().and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let fields = fields.into_iter().map(|(name, value)| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        (child_path(KUBELET_CONFIG.path(), &name), text)
    });
    let tables = [(ADMISSION.path(), admission), (DROP_INS.path(), containerd)].into_iter();
    let tables = tables.flat_map(|(path, table)| {
        table.iter().map(move |(name, text)| (child_path(path, name), text.clone()))
    });
    fields
        .chain(tables)
        .chain(audit_policy.clone().map(|text| (AUDIT_POLICY.path().to_owned(), text)))
        .chain(ignores_host_drop_ins.then(|| (HOST_DROP_INS.path().to_owned(), "false".to_owned())))
        .collect()
}

/// Reports the mistakes that depend on a name: that of an admission plugin, or of a flag of etcd.
pub(super) fn check(root: &YamlNode, problems: &mut Problems) {
    let mut seen = BTreeSet::new();
    for (name, config, line) in plugins(root) {
        let path = child_path(ADMISSION.path(), &name);
        if let Err(why) = component_rules::check_admission(&name, &config) {
            problems.add(line, &path, why);
        }
        if !seen.insert(name) {
            problems.add(line, &path, "is listed twice");
        }
    }
    for (flag, why) in etcd_flags::refused_values(&ETCD_FLAGS.find(root).unwrap_or_default()) {
        let path = child_path(ETCD_FLAGS.path(), flag);
        problems.add(root.line_of(&path), &path, why);
    }
}

/// Returns the refusal and the value of each flag that would silently replace a document.
pub(super) fn refused_flags(tree: &YamlNode) -> Vec<(String, String)> {
    let (flags, documents) = (API_SERVER_FLAGS.find(tree).unwrap_or_default(), documents(tree));
    let pairs = [
        ("audit-policy-file", AUDIT_POLICY.path(), documents.audit_policy.is_some()),
        ("admission-control-config-file", ADMISSION.path(), !documents.admission.is_empty()),
    ];
    let refusals =
        pairs.into_iter().filter(|(.., is_set)| *is_set).filter_map(|(flag, field, _)| {
            let path = child_path(API_SERVER_FLAGS.path(), flag);
            Some((format!("{path} conflicts with {field}; remove one"), flags.get(flag)?.clone()))
        });
    refusals.collect()
}

#[cfg(test)]
mod tests;
