//! Selectors of labels.

use std::collections::BTreeSet;

use muster_kubernetes_objects::{LabelSelector, Labels};
use muster_types::text::quoted;

/// Requirements that must all hold. The default one matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Selector(Vec<Requirement>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Requirement {
    key: String,
    /// `None` for any value.
    values: Option<BTreeSet<String>>,
    is_negated: bool,
}

impl Selector {
    pub(crate) fn read(selector: &LabelSelector) -> Result<Self, String> {
        let exact = selector.match_labels.clone().into_iter().map(|(key, value)| {
            Ok(Requirement { key, values: Some([value].into()), is_negated: false })
        });
        let expressions = selector.match_expressions.iter().map(|expression| {
            let values = || expression.values.iter().cloned().collect();
            let (values, is_negated) = match expression.operator.as_str() {
                "In" => (Some(values()), false),
                "NotIn" => (Some(values()), true),
                "Exists" => (None, false),
                "DoesNotExist" => (None, true),
                other => return Err(format!("the operator {} is unknown", quoted(other))),
            };
            Ok(Requirement { key: expression.key.clone(), values, is_negated })
        });
        exact.chain(expressions).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|Requirement { key, values, is_negated }| {
            let is_listed = |value| values.as_ref().is_none_or(|values| values.contains(value));
            labels.get(key).is_some_and(is_listed) != *is_negated
        })
    }
}
