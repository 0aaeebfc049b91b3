//! The decisions of a drain: the pods that leave, and the disruption budgets that the others would break.

use muster_kubernetes_objects::{
    LabelSelector, Labels, Metadata, Pod, PodDisruptionBudget, Toleration,
};

use super::selector::Selector;

/// The action of a drain on a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PodTreatment {
    Evict,
    /// It stays for this reason. It stops with the machine, so its budget must allow the disruption.
    Keep(&'static str),
    /// It cannot be moved, and nothing would replace it while the machine is off.
    Block,
}

/// A pod that a drain must consider.
#[derive(Debug)]
pub(super) struct DrainedPod {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) treatment: PodTreatment,
    labels: Labels,
    /// Its budget counts it as available.
    is_healthy: bool,
}

impl DrainedPod {
    /// Returns `None` for a pod that has ended, or belongs to the node. `stays_off`: the machine will not restart.
    pub(super) fn of(pod: Pod, stays_off: bool) -> Option<Self> {
        let treatment = treatment(&pod, stays_off)?;
        let is_healthy = pod.has_condition("Ready") && pod.metadata.deletion_timestamp.is_none();
        let Metadata { namespace, name, uid, labels, .. } = pod.metadata;
        Some(Self { namespace, name, uid, treatment, labels, is_healthy })
    }

    /// Returns true if the stop of its machine will take it from its budget.
    pub(super) fn is_disrupted_later(&self) -> bool {
        self.is_healthy && self.treatment != PodTreatment::Evict
    }

    /// Returns the name of a budget of its namespace, if that selects it. `version` is that of the API `policy`.
    pub(super) fn budget_name(
        &self,
        budget: &PodDisruptionBudget,
        version: &str,
    ) -> Option<String> {
        selects(budget.spec.selector.as_ref(), version, &self.labels)
            .then(|| budget.metadata.name.clone())
    }

    /// Returns the warnings before its drain. `exhausted`: the budgets of all namespaces that allow no disruption.
    pub(super) fn warnings(&self, exhausted: &[PodDisruptionBudget], version: &str) -> Vec<String> {
        let Self { namespace, name, .. } = self;
        let own = exhausted.iter().filter(|budget| budget.metadata.namespace == *namespace);
        let budgets = own.filter_map(|budget| self.budget_name(budget, version)).map(|budget| {
            format!("disruption budget {namespace}/{budget} allows no eviction now, so a drain would wait")
        });
        let stays = match self.treatment {
            PodTreatment::Keep(why) => {
                Some(format!("pod {namespace}/{name} {why}, so no drain moves it"))
            }
            PodTreatment::Block => {
                Some(format!("pod {namespace}/{name} would not be replaced, so a drain would wait"))
            }
            PodTreatment::Evict => None,
        };
        budgets.chain(stays).collect()
    }

    /// Returns the refusal of its eviction, with the budgets that the server's `message` does not name.
    pub(super) fn refusal(&self, message: &str, budgets: &[String]) -> String {
        let (namespace, name) = (&self.namespace, &self.name);
        if budgets.is_empty() {
            return format!("pod {namespace}/{name}: {message}");
        }
        format!("pod {namespace}/{name} (disruption budgets: {}): {message}", budgets.join(", "))
    }
}

fn treatment(pod: &Pod, stays_off: bool) -> Option<PodTreatment> {
    let owner = pod.metadata.owner_references.iter().find(|owner| owner.controller);
    match owner.map(|owner| owner.kind.as_str()) {
        Some("DaemonSet" | "Node") => None,
        // An evicted pod has its last phase before it is deleted, and a StatefulSet replaces it only afterwards.
        Some(_) if pod.metadata.deletion_timestamp.is_some() => Some(PodTreatment::Evict),
        _ if pod.has_ended() => None,
        // An eviction would delete it, whereas kubelet starts it again after the boot.
        None => Some(PodTreatment::Keep("has no controller")),
        Some(_) if toleration(pod, "node.kubernetes.io/unschedulable", "NoSchedule").is_none() => {
            Some(PodTreatment::Evict)
        }
        // Kubernetes does not delete the pod of a StatefulSet before its kubelet has confirmed its end.
        Some(kind) if stays_off && (kind == "StatefulSet" || tolerates_loss_of_node(pod)) => {
            Some(PodTreatment::Block)
        }
        // Its replacement may be put on the same node, again and again.
        Some(_) => Some(PodTreatment::Keep("tolerates the cordon")),
    }
}

