//! Labels and their selectors.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::text::quoted;
use serde_json::Value;

use crate::api::{items, text};

pub(super) type Labels = BTreeMap<String, String>;

/// Reads a mapping of strings.
pub(super) fn labels(mapping: &Value) -> Labels {
    let entries = mapping.as_object().into_iter().flatten();
    entries.map(|(key, value)| (key.clone(), text(value).to_owned())).collect()
}

/// Requirements that must all hold. The default one matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Selector(Vec<Requirement>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Requirement {
    key: String,
    /// `None` for any value.
    values: Option<BTreeSet<String>>,
    is_negated: bool,
}

impl Selector {
    pub(super) fn read(selector: &Value) -> Result<Self, String> {
        let exact = labels(&selector["matchLabels"]).into_iter().map(|(key, value)| {
            Ok(Requirement { key, values: Some([value].into()), is_negated: false })
        });
        let expressions = items(&selector["matchExpressions"]).map(|expression| {
            let values = || items(&expression["values"]).map(|one| text(one).to_owned()).collect();
            let (values, is_negated) = match text(&expression["operator"]) {
                "In" => (Some(values()), false),
                "NotIn" => (Some(values()), true),
                "Exists" => (None, false),
                "DoesNotExist" => (None, true),
                other => return Err(format!("the operator {} is unknown", quoted(other))),
            };
            Ok(Requirement { key: text(&expression["key"]).to_owned(), values, is_negated })
        });
        exact.chain(expressions).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|Requirement { key, values, is_negated }| {
            let is_listed = |value| values.as_ref().is_none_or(|values| values.contains(value));
            labels.get(key).is_some_and(is_listed) != *is_negated
        })
    }
}
