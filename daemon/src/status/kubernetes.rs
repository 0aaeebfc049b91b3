//! The status of Kubernetes on this node, apart from its units.

use std::collections::{BTreeMap, BTreeSet};

use muster_init::units::UnitName;
use muster_kubernetes::spec::SpecReceiver;
use tracing::info;

use super::StatusWriter;

/// A part of Kubernetes that `musterd` itself runs. An earlier one may be the cause of a later one's problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KubernetesPart {
    Start,
    Certificates,
    PodNetwork,
    Dns,
}

/// Empty on a node without Kubernetes.
#[derive(Debug, Clone, Default)]
pub struct KubernetesStatus {
    /// `None` until the units are started.
    pub specs: Option<SpecReceiver>,
    /// The condition that each part waits for. Reads well after "waits for …".
    pub waiting_for: BTreeMap<KubernetesPart, String>,
    /// Units that run with other flags than the configuration has.
    pub outdated: BTreeSet<UnitName>,
    /// On a control-plane node: the reasons why the holder of the disruption slot is not drained.
    pub undrained: Vec<String>,
}

impl StatusWriter {
    pub fn set_kubernetes_specs(&self, specs: SpecReceiver) {
        self.node.send_modify(|node| node.kubernetes.specs = Some(specs));
    }

    /// Sets the condition that a part waits for, and logs a new one.
    pub fn set_kubernetes_waiting(&self, part: KubernetesPart, condition: Option<&str>) {
        let has_changed = self.node.send_if_modified(|node| {
            let all = &mut node.kubernetes.waiting_for;
            let before = all.remove(&part);
            all.extend(condition.map(|condition| (part, condition.to_owned())));
            before.as_deref() != condition
        });
        if let Some(waiting_for) = condition.filter(|_| has_changed) {
            info!(waiting_for, "Kubernetes is not ready");
        }
    }

    pub fn set_outdated(&self, unit: UnitName, is_outdated: bool) {
        self.node.send_if_modified(|node| {
            let all = &mut node.kubernetes.outdated;
            if is_outdated { all.insert(unit) } else { all.remove(&unit) }
        });
    }

    pub fn set_undrained(&self, reasons: Vec<String>) {
        self.set(|node| &mut node.kubernetes.undrained, reasons);
    }
}
