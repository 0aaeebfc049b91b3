//! The record of the pods that were ready on the nodes of a rollout.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_types::{NodeId, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::limits::MAX_OBJECT_NAME;

/// The object that wants a pod: its controller, the Deployment of that, or else the pod itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Workload {
    pub namespace: String,
    pub kind: String,
    pub name: String,
}

/// A pod that was ready on a node before its disruption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedPod {
    pub name: String,
    pub workload: Workload,
    /// The ready pods that its workload had on all nodes, if those replace each other under new names.
    pub ready_replicas: u32,
}

impl NotedPod {
    /// Returns `NAMESPACE/NAME`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.workload.namespace, self.name)
    }

    /// Returns true if the state takes it. Only a custom controller can have longer names.
    pub fn is_within_limits(&self) -> bool {
        let Workload { namespace, kind, name } = &self.workload;
        [&self.name, namespace, kind, name].iter().all(|text| text.len() <= MAX_OBJECT_NAME)
    }
}

/// The pods of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedPods {
    #[serde(rename = "noted_ms")]
    pub noted_at: UnixMillis,
    pub pods: Vec<NotedPod>,
}

/// The pods of an open rollout.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AwaitedPods {
    /// Of the nodes that are about to get the slot, hold it, or are returning. None has an empty list.
    pub by_node: BTreeMap<NodeId, Arc<NotedPods>>,
    /// The workloads of the pods that an operator has skipped.
    pub skipped: BTreeSet<Workload>,
}
