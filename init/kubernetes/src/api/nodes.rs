//! Node objects: the part that every node follows, and the labels, taint and cordon that Muster sets.
//! Annotations record what Muster has set, and it undoes nothing else.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_kubernetes_objects::{Condition, Node, Taint};
use muster_types::Subnet;
use muster_types::limits::MAX_VERSION;
use muster_types::name::is_operator_name;
use muster_types::text::{sanitize, sanitize_within};
use serde_json::{Value, json};

use super::client::{ApiError, KubernetesApiClient, parse};
use super::dead_taints::DeadTaints;
use super::node_extras::NodeExtras;
use super::watch::WatchedResource;

/// Path of the collection.
pub const PATH: &str = "/api/v1/nodes";

/// Label and taint of control-plane nodes.
pub const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// Taint that a kubelet registers with if its Node is to get any other. A kubelet cannot register with
/// an annotation, so Muster would take the usual taint for that of a person, and never remove it.
pub(crate) const STARTUP_TAINT: &str = "muster.internal/registering";

/// Annotation with the id of the member that the Node belongs to. A name may have had other owners.
pub const MEMBER: &str = "muster.internal/member";

/// Annotation with the names of the labels that Muster has set.
const OWN_LABELS: &str = "muster.internal/labels";

/// Most of them that one patch removes. A kubelet can add any number.
const MAX_LABELS: usize = 100;

/// Annotations that are there while the taint, or the cordon, is Muster's.
const OWN_TAINT: &str = "muster.internal/tainted";
pub(super) const OWN_CORDON: &str = "muster.internal/cordoned";

/// Annotation with the name of the operator that has cordoned the node.
pub(super) const CORDONED_BY: &str = "muster.internal/cordoned-by";

/// IPv4 and IPv6.
const FAMILIES: usize = 2;

/// A node, as Kubernetes knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubernetesNode {
    /// Time of its registration (RFC 3339).
    pub(crate) created: String,
    /// Addresses of its pods: a subnet for each address family.
    pub(crate) pods: Vec<Subnet>,
    /// Its internal address of each family, as its kubelet reports it.
    pub(crate) addresses: Vec<IpAddr>,
    /// Reason why it is not ready.
    pub(crate) problem: Option<String>,
    /// As the last kubelet has written it, such as `v1.34.3+vendor.1`.
    pub(crate) kubelet_version: String,
    /// This and the next are kept so that a change wakes the controller of Nodes.
    pub(crate) is_cordoned: bool,
    pub(crate) shortage: Option<&'static str>,
    pub dead_taints: DeadTaints,
    /// The boot in which its kubelet has last reported.
    pub boot: String,
}

impl KubernetesNode {
    pub fn is_ready(&self) -> bool {
        self.problem.is_none()
    }
}

impl WatchedResource for KubernetesNode {
    const PATHS: &[&str] = &[PATH];

    fn read(object: &Value) -> Self {
        let node: Node = parse(object).unwrap_or_default();
        let addresses = node.status.addresses.iter().filter(|one| one.r#type == "InternalIP");
        let addresses = addresses.filter_map(|one| one.address.parse().ok());
        let pods = node.spec.pod_cidrs.iter().filter_map(|one| one.parse().ok());
        Self {
            pods: pods.take(FAMILIES).collect(),
            addresses: addresses.take(FAMILIES).collect(),
            problem: problem(&node),
            kubelet_version: version(&node.status.node_info.kubelet_version),
            is_cordoned: node.spec.unschedulable,
            shortage: shortage(&node),
            dead_taints: DeadTaints::of(&node),
            boot: sanitize_within(&node.status.node_info.boot_id, MAX_VERSION),
            created: node.metadata.creation_timestamp,
        }
    }
}

/// Returns what a Node has so little of that Kubernetes keeps new pods away from it.
pub fn shortage(node: &Node) -> Option<&'static str> {
    node.spec.taints.iter().find_map(|taint| match taint.key.as_str() {
        "node.kubernetes.io/disk-pressure" => Some("disk space"),
        "node.kubernetes.io/memory-pressure" => Some("memory"),
        "node.kubernetes.io/pid-pressure" => Some("process ids"),
        _ => None,
    })
}

/// Makes a version from the status of a Node safe to show.
fn version(reported: &str) -> String {
    sanitize_within(reported, MAX_VERSION)
}

/// Returns the reason why a Node is not ready.
fn problem(node: &Node) -> Option<String> {
    match Condition::find(&node.status.conditions, "Ready") {
        Some(ready) if ready.is_true() => None,
        Some(ready) => Some(sanitize(&ready.message)),
        None => Some("it has no status yet".to_owned()),
    }
}

/// The part of a Node that operators are shown. Its kubelet may have written any of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeSummary {
    /// Reason why it is not ready.
    pub problem: Option<String>,
    pub cordon: Option<CordonOwner>,
    pub kubelet_version: String,
    pub runtime_version: String,
}

