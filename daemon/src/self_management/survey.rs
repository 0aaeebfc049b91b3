//! Evaluates the conditions of `health` for the metrics, so that each can raise an alert. A scrape asks no other node.

use std::sync::Arc;
use std::time::Duration;

use muster_state::feature_level::SURVEYS;
use muster_state::{AuditActor, ClusterState};

use crate::controller::{Controller, UNTIL_CHANGED};
use crate::etcd::comparison::EtcdHashing;
use crate::operations::{Caller, Operations};
use crate::status::{NodeStatus, StatusWriter};

const INTERVAL: Duration = Duration::from_mins(1);

/// Time limit of one evaluation, as an operator would set it. It bounds the calls in a large cluster.
const TIMEOUT: Duration = Duration::from_secs(10);

/// It runs on every control-plane node, and does nothing while that node has no metrics port.
pub(crate) struct SurveyController {
    operations: Arc<Operations>,
    status: StatusWriter,
    has_metrics_port: bool,
}

impl SurveyController {
    pub(crate) fn new(operations: Arc<Operations>, status: StatusWriter) -> Self {
        Self { operations, status, has_metrics_port: false }
    }
}

fn has_metrics_port(node: &NodeStatus) -> bool {
    node.telemetry.metrics_listener.is_some()
}

impl Controller for SurveyController {
    const NAME: &'static str = "survey";

    async fn round(&mut self) -> anyhow::Result<Duration> {
        let group = &self.operations.group;
        self.has_metrics_port = self.status.reader().get(has_metrics_port);
        if !self.has_metrics_port || group.state().feature_level() < SURVEYS {
            self.status.set_surveyed(Vec::new());
            return Ok(UNTIL_CHANGED);
        }
        let caller = Caller::controller(AuditActor::Cluster, TIMEOUT);
        let health = self.operations.evaluate_health(&caller, EtcdHashing::Cheapest);
        self.status.set_surveyed(Box::pin(health).await.checks);
        Ok(INTERVAL)
    }

    fn inputs(state: &ClusterState) -> impl PartialEq + Send + Sync + use<> {
        state.feature_level() >= SURVEYS
    }

    async fn changed(&mut self) {
        let had_port = self.has_metrics_port;
        self.status.reader().wait_until(|node| has_metrics_port(node) != had_port).await;
    }
}
