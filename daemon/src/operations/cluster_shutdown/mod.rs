//! Takes all nodes through the steps of a shutdown together. It only saves time: a node that has the order makes each step
//! by its own clock too. So it needs no leader, may end at any moment, and may run on several nodes at once.

mod step;

use std::sync::Arc;
use std::time::Duration;

use muster_messages::OperatorMethod;
use muster_messages::operator::{NodeShutdown, ShutDownClusterReply, ShutDownClusterRequest};
use muster_state::AuditActor;
use muster_types::NodeId;
use muster_types::time::whole_millis;
use muster_types::wire::SILENT_NODE_METADATA;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use self::step::{CallFailure, Progress};
use crate::operations::context::{Caller, Operations};
use crate::operations::node_calls::NODE_TIMEOUT;

/// Pause between two rounds of calls.
const INTERVAL: Duration = Duration::from_millis(250);

/// Time limit of a call to a node that is not awaited. Each round lasts as long as its slowest call.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

impl Operations {
    /// Runs until every node is off or given up, also if nobody reads `replies`. A dry run makes one round.
    pub(crate) async fn shut_down_cluster(
        self: Arc<Self>,
        actor: AuditActor,
        (request, begun): (ShutDownClusterRequest, Instant),
        replies: watch::Sender<ShutDownClusterReply>,
    ) {
        let caller = Caller { actor, deadline: None, request: None };
        let state = self.group.state();
        let members = state.members().map(|member| (member.id, member.name.to_string()));
        let mut progress = Progress::new(self.group.me(), members);
        loop {
            let orders = progress.orders();
            let call = |node| {
                let (step, elapsed_ms) = (orders[&node].into(), whole_millis(begun.elapsed()));
                let is_likely = progress.is_awaited(&node) && !self.is_down(&node);
                let limit = if is_likely { NODE_TIMEOUT } else { SHORT_TIMEOUT };
                let order = ShutDownClusterRequest { step, elapsed_ms, ..request };
                self.order_shutdown(&caller, node, order, limit)
            };
            let results = self.call_nodes(&caller, orders.keys().copied().collect(), call).await;
            let results = results
                .into_iter()
                .map(|(node, result)| (node, result.map_err(|status| call_failure(&status))));
            progress.observe(results, begun.elapsed());
            let reply = ShutDownClusterReply { nodes: progress.reports() };
            replies.send_if_modified(|last| std::mem::replace(last, reply.clone()) != reply);
            let is_late = whole_millis(begun.elapsed()) >= request.within_ms;
            if request.dry_run || is_late || progress.is_over() {
                return;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn order_shutdown(
        &self,
        caller: &Caller,
        node: NodeId,
        order: ShutDownClusterRequest,
        limit: Duration,
    ) -> Result<NodeShutdown, Status> {
        let method = OperatorMethod::ShutDownCluster;
        let reply: ShutDownClusterReply =
            self.call_node_within(caller, node, method, &order, limit).await?;
        reply.nodes.into_iter().next().ok_or_else(|| Status::internal("empty reply"))
    }
}

/// Only a refusal is final. Gossip also has a node as down whose `musterd` restarts, while its pods go on writing.
fn call_failure(status: &Status) -> CallFailure {
    let has_refused = !status.metadata().contains_key(SILENT_NODE_METADATA)
        && matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied);
    CallFailure { message: status.message().to_owned(), is_hopeless: has_refused }
}