/// Returns the summary of each Node by its name.
pub async fn summaries(
    client: &mut KubernetesApiClient,
) -> Result<BTreeMap<String, NodeSummary>, ApiError> {
    let mut all = BTreeMap::new();
    let keep = |node: Node| {
        let summary = NodeSummary {
            problem: problem(&node),
            cordon: CordonOwner::of(&node),
            kubelet_version: version(&node.status.node_info.kubelet_version),
            runtime_version: version(&node.status.node_info.container_runtime_version),
        };
        all.insert(node.metadata.name, summary);
    };
    client.list(PATH, keep).await?;
    Ok(all)
}

/// Returns the version of a node's kubelet; `None` if it has no Node.
pub async fn kubelet_version(
    client: &mut KubernetesApiClient,
    name: &muster_types::NodeName,
) -> Result<Option<String>, ApiError> {
    let node = client.find::<Node>(&format!("{PATH}/{name}")).await?;
    Ok(node.map(|node| version(&node.status.node_info.kubelet_version)))
}

/// The owner of a cordon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CordonOwner {
    /// The only one that Muster undoes by itself.
    Rollout,
    /// The operator of this name.
    Operator(String),
    /// Another client of the API, such as kubectl.
    Other,
}

impl CordonOwner {
    /// Returns `None` for a Node that takes new pods.
    pub fn of(node: &Node) -> Option<Self> {
        let operator = node.metadata.annotation(CORDONED_BY);
        node.spec.unschedulable.then(|| match node.metadata.annotations.get(OWN_CORDON) {
            Some(_) => Self::Rollout,
            None if is_operator_name(operator) => Self::Operator(operator.to_owned()),
            None => Self::Other,
        })
    }
}

/// The part of a Node that Muster decides.
#[derive(Debug, Clone, Default)]
pub struct DesiredNode {
    /// The id of its member.
    pub member: String,
    /// The Node was that of a removed or lost member of the same name, and so was its cordon.
    pub is_inherited: bool,
    pub labels: BTreeMap<String, String>,
    pub is_tainted: bool,
    pub is_cordoned: bool,
    pub extras: NodeExtras,
}

