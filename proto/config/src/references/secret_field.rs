//! The fields that may have a reference: those whose value no reader, dry run or error shows.

use std::collections::BTreeMap;

use muster_types::text::sanitize_within;

use crate::field::{Content, FieldDefinition};
use crate::fields::NODE_FILE;
use crate::fields::backup::BACKUP_RECIPIENTS;
use crate::fields::charts::{ADDONS, HELM_CHARTS, VALUES};
use crate::fields::components::DROP_INS;
use crate::fields::kubernetes_settings::INLINE_CONTENTS;
use crate::fields::os::ENV;
use crate::fields::registries::{self as registry, REGISTRY_CONFIG};
use crate::fields::settings::{FILE_CONTENT, SYSCTLS};
use crate::fields::snapshot_store::S3_SECRET;
use crate::fields::telemetry::LOG_TAGS;
use crate::kind::Form;
use crate::redact::is_secret;
use crate::tree::{MAX_SHOWN_KEY, MERGE_KEY, Value, YamlNode, child_path};

/// Stands for the item of a list among the keys that lead to a value.
const ITEM: &str = "[]";

/// The value that a secret field takes. Those that accept less come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SecretField {
    Credential,
    Pem,
    /// The text of a file, of which the last line end is a part.
    Contents,
    /// All values of a chart, or some that are merged into them.
    ChartMapping,
    ChartValue,
}

impl SecretField {
    /// Returns the field that `<<` is in a mapping with this field.
    pub(super) fn merged(self) -> Option<Self> {
        (self == Self::ChartValue).then_some(Self::ChartMapping)
    }
}

/// The place of a reference that accepts the least.
pub(super) struct Use {
    pub(super) path: String,
    /// `None` if Muster shows the value.
    pub(super) field: Option<SecretField>,
}

/// Returns the use of each text that is `marker` with a number, by that number.
pub(super) fn uses(documents: &[YamlNode], marker: &str) -> BTreeMap<usize, Use> {
    let mut search = Search { marker, found: BTreeMap::new() };
    for root in documents {
        // Talos has these parts of a registry's settings in documents of their own.
        let section = match root.get("kind").map(|kind| &kind.value) {
            Some(Value::Scalar { text, .. }) if text.as_str() == "RegistryAuthConfig" => {
                Some("auth")
            }
            Some(Value::Scalar { text, .. }) if text.as_str() == "RegistryTLSConfig" => Some("tls"),
            _ => None,
        };
        let keys: Vec<&str> = section.map_or_default(|section| {
            REGISTRY_CONFIG.path().split('.').chain(["", section]).collect()
        });
        search.visit(root, &keys, "");
    }
    search.found
}

struct Search<'a> {
    marker: &'a str,
    found: BTreeMap<usize, Use>,
}

impl Search<'_> {
    fn visit(&mut self, node: &YamlNode, keys: &[&str], path: &str) {
        if let Value::Scalar { text, .. } = &node.value {
            self.note(text, path, || field_at(keys));
        }
        for (at, item) in node.items().iter().enumerate() {
            self.visit(item, &[keys, &[ITEM]].concat(), &format!("{path}[{at}]"));
        }
        for pair in node.pairs() {
            self.note(&pair.key, path, || None);
            // The marker of a merged reference has its number in this key.
            let shown = if pair.key.starts_with(MERGE_KEY) { MERGE_KEY } else { &pair.key };
            let path = child_path(path, &sanitize_within(shown, MAX_SHOWN_KEY));
            self.visit(&pair.node, &[keys, &[pair.key.as_str()]].concat(), &path);
        }
    }

    fn note(&mut self, text: &str, path: &str, field: impl FnOnce() -> Option<SecretField>) {
        let number = text.strip_prefix(self.marker).and_then(|rest| rest.parse::<usize>().ok());
        let Some(number) = number else { return };
        let field = field();
        if self.found.get(&number).is_none_or(|known| field < known.field) {
            self.found.insert(number, Use { path: path.to_owned(), field });
        }
    }
}

/// Returns the secret field to which these keys lead, in the cluster's configuration or in `node.yaml`.
fn field_at(keys: &[&str]) -> Option<SecretField> {
    let keys = below(keys, "patches[].patch").unwrap_or(keys);
    let is_at = |path: &str| below(keys, path).is_some_and(<[&str]>::is_empty);
    let is_entry_of = |path: &str| below(keys, path).is_some_and(|rest| rest.len() == 1);
    let in_record = |records: &str, field: &str| below(below(keys, records)?.get(1..)?, field);
    let of_registry = |field: &&registry::SecretField| {
        in_record(REGISTRY_CONFIG.path(), field.path()).is_some_and(<[&str]>::is_empty)
    };
    let of_node_file = |field: &FieldDefinition| {
        matches!(field.content(), Content::One(kind) if matches!(kind.form(), Form::Secret { .. }))
            && is_at(field.path())
    };
    let logins =
        [&registry::USERNAME, &registry::PASSWORD, &registry::AUTH, &registry::IDENTITY_TOKEN];
    let pems = [&registry::CA, &registry::CLIENT_CERTIFICATE, &registry::CLIENT_KEY];
    let charts = [HELM_CHARTS.path(), ADDONS.path()];

    if let Some(rest) = charts.into_iter().find_map(|charts| in_record(charts, VALUES.path())) {
        Some(if rest.is_empty() { SecretField::ChartMapping } else { SecretField::ChartValue })
    } else if is_at(FILE_CONTENT.path())
        || is_at(INLINE_CONTENTS.path())
        || is_entry_of(DROP_INS.path())
    {
        Some(SecretField::Contents)
    } else if pems.iter().any(of_registry) {
        Some(SecretField::Pem)
    } else {
        let is_credential = logins.iter().any(of_registry)
            || is_at(S3_SECRET.path())
            || matches!(below(keys, BACKUP_RECIPIENTS.path()), Some([] | [ITEM]))
            || is_entry_of(ENV.path())
            || is_entry_of(LOG_TAGS.path())
            || matches!(below(keys, SYSCTLS.path()), Some([name]) if is_secret(name))
            || NODE_FILE.fields().any(of_node_file);
        is_credential.then_some(SecretField::Credential)
    }
}

/// Returns the keys that follow those of a field's path.
fn below<'k>(keys: &'k [&'k str], path: &str) -> Option<&'k [&'k str]> {
    let path = path.replace(ITEM, ".[]");
    path.split('.').try_fold(keys, |keys, name| {
        keys.split_first().filter(|(first, _)| **first == name).map(|(_, rest)| rest)
    })
}