/// Returns the toleration that Kubernetes applies to a taint without a value: the first that matches.
fn toleration<'a>(pod: &'a Pod, key: &str, effect: &str) -> Option<&'a Toleration> {
    pod.spec.tolerations.iter().find(|toleration| {
        ["", key].contains(&toleration.key.as_str())
            && ["", effect].contains(&toleration.effect.as_str())
            && toleration.value.is_empty()
    })
}

fn tolerates_loss_of_node(pod: &Pod) -> bool {
    toleration(pod, "node.kubernetes.io/unreachable", "NoExecute")
        .is_some_and(|toleration| toleration.toleration_seconds.is_none())
}

/// Returns the refusal if several pods that stay exceed a budget together. A dry run judges only a single pod.
///
/// `version` is that of the API `policy`.
pub(super) fn exceeded_budget(
    budget: &PodDisruptionBudget,
    version: &str,
    pods: &[DrainedPod],
) -> Option<String> {
    let Metadata { namespace, name, .. } = &budget.metadata;
    let covered: Vec<_> = pods
        .iter()
        .filter(|pod| pod.is_disrupted_later() && pod.namespace == *namespace)
        .filter(|pod| selects(budget.spec.selector.as_ref(), version, &pod.labels))
        .collect();
    let [first, _, ..] = covered[..] else { return None };
    let allowed = usize::try_from(budget.status.disruptions_allowed).unwrap_or_default();
    (covered.len() > allowed).then(|| {
        format!(
            "pod {namespace}/{}: {} pods of the disruption budget {name} cannot be moved, and it allows {allowed}",
            first.name,
            covered.len()
        )
    })
}

