//! Reads this node's status at each scrape.

use std::fmt;
use std::sync::Arc;

use muster_gossip::LivenessView;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tokio::sync::watch;

use super::writer::MetricWriter;
use super::{control_plane, node};
use crate::health::node_status;
use crate::health::{conditions, inputs::InputCost, local_inputs};
use crate::status::LocalNode;
use crate::status::NodeStatus;

/// The source of all metrics but those of the operator API.
#[derive(Debug)]
pub(super) struct NodeCollector {
    pub(super) own: Arc<LocalNode>,
    pub(super) liveness: watch::Receiver<LivenessView>,
}

impl Collector for NodeCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut MetricWriter(encoder);
        let (reply, status) =
            (node_status::reply(&self.own), self.own.status.get(NodeStatus::clone));
        let liveness = Arc::clone(&self.liveness.borrow());
        let trust = Arc::clone(&self.own.trust.borrow());
        node::identity(out, &reply, self.own.role)?;
        node::members(out, &trust, &liveness)?;
        node::units(out, &reply.units)?;
        node::certificates(out, &reply.leaves)?;
        node::config(out, &status, &reply)?;
        node::log_destinations(out, &status.telemetry)?;
        node::dns(out, &status.kubernetes)?;
        node::balancer(out, &status.kubernetes)?;
        let Some(group) = &status.group else { return Ok(()) };
        let state = group.state();
        let inputs = local_inputs::gather(&state, group, &liveness, &self.own.status);
        let mut checks = conditions::evaluate(&inputs, InputCost::Local);
        let surveyed = status.telemetry.surveyed.iter();
        checks.extend(surveyed.filter(|check| !conditions::is_local(&check.id)).cloned());
        control_plane::conditions(out, &checks)?;
        control_plane::down_members(out, &inputs)?;
        node::controllers(out, &reply.controllers)?;
        control_plane::raft(out, group)?;
        control_plane::authorities(out, &state)?;
        control_plane::snapshots(out, &status)?;
        control_plane::rollout(out, inputs.rollout)
    }
}
