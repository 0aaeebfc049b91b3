//! Evaluates the conditions of `health` for the metrics, so that each can raise an alert. A scrape asks no other node.

use std::sync::Arc;
use std::time::Duration;

use muster_messages::operator as wire;
use muster_state::feature_level::SURVEYS;
use muster_state::{AuditActor, ClusterState};

use crate::controller::{Controller, UNTIL_CHANGED};
use crate::operations::health::EtcdHashing;
use crate::operations::{Caller, Operations};
use crate::status::{NodeStatus, StatusWriter};

const INTERVAL: Duration = Duration::from_mins(1);

/// Only the leader compares the data of etcd's members, and rarely: each member pauses for it.
const ROUNDS_PER_COMPARISON: u32 = 15;
const ETCD_DATA: &str = "etcd-data";

/// Time limit of one evaluation, as an operator would set it. It bounds the calls in a large cluster.
const TIMEOUT: Duration = Duration::from_secs(10);

/// It runs on every control-plane node, and does nothing while that node has no metrics port.
pub(crate) struct SurveyController {
    operations: Arc<Operations>,
    status: StatusWriter,
    has_metrics_port: bool,
    rounds: u32,
    comparison: Option<wire::Check>,
}

impl SurveyController {
    pub(crate) fn new(operations: Arc<Operations>, status: StatusWriter) -> Self {
        Self { operations, status, has_metrics_port: false, rounds: 0, comparison: None }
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
        let is_comparison_due = self.rounds.is_multiple_of(ROUNDS_PER_COMPARISON);
        self.rounds += 1;
        let compares = is_comparison_due && group.is_leader();
        let hashing = if compares { EtcdHashing::IfSmall } else { EtcdHashing::Never };
        let caller = Caller::controller(AuditActor::Cluster, TIMEOUT);
        let mut checks = Box::pin(self.operations.evaluate_health(&caller, hashing)).await.checks;
        let latest = checks.extract_if(.., |check| check.id == ETCD_DATA).last();
        if is_comparison_due {
            self.comparison = latest.filter(|_| compares);
        }
        checks.extend(self.comparison.clone());
        self.status.set_surveyed(checks);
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