/// A selector with an unknown operator counts as a match, so that its budget is respected.
fn selects(selector: Option<&LabelSelector>, version: &str, labels: &Labels) -> bool {
    let Some(selector) = selector else { return false };
    // An empty selector has all pods in `v1`, and none in `v1beta1` (KEP-85).
    if *selector == LabelSelector::default() {
        return version != "v1beta1";
    }
    Selector::read(selector).map_or(true, |selector| selector.matches(labels))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::PodTreatment::{Block, Evict, Keep};
    use super::*;
    use crate::api::parse;

    fn drained(pod: &Value) -> DrainedPod {
        DrainedPod::of(parse(pod).unwrap(), false).unwrap()
    }

    fn treatment(pod: &Value, stays_off: bool) -> Option<PodTreatment> {
        super::treatment(&parse(pod).unwrap(), stays_off)
    }

    fn selects(selector: &Value, version: &str, labels: &Value) -> bool {
        let selector: Option<LabelSelector> = parse(selector).unwrap();
        super::selects(selector.as_ref(), version, &parse(labels).unwrap())
    }

    /// Returns a ready pod. An empty `kind` stands for no controller.
    fn pod(kind: &str, tolerations: &Value) -> Value {
        let owners = json!([{"controller": !kind.is_empty(), "kind": kind}]);
        json!({
            "metadata": {"namespace": "a", "name": "p", "labels": {"app": "web"}, "ownerReferences": owners},
            "spec": {"tolerations": tolerations},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        })
    }

    #[test]
    fn a_plan_warns_of_a_pod_that_stays_and_of_the_budgets_that_select_it() {
        let metadata = json!({"namespace": "a", "name": "bare", "labels": {"app": "web"}});
        let pod = drained(&json!({"metadata": metadata}));
        let budgets = [("a", "web"), ("a", "db"), ("b", "web")].map(|(namespace, app)| {
            let spec = json!({"selector": {"matchLabels": {"app": app}}});
            parse(&json!({"metadata": {"namespace": namespace, "name": app}, "spec": spec}))
                .unwrap()
        });
        let expected = [
            "disruption budget a/web allows no eviction now, so a drain would wait",
            "pod a/bare has no controller, so no drain moves it",
        ];
        assert_eq!(pod.warnings(&budgets, "v1"), expected);
    }

    #[test]
    fn only_pods_that_are_replaced_elsewhere_are_evicted() {
        let (none, all) = (Value::Null, json!([{"operator": "Exists"}]));
        for (kind, tolerations, expected) in [
            ("ReplicaSet", &none, Some(Evict)),
            ("ReplicaSet", &all, Some(Keep("tolerates the cordon"))),
            ("", &none, Some(Keep("has no controller"))),
            ("DaemonSet", &none, None),
            ("Node", &none, None),
        ] {
            assert_eq!(treatment(&pod(kind, tolerations), false), expected, "{kind}");
        }
        let mut ended = pod("StatefulSet", &none);
        ended["status"]["phase"] = "Succeeded".into();
        assert_eq!(treatment(&ended, false), None);
        ended["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert_eq!(treatment(&ended, false), Some(Evict));
    }

    /// The bug: a pod that tolerates every taint stayed on a machine that was off, and was never replaced.
    #[test]
    fn a_pod_that_would_not_be_replaced_blocks_a_shutdown() {
        let all = json!([{"operator": "Exists"}]);
        let limited = json!([
            {"operator": "Exists", "effect": "NoSchedule"},
            {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "tolerationSeconds": 300},
        ]);
        for (kind, tolerations, expected) in [
            ("ReplicaSet", &all, Some(Block)),
            ("ReplicaSet", &limited, Some(Keep("tolerates the cordon"))),
            ("StatefulSet", &limited, Some(Block)),
            ("StatefulSet", &Value::Null, Some(Evict)),
            ("DaemonSet", &all, None),
        ] {
            assert_eq!(treatment(&pod(kind, tolerations), true), expected, "{kind} {tolerations}");
        }
    }

    /// The bug: each pod passed its own dry run, and the reboot stopped both. One without a controller had none.
    #[test]
    fn the_pods_that_stay_count_together_against_their_budget() {
        let check = |second: &Value, allowed: u32| {
            let budget = json!({
                "metadata": {"namespace": "a", "name": "web"},
                "spec": {"selector": {"matchLabels": {"app": "web"}}},
                "status": {"disruptionsAllowed": allowed},
            });
            let first = pod("ReplicaSet", &json!([{"operator": "Exists"}]));
            let pods = [&first, second].map(drained);
            exceeded_budget(&parse(&budget).unwrap(), "v1", &pods)
        };
        let bare = pod("", &Value::Null);
        assert!(check(&bare, 1).unwrap().contains("2 pods of the disruption budget web"));
        assert_eq!(check(&bare, 2), None);
        assert_eq!(check(&pod("ReplicaSet", &Value::Null), 1), None);
        for path in ["/metadata/namespace", "/metadata/labels/app", "/status/conditions/0/status"] {
            let mut other = bare.clone();
            *other.pointer_mut(path).unwrap() = "other".into();
            assert_eq!(check(&other, 1), None, "{path}");
        }
    }

    /// The bug: the server refuses a pod with two budgets, and names neither.
    #[test]
    fn a_refusal_names_the_pod_and_its_budgets() {
        let bare = drained(&pod("", &Value::Null));
        let budgets = [("one", "web"), ("other", "db"), ("two", "web")].map(|(name, app)| {
            json!({"metadata": {"name": name}, "spec": {"selector": {"matchLabels": {"app": app}}}})
        });
        let names: Vec<_> = budgets
            .iter()
            .filter_map(|budget| bare.budget_name(&parse(budget).unwrap(), "v1"))
            .collect();
        assert_eq!(bare.refusal("no", &names), "pod a/p (disruption budgets: one, two): no");
        assert_eq!(bare.refusal("no", &[]), "pod a/p: no");
    }

    #[test]
    fn a_selector_is_read_as_its_version_defines_it() {
        let labels = json!({"app": "web"});
        for (operator, expected) in [
            ("In", [true, false]),
            ("NotIn", [false, true]),
            ("Exists", [true, false]),
            ("DoesNotExist", [false, true]),
        ] {
            let selected = ["app", "other"].map(|key| {
                let expression = json!({"key": key, "operator": operator, "values": ["web"]});
                selects(&json!({"matchExpressions": [expression]}), "v1", &labels)
            });
            assert_eq!(selected, expected, "{operator}");
        }
        assert!(!selects(&json!({"matchLabels": {"app": "web", "b": "c"}}), "v1", &labels));
        assert!(selects(&json!({}), "v1", &labels) && !selects(&json!({}), "v1beta1", &labels));
        assert!(!selects(&Value::Null, "v1", &labels));
    }
}