impl DesiredNode {
    /// Returns the merge patch that a Node needs, if any. It applies to this version of the object only.
    ///
    /// A kubelet can forge the annotations of its Node. So a label is removed only if `was_configured`, or if
    /// it is [`CONTROL_PLANE`].
    pub fn patch(&self, node: &Node, was_configured: impl Fn(&str) -> bool) -> Option<Value> {
        let mut patch = Value::Null;
        let Node { metadata, spec, .. } = node;
        let owned = metadata.annotation(OWN_LABELS);
        let mut former =
            owned.split_terminator(',').filter(|name| !self.labels.contains_key(*name));
        for name in former
            .by_ref()
            .take(MAX_LABELS)
            .filter(|name| *name == CONTROL_PLANE || was_configured(name))
            .chain(self.labels.keys().map(String::as_str))
        {
            let desired = self.labels.get(name);
            if metadata.labels.get(name) != desired {
                patch["metadata"]["labels"][name] = json!(desired);
            }
        }
        let names =
            self.labels.keys().map(String::as_str).chain(former).collect::<Vec<_>>().join(",");
        if names != owned {
            patch["metadata"]["annotations"][OWN_LABELS] = names.into();
        }
        let must_change = |annotation: &str, is_set: bool, is_desired| {
            if is_desired { !is_set } else { metadata.annotations.contains_key(annotation) }
        };
        if must_change(OWN_CORDON, spec.unschedulable, self.is_cordoned) {
            patch["metadata"]["annotations"][OWN_CORDON] =
                json!(self.is_cordoned.then_some("true"));
            patch["spec"]["unschedulable"] = self.is_cordoned.into();
        }
        if metadata.annotation(MEMBER) != self.member {
            patch["metadata"]["annotations"][MEMBER] = json!(self.member);
        }
        if self.is_inherited && spec.unschedulable && !self.is_cordoned {
            patch["spec"]["unschedulable"] = false.into();
            patch["metadata"]["annotations"][CORDONED_BY] = Value::Null;
        }
        // Otherwise the next cordon by kubectl would be shown as that operator's.
        if !spec.unschedulable && metadata.annotations.contains_key(CORDONED_BY) {
            patch["metadata"]["annotations"][CORDONED_BY] = Value::Null;
        }
        let taint = Taint::new(CONTROL_PLANE, "", "NoSchedule");
        let is_it = |found: &Taint| found.key == taint.key && found.effect == taint.effect;
        let mut taints = spec.taints.clone();
        taints.retain(|found| found.key != STARTUP_TAINT);
        if must_change(OWN_TAINT, spec.taints.iter().any(is_it), self.is_tainted) {
            patch["metadata"]["annotations"][OWN_TAINT] = json!(self.is_tainted.then_some("true"));
            taints.retain(|found| !is_it(found));
            taints.extend(self.is_tainted.then_some(taint));
        }
        self.extras.apply(metadata, &mut patch, &mut taints, &was_configured);
        if taints != spec.taints {
            patch["spec"]["taints"] = json!(taints);
        }
        if patch.is_null() {
            return None;
        }
        patch["metadata"]["resourceVersion"] = json!(metadata.resource_version);
        Some(patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(node: &Value) -> Node {
        parse(node).unwrap()
    }

    #[test]
    fn a_node_under_pressure_has_a_shortage() {
        let node =
            |key: &str| read(&json!({"spec": {"taints": [{"key": CONTROL_PLANE}, {"key": key}]}}));
        assert_eq!(shortage(&node("node.kubernetes.io/disk-pressure")), Some("disk space"));
        assert_eq!(shortage(&node("node.kubernetes.io/memory-pressure")), Some("memory"));
        assert_eq!(shortage(&node("example.com/gpu")), None);
    }

    #[test]
    fn the_cordon_taint_and_labels_of_a_person_stay() {
        let node = json!({
            "metadata": {"labels": {"rack": "7"}},
            "spec": {"unschedulable": true, "taints": [{"key": CONTROL_PLANE, "effect": "NoSchedule"}]},
        });
        for is_set in [true, false] {
            let desired =
                DesiredNode { is_tainted: is_set, is_cordoned: is_set, ..DesiredNode::default() };
            assert_eq!(desired.patch(&read(&node), |_| true), None);
        }
    }

    #[test]
    fn one_patch_replaces_the_startup_taint_by_one_that_follows_the_setting() {
        let taints = |key: &str| json!([{"key": key, "effect": "NoSchedule"}]);
        let registered = json!({"spec": {"taints": taints(STARTUP_TAINT)}});
        let tainted = DesiredNode { is_tainted: true, ..DesiredNode::default() };
        let replaced = tainted.patch(&read(&registered), |_| true).unwrap();
        assert_eq!(replaced["spec"]["taints"], taints(CONTROL_PLANE));
        for node in [registered, replaced] {
            let patch = DesiredNode::default().patch(&read(&node), |_| true).unwrap();
            assert_eq!(patch["spec"]["taints"], json!([]));
        }
    }

    #[test]
    fn muster_undoes_what_it_has_set() {
        let labels = [("zone".to_owned(), "a".to_owned())].into();
        let desired =
            DesiredNode { labels, is_tainted: true, is_cordoned: true, ..DesiredNode::default() };
        let other = json!([{"key": "gpu", "effect": "NoSchedule"}]);
        // The patch has every field of this node, so it is the patched node.
        let node = desired
            .patch(
                &read(&json!({"metadata": {"resourceVersion": "7"}, "spec": {"taints": other}})),
                |_| true,
            )
            .unwrap();
        assert_eq!(desired.patch(&read(&node), |_| true), None);
        let forged = DesiredNode::default().patch(&read(&node), |_| false).unwrap();
        assert!(forged["metadata"]["labels"].is_null(), "{forged}");
        let undone = json!({
            "metadata": {
                "resourceVersion": "7",
                "labels": {"zone": null},
                "annotations": {OWN_LABELS: "", OWN_TAINT: null, OWN_CORDON: null},
            },
            "spec": {"unschedulable": false, "taints": other},
        });
        assert_eq!(DesiredNode::default().patch(&read(&node), |_| true), Some(undone));
    }

    /// The bug: a worker that took the name of a removed control-plane node, and so its Node, kept that label.
    #[test]
    fn the_label_of_the_control_plane_follows_the_role() {
        let labels = [(CONTROL_PLANE.to_owned(), String::new())].into();
        let node =
            DesiredNode { labels, ..DesiredNode::default() }.patch(&Node::default(), |_| false);
        let patch = DesiredNode::default().patch(&read(&node.unwrap()), |_| false).unwrap();
        assert_eq!(patch["metadata"]["labels"], json!({CONTROL_PLANE: null}));
    }

    /// The bug: of the labels of several patches, those after the hundredth stayed for good.
    #[test]
    fn many_labels_are_removed_by_several_patches() {
        let labels = (0..=MAX_LABELS).map(|number| (format!("a{number:03}"), String::new()));
        let desired = DesiredNode { labels: labels.collect(), ..DesiredNode::default() };
        let mut node = desired.patch(&Node::default(), |_| true).unwrap();
        for removed in [MAX_LABELS, 1] {
            let patch = DesiredNode::default().patch(&read(&node), |_| true).unwrap();
            assert_eq!(patch["metadata"]["labels"].as_object().unwrap().len(), removed);
            node["metadata"]["annotations"] = patch["metadata"]["annotations"].clone();
        }
    }
}
