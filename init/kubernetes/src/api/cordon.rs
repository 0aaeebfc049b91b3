//! The cordons of operators. A rollout never undoes one, and an operator never undoes that of a running rollout.

use muster_kubernetes_objects::Node;
use serde_json::{Value, json};

use super::nodes::{CORDONED_BY, CordonOwner, OWN_CORDON};

/// Returns the merge patch that gives a Node this cordon. It applies to this version of the object only.
pub fn patch(node: &Node, cordon: Option<&CordonOwner>) -> Value {
    let operator = match cordon {
        Some(CordonOwner::Operator(name)) => Some(name),
        _ => None,
    };
    let annotations = json!({
        OWN_CORDON: (cordon == Some(&CordonOwner::Rollout)).then_some("true"),
        CORDONED_BY: operator,
    });
    json!({
        "metadata": {"resourceVersion": node.metadata.resource_version, "annotations": annotations},
        "spec": {"unschedulable": cordon.is_some()},
    })
}

/// The effect of an operator's `uncordon`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UncordonOutcome {
    Remove,
    /// The person's cordon becomes the rollout's, and ends with it.
    HandOver,
    Refuse,
}

impl UncordonOutcome {
    /// `is_held`: a rollout that drains the node holds the disruption slot for it.
    pub fn decide(found: Option<&CordonOwner>, is_held: bool) -> Self {
        match found {
            _ if !is_held => Self::Remove,
            Some(CordonOwner::Operator(_) | CordonOwner::Other) => Self::HandOver,
            Some(CordonOwner::Rollout) | None => Self::Refuse,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::nodes::DesiredNode;

    /// Returns a Node with this cordon. The API server drops the nulls of a patch.
    fn node(cordon: Option<&CordonOwner>) -> Node {
        let mut node = patch(&Node::default(), cordon);
        let annotations = node["metadata"]["annotations"].as_object_mut().unwrap();
        annotations.retain(|_, value| !value.is_null());
        crate::api::parse(&node).unwrap()
    }

    #[test]
    fn the_end_of_a_rollout_undoes_only_its_own_cordon() {
        for cordon in
            [CordonOwner::Rollout, CordonOwner::Operator("alice".to_owned()), CordonOwner::Other]
        {
            let node = node(Some(&cordon));
            assert_eq!(CordonOwner::of(&node).as_ref(), Some(&cordon));
            let undone = DesiredNode::default().patch(&node, |_| true);
            assert_eq!(undone.is_some(), cordon == CordonOwner::Rollout, "{cordon:?}");
        }
    }

    #[test]
    fn a_node_that_a_rollout_holds_is_never_uncordoned() {
        for (found, held) in [
            (None, UncordonOutcome::Refuse),
            (Some(CordonOwner::Rollout), UncordonOutcome::Refuse),
            (Some(CordonOwner::Other), UncordonOutcome::HandOver),
            (Some(CordonOwner::Operator("alice".to_owned())), UncordonOutcome::HandOver),
        ] {
            assert_eq!(UncordonOutcome::decide(found.as_ref(), true), held);
            assert_eq!(UncordonOutcome::decide(found.as_ref(), false), UncordonOutcome::Remove);
        }
    }

    #[test]
    fn the_name_of_an_operator_is_dropped_after_an_uncordon_by_kubectl() {
        let mut node = node(Some(&CordonOwner::Operator("alice".to_owned())));
        node.spec.unschedulable = false;
        let patch = DesiredNode::default().patch(&node, |_| true).unwrap();
        assert_eq!(patch["metadata"]["annotations"], json!({CORDONED_BY: null}));
    }
}
