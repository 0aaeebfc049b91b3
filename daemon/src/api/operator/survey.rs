//! Evaluates the conditions of `health` for the metrics, so that each can raise an alert. A scrape asks no other node.

use std::sync::Arc;
use std::time::Duration;

use muster_state::AuditActor;
use muster_state::feature_level::SURVEYS;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::OperatorContext;
use super::context::CallContext;
use super::health::EtcdHashing;
use crate::status::{NodeStatus, StatusWriter};

const INTERVAL: Duration = Duration::from_mins(1);

/// Only the leader compares the data of etcd's members, and rarely: each member pauses for it.
const ROUNDS_PER_COMPARISON: u32 = 15;
const ETCD_DATA: &str = "etcd-data";

/// Time limit of one evaluation, as an operator would set it. It bounds the calls in a large cluster.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until `stop`. Does nothing while this node has no metrics port.
pub async fn run(context: Arc<OperatorContext>, status: StatusWriter, stop: CancellationToken) {
    let (mut reader, mut changes) = (status.reader(), context.group.watch_state());
    let is_wanted = |node: &NodeStatus| node.telemetry.metrics_listener.is_some();
    stop.run_until_cancelled(Box::pin(async {
        changes.wait_for(|state| state.feature_level() >= SURVEYS).await.map(drop).ok();
        let mut comparison = None;
        for round in (0..ROUNDS_PER_COMPARISON).cycle() {
            if !reader.get(is_wanted) {
                status.set_surveyed(Vec::new());
                reader.wait_until(is_wanted).await;
            }
            let caller = CallContext::of_cluster(AuditActor::Cluster, TIMEOUT);
            let compares = round == 0 && context.group.is_leader();
            let hashing = if compares { EtcdHashing::IfSmall } else { EtcdHashing::Never };
            let mut checks = context.evaluate_health(&caller, hashing).await.checks;
            let latest = checks.extract_if(.., |check| check.id == ETCD_DATA).last();
            if round == 0 {
                comparison = latest.filter(|_| compares);
            }
            checks.extend(comparison.clone());
            status.set_surveyed(checks);
            sleep(INTERVAL).await;
        }
    }))
    .await;
}
