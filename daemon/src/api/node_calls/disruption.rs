//! This node's part in a rollout: its health, and the disruptions that are ordered.

use muster_messages::node::{CheckHealthReply, DisruptReply, DisruptRequest};

use super::NodeCalls;

impl NodeCalls {
    /// Returns this node's health.
    fn health(&self) -> CheckHealthReply {
        let waiting_for = self.status.waiting_for().unwrap_or_default();
        CheckHealthReply { instance: self.disruptions.instance, waiting_for }
    }

    /// Returns this node's health for others that may be disrupted next. A node whose release is on trial can
    /// restart at any moment.
    pub async fn stable_health(&self) -> CheckHealthReply {
        let health = self.health();
        if health.waiting_for.is_empty() && self.disruptions.upgrades.is_on_trial().await {
            let waiting_for = "the cluster to accept its new release".to_owned();
            return CheckHealthReply { waiting_for, ..health };
        }
        health
    }

    /// Makes a disruption, unless that was done before.
    pub async fn disrupt(&self, request: &DisruptRequest) -> DisruptReply {
        let reply = self.disruptions.disrupt(request, &self.status.status, &self.orders).await;
        DisruptReply { health: Some(self.health()), ..reply }
    }
}
