//! The operator's taints and annotations of a Node. As with labels, annotations record which ones Muster has set.

use std::collections::BTreeMap;

use muster_kubernetes_objects::{Metadata, Taint};
use serde_json::{Value, json};

/// Annotation with the taints that Muster has set, each as `KEY:EFFECT`.
const OWN_TAINTS: &str = "muster.internal/taints";

/// Annotation with the keys of the annotations that it has set.
const OWN_ANNOTATIONS: &str = "muster.internal/annotations";

/// Most entries of such a record that are read. A kubelet can add any number.
const MAX_RECORDED: usize = 256;

/// The taints and annotations of one node in the configuration.
#[derive(Debug, Clone, Default)]
pub struct NodeExtras {
    /// Its key and its effect identify a taint.
    pub taints: Vec<Taint>,
    pub annotations: BTreeMap<String, String>,
}

impl NodeExtras {
    /// Adds the changed annotations to a merge patch, and corrects the Node's list of taints. A kubelet can forge the
    /// records, so only a key that `was_configured` is removed.
    pub(super) fn apply(
        &self,
        node: &Metadata,
        patch: &mut Value,
        taints: &mut Vec<Taint>,
        was_configured: &impl Fn(&str) -> bool,
    ) {
        let recorded =
            |record: &str| node.annotation(record).split_terminator(',').take(MAX_RECORDED);
        let mut annotate = |key: &str, value: Option<&String>| {
            if node.annotations.get(key) != value {
                patch["metadata"]["annotations"][key] = json!(value);
            }
        };
        let former = recorded(OWN_ANNOTATIONS).filter(|key| was_configured(key));
        for key in former.chain(self.annotations.keys().map(String::as_str)) {
            annotate(key, self.annotations.get(key));
        }
        let keys: Vec<_> = self.annotations.keys().cloned().collect();
        let id_of = |taint: &Taint| format!("{}:{}", taint.key, taint.effect);
        let ids: Vec<_> = self.taints.iter().map(id_of).collect();
        for (record, entries) in [(OWN_ANNOTATIONS, &keys), (OWN_TAINTS, &ids)] {
            annotate(record, Some(&entries.join(",")).filter(|list| !list.is_empty()));
        }

        taints.retain(|taint| {
            let id = id_of(taint);
            ids.contains(&id)
                || !recorded(OWN_TAINTS).any(|own| own == id)
                || !was_configured(&taint.key)
        });
        for (desired, id) in self.taints.iter().zip(&ids) {
            match taints.iter_mut().find(|taint| id_of(taint) == *id) {
                Some(found) if found.value == desired.value => {}
                Some(found) => found.clone_from(desired),
                None => taints.push(desired.clone()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::parse;

    /// Returns the patched annotations and the taints.
    fn applied(
        extras: &NodeExtras,
        (annotations, taints): &(Value, Value),
        was_configured: bool,
    ) -> (Value, Value) {
        let mut patch = Value::Null;
        let mut taints = parse(taints).unwrap();
        let node = parse(&json!({"annotations": annotations})).unwrap();
        extras.apply(&node, &mut patch, &mut taints, &|_| was_configured);
        (patch["metadata"]["annotations"].take(), json!(taints))
    }

    #[test]
    fn only_what_muster_has_set_is_changed_and_removed() {
        let extras = |value: &str, effect: &str| NodeExtras {
            taints: vec![Taint::new("gpu", value, effect)],
            annotations: [("rack".to_owned(), "7".to_owned())].into(),
        };
        let taint =
            |value: &str, effect: &str| json!({"key": "gpu", "value": value, "effect": effect});
        let persons = taint("mine", "NoExecute");
        let node = applied(&extras("a", "NoSchedule"), &(json!({}), json!([persons])), true);
        assert_eq!(node.0["rack"], "7");
        assert_eq!(node.1, json!([persons, taint("a", "NoSchedule")]));
        assert_eq!(applied(&extras("a", "NoSchedule"), &node, true), (Value::Null, node.1.clone()));
        for (value, effect) in [("b", "NoSchedule"), ("a", "PreferNoSchedule")] {
            assert_eq!(
                applied(&extras(value, effect), &node, true).1,
                json!([persons, taint(value, effect)])
            );
        }
        let removed = json!({"rack": null, OWN_ANNOTATIONS: null, OWN_TAINTS: null});
        assert_eq!(applied(&NodeExtras::default(), &node, true), (removed, json!([persons])));
        let forged = applied(&NodeExtras::default(), &node, false);
        assert_eq!(forged, (json!({OWN_ANNOTATIONS: null, OWN_TAINTS: null}), node.1));
    }
}
