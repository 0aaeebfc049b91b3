//! The call about Kubernetes on this node. It needs no API server.

use muster_messages::operator as wire;

use super::NodeCalls;
use crate::api::node_status::unit_message;
use crate::status::readiness::unit_reason;

impl NodeCalls {
    /// Returns the part of a node's status that only the node knows.
    pub(super) fn kubernetes_status(
        &self,
        _: wire::KubernetesStatusRequest,
    ) -> wire::KubernetesNode {
        self.status.status.get(|node| {
            let units = node.kubernetes.versions.iter().filter_map(|(name, version)| {
                let unit = node.units.get(name)?;
                Some(wire::KubernetesUnit {
                    name: name.to_string(),
                    phase: unit_message(*name, &unit.status).phase,
                    version: version.map(String::from).unwrap_or_default(),
                    waiting_for: unit_reason(*name, unit).unwrap_or_default(),
                })
            });
            wire::KubernetesNode {
                units: units.collect(),
                waiting_for: node
                    .kubernetes
                    .waiting_for
                    .values()
                    .next()
                    .cloned()
                    .unwrap_or_default(),
                ..wire::KubernetesNode::default()
            }
        })
    }
}
