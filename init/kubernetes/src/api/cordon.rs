//! The cordons of operators. A rollout never undoes one, and an operator never undoes that of a running rollout.

use serde_json::{Value, json};

use super::nodes::{CORDONED_BY, Cordon, OWN_CORDON};

/// Returns the merge patch that gives a Node this cordon. It applies to this version of the object only.
pub fn patch(node: &Value, cordon: Option<&Cordon>) -> Value {
    let operator = match cordon {
        Some(Cordon::Operator(name)) => Some(name),
        _ => None,
    };
    let annotations = json!({
        OWN_CORDON: (cordon == Some(&Cordon::Rollout)).then_some("true"),
        CORDONED_BY: operator,
    });
    json!({
        "metadata": {"resourceVersion": node["metadata"]["resourceVersion"], "annotations": annotations},
        "spec": {"unschedulable": cordon.is_some()},
    })
}

/// The effect of an operator's `uncordon`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Uncordon {
    Remove,
    /// The person's cordon becomes the rollout's, and ends with it.
    HandOver,
    Refuse,
}

impl Uncordon {
    /// `is_held`: a rollout that drains the node holds the disruption slot for it.
    pub fn decide(found: Option<&Cordon>, is_held: bool) -> Self {
        match found {
            _ if !is_held => Self::Remove,
            Some(Cordon::Operator(_) | Cordon::Other) => Self::HandOver,
            Some(Cordon::Rollout) | None => Self::Refuse,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::nodes::DesiredNode;

    /// Returns a Node with this cordon. The API server drops the nulls of a patch.
    fn node(cordon: Option<&Cordon>) -> Value {
        let mut node = patch(&json!({}), cordon);
        let annotations = node["metadata"]["annotations"].as_object_mut().unwrap();
        annotations.retain(|_, value| !value.is_null());
        node
    }

    #[test]
    fn the_end_of_a_rollout_undoes_only_its_own_cordon() {
        for cordon in [Cordon::Rollout, Cordon::Operator("alice".to_owned()), Cordon::Other] {
            let node = node(Some(&cordon));
            assert_eq!(Cordon::of(&node).as_ref(), Some(&cordon));
            let undone = DesiredNode::default().patch(&node, |_| true);
            assert_eq!(undone.is_some(), cordon == Cordon::Rollout, "{cordon:?}");
        }
    }

    #[test]
    fn a_node_that_a_rollout_holds_is_never_uncordoned() {
        for (found, held) in [
            (None, Uncordon::Refuse),
            (Some(Cordon::Rollout), Uncordon::Refuse),
            (Some(Cordon::Other), Uncordon::HandOver),
            (Some(Cordon::Operator("alice".to_owned())), Uncordon::HandOver),
        ] {
            assert_eq!(Uncordon::decide(found.as_ref(), true), held);
            assert_eq!(Uncordon::decide(found.as_ref(), false), Uncordon::Remove);
        }
    }

    #[test]
    fn the_name_of_an_operator_is_dropped_after_an_uncordon_by_kubectl() {
        let mut node = node(Some(&Cordon::Operator("alice".to_owned())));
        node["spec"]["unschedulable"] = false.into();
        let patch = DesiredNode::default().patch(&node, |_| true).unwrap();
        assert_eq!(patch["metadata"]["annotations"], json!({CORDONED_BY: null}));
    }
}
