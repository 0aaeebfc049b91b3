//! The configuration without its secrets, for operators who may read it and not more.

use muster_types::ConfigFiles;
use serde_json::Value as Json;

use super::cluster_config::NodeSettings;
use super::fields::CLUSTER_CONFIG;
use super::fields::backup::BACKUP_RECIPIENTS;
use super::fields::charts::{ADDONS, HELM_CHARTS, VALUES};
use super::fields::components::DROP_INS;
use super::fields::kubernetes_settings::INLINE_CONTENTS;
use super::fields::os::ENV;
use super::fields::registries::{REGISTRY_CONFIG, SKIP_VERIFY};
use super::fields::settings::{FILE_CONTENT, SYSCTLS};
use super::fields::snapshot_store::S3_SECRET;
use super::fields::telemetry::LOG_TAGS;
use super::lists::DIRECTIVE;
use super::manifests::{Manifest, ManifestSource};
use super::problem::Problems;
use super::removals::name_of;
use super::shape::{Map, Shape};
use super::source::to_json;
use super::tree::{self, Value, YamlNode};
use super::value::REDACTED;
use super::write;

/// Returns the files without comments, and without the values that may be secrets: the contents of files,
/// drop-ins and manifests, the keys among the kernel's parameters, the tags of logs, the credentials and certificates of
/// registries, the secret for S3, the keys for backups, the values of charts, and what this version does not know.
pub fn redact(files: &ConfigFiles) -> ConfigFiles {
    redact_changes(files, &ConfigFiles::new())
}

/// Like [`redact`]. A value that differs from the one in `before` is `REDACTED (changed)`.
pub fn redact_changes(files: &ConfigFiles, before: &ConfigFiles) -> ConfigFiles {
    let load = |text: &String| tree::load(text, &mut Problems::default());
    let redacted = files.iter().map(|(name, text)| {
        let mut shown = load(text).unwrap_or_else(redacted);
        let compared = before.get(name).and_then(load).map(|old| [&old, &shown].map(to_json));
        strip(&mut shown, CLUSTER_CONFIG.shape());
        if let Some([old, new]) = compared {
            mark_changes(&mut shown, &old, &new);
        }
        (name.clone(), write::document(&shown))
    });
    redacted.collect()
}

/// `shown` is the redacted copy of `new`.
fn mark_changes(shown: &mut YamlNode, old: &Json, new: &Json) {
    match &mut shown.value {
        _ if old.is_null() || old == new => {}
        Value::Scalar { text, .. } if text.as_str() == REDACTED => text.push_str(" (changed)"),
        Value::Map(pairs) => {
            for pair in pairs {
                mark_changes(&mut pair.node, &old[&pair.key], &new[&pair.key]);
            }
        }
        Value::List(items) => {
            let earlier = old.as_array().map_or(&[][..], Vec::as_slice);
            for (at, item) in items.iter_mut().enumerate() {
                // Two patches may have the same `match`, so the same position comes first.
                let (name, mut candidates) =
                    (name_of(&new[at]), earlier.get(at).into_iter().chain(earlier));
                let same = candidates.find(|other| name_of(other) == name);
                mark_changes(item, same.unwrap_or(&Json::Null), &new[at]);
            }
        }
        Value::Null | Value::Scalar { .. } | Value::Leaf(_) => {}
    }
}

fn redacted() -> YamlNode {
    YamlNode { line: 0, value: Value::Scalar { text: REDACTED.to_owned().into(), quoted: false } }
}

/// Leaves null, with which a patch removes the value.
fn hide(node: &mut YamlNode) {
    if !matches!(node.value, Value::Null) {
        *node = redacted();
    }
}

/// Replaces the secrets below a mapping.
pub(super) fn strip(node: &mut YamlNode, known: &Map) {
    let Value::Map(pairs) = &mut node.value else { return };
    for pair in pairs {
        match (known.get(&pair.key), &mut pair.node.value) {
            (_, Value::Null) => {}
            (None, Value::Scalar { .. }) if pair.key == DIRECTIVE => {}
            (Some(Shape::Map(known) | Shape::PatchMapping { map: known, .. }), Value::Map(_)) => {
                strip(&mut pair.node, known);
            }
            (Some(Shape::MappingList { of, .. }), Value::List(items)) => {
                for item in items {
                    strip(item, of);
                }
            }
            (Some(Shape::Value(entry)), _) if entry.path() == REGISTRY_CONFIG.path() => {
                hide_values(&mut pair.node, SKIP_VERIFY.path().rsplit('.').next());
            }
            (Some(Shape::Value(entry)), Value::Map(charts))
                if [HELM_CHARTS.path(), ADDONS.path()].contains(&entry.path()) =>
            {
                for chart in charts {
                    strip_chart(&mut chart.node);
                }
            }
            (Some(Shape::Value(entry)), Value::Map(values)) if entry.path() == SYSCTLS.path() => {
                let secrets = values.iter_mut().filter(|value| is_secret(&value.key));
                secrets.for_each(|value| hide(&mut value.node));
            }
            (Some(Shape::Value(entry)), Value::Map(values))
                if [ENV.path(), LOG_TAGS.path(), DROP_INS.path()].contains(&entry.path()) =>
            {
                for value in values {
                    hide(&mut value.node);
                }
            }
            (Some(Shape::Value(entry)), _)
                if ![
                    FILE_CONTENT.path(),
                    INLINE_CONTENTS.path(),
                    S3_SECRET.path(),
                    BACKUP_RECIPIENTS.path(),
                ]
                .contains(&entry.path()) => {}
            _ => pair.node = redacted(),
        }
    }
}

