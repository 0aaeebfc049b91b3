//! This node's part in a rollout: its health, and the disruptions that are ordered.

use muster_messages::node::disrupt_request::Action;
use muster_messages::node::{CheckHealthReply, CheckHealthRequest, DisruptReply, DisruptRequest};

use super::NodeCalls;
use crate::clock;
use crate::disruptions::Progress;

impl NodeCalls {
    /// Returns this node's health.
    fn health(&self) -> CheckHealthReply {
        let waiting_for = self
            .status
            .waiting_for()
            .or_else(|| self.disruptions.is_rebooting().then(|| "its reboot".to_owned()))
            .unwrap_or_default();
        CheckHealthReply {
            instance: self.disruptions.instance,
            waiting_for,
            ..CheckHealthReply::default()
        }
    }

    /// Returns this node's health for others that may be disrupted next. A node whose release is on trial can
    /// restart at any moment.
    pub async fn stable_health(&self, request: &CheckHealthRequest) -> CheckHealthReply {
        let mut health = self.health();
        if let Some(planned) = &request.planned {
            match self.disruptions.prepare(planned, &self.status.status).await {
                Progress::Working => health.is_preparing = true,
                Progress::Failed(why) => health.refusal = why,
                Progress::Done => health.is_prepared = true,
            }
        }
        if health.waiting_for.is_empty() && self.disruptions.upgrades.is_on_trial().await {
            let waiting_for = "the cluster to accept its new release".to_owned();
            return CheckHealthReply { waiting_for, ..health };
        }
        health
    }

    /// Makes a disruption, unless that was done before.
    pub async fn disrupt(&self, request: &DisruptRequest) -> DisruptReply {
        let reply = self.disruptions.disrupt(request, &self.status.status, &self.orders).await;
        let mut health = self.health();
        if let Some(Action::Rotate(order)) = &request.action
            && health.waiting_for.is_empty()
            && !self.has_authorities(&order.machine_authorities)
        {
            "the certificates of the rotation".clone_into(&mut health.waiting_for);
        }
        DisruptReply { health: Some(health), ..reply }
    }

    /// Returns true if this node trusts exactly these, and has its certificate from the first.
    fn has_authorities(&self, expected: &[Vec<u8>]) -> bool {
        let own = self.status.trust.borrow().credentials.clone();
        own.is_some_and(|own| own.bundle().to_der() == expected && !own.is_superseded(clock::now()))
    }
}