fn strip_chart(node: &mut YamlNode) {
    let Value::Map(fields) = &mut node.value else { return };
    for field in fields.iter_mut().filter(|field| field.key == VALUES.path()) {
        hide_values(&mut field.node, None);
    }
}

/// Keeps the keys, and replaces every value but those of the key `shown`.
fn hide_values(node: &mut YamlNode, shown: Option<&str>) {
    match &mut node.value {
        Value::Null => {}
        Value::Map(pairs) => {
            for pair in pairs.iter_mut().filter(|pair| shown != Some(&pair.key)) {
                hide_values(&mut pair.node, shown);
            }
        }
        Value::Scalar { .. } | Value::Leaf(_) | Value::List(_) => *node = redacted(),
    }
}

/// Returns true for a kernel parameter that is a key, such as `net.ipv4.tcp_fastopen_key`.
pub(super) fn is_secret(parameter: &str) -> bool {
    parameter.ends_with("_key")
}

impl NodeSettings {
    /// Replaces the values that may be secrets.
    #[must_use]
    pub fn redacted(mut self) -> Self {
        self.files.values_mut().for_each(|file| REDACTED.clone_into(&mut file.content));
        for value in self.host.env.iter_mut().flat_map(|env| env.values_mut()) {
            REDACTED.clone_into(value);
        }
        let secrets = self.sysctls.iter_mut().filter(|(parameter, _)| is_secret(parameter));
        secrets.for_each(|(_, value)| REDACTED.clone_into(value));
        for encoding in self.telemetry.log_destinations.values_mut() {
            encoding.tags.values_mut().for_each(|value| REDACTED.clone_into(value));
        }
        for text in self.kubernetes.documents.containerd.values_mut() {
            REDACTED.clone_into(text);
        }
        self.kubernetes.registries.redact();
        self.snapshot_store.iter_mut().for_each(super::SnapshotStore::redact);
        for chart in self.kubernetes.charts.iter_mut().filter(|chart| !chart.values.is_empty()) {
            chart.values = REDACTED.to_owned().into();
        }
        // The pool of a preset has only its addresses.
        for manifest in
            self.kubernetes.manifests.iter_mut().filter(|one| Manifest::has(&one.setting))
        {
            if let ManifestSource::Inline(text) = &mut manifest.source {
                *text = REDACTED.into();
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterConfig;

    const TEXT: &str = "
# The password was secret-1.
machine:
  nodeLabels: {zone: a}
  sysctls: {vm.swappiness: 10, net.ipv4.tcp_fastopen_key: secret-2}
  files: [{path: /etc/a, content: secret-3, permissions: 0600}]
  later: {password: secret-4}
patches:
  - match: {role: worker}
    patch: {machine: {files: [{path: /etc/b, content: 'secret-5'}]}}
";

    #[test]
    fn no_secret_is_left_and_the_rest_is() {
        let files =
            [("a.yaml".to_owned(), TEXT.to_owned()), ("b.yaml".to_owned(), "a: [".to_owned())];
        let shown = redact(&files.into());
        let text = shown.values().cloned().collect::<String>();
        assert!(!text.contains("secret"), "{text}");
        for kept in ["zone: a", "vm.swappiness: 10", "/etc/a", "permissions: 0600", "role: worker"]
        {
            assert!(text.contains(kept), "{kept}: {text}");
        }
        assert_eq!(shown["b.yaml"], "REDACTED\n");
    }

    #[test]
    fn each_changed_secret_is_marked_and_not_shown() {
        let files = |text: &str| ConfigFiles::from([("a.yaml".to_owned(), text.to_owned())]);
        assert_eq!(redact_changes(&files(TEXT), &files(TEXT)), redact(&files(TEXT)));
        for secret in ["secret-2", "secret-3", "secret-4", "secret-5"] {
            let shown = redact_changes(&files(&TEXT.replace(secret, "secret-0")), &files(TEXT));
            let text = &shown["a.yaml"];
            assert!(text.matches("(changed)").count() == 1 && !text.contains("secret"), "{text}");
        }
        let first =
            TEXT.replace("files: [{path: /etc/a", "files: [{path: /c, content: c}, {path: /etc/a");
        assert_eq!(redact_changes(&files(&first), &files(TEXT)), redact(&files(&first)));
    }

    /// A configuration that was saved and applied again would have replaced every secret.
    #[test]
    fn a_redacted_configuration_cannot_be_applied() {
        let text = TEXT.replace("  later: {password: secret-4}\n", "");
        let files = [("a.yaml".to_owned(), text)].into();
        let role = muster_types::Role::ControlPlane;
        let config = ClusterConfig::parse(&files).unwrap();
        let values = config.settings(&"a".parse().unwrap(), role).redacted().values();
        assert!(!format!("{values:?}").contains("secret") && values.len() == 4, "{values:?}");
        let error = ClusterConfig::parse(&redact(&files)).unwrap_err().to_string();
        assert_eq!(error.matches("is redacted").count(), 3, "{error}");
    }
}
