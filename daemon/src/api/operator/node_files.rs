//! Learns what the `node.yaml` of a member gives it in each role. The leader records that for the control plane and the
//! standbys, because a silent node cannot be asked.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use muster_gossip::LivenessState;
use muster_messages::node::CheckHealthRequest;
use muster_services::node::node_client::NodeClient;
use muster_state::command::RecordNodeFile;
use muster_state::feature_level::NODE_FILES;
use muster_state::{ClusterState, Command};
use muster_types::NodeId;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::context::OperatorContext;
use super::forward::NODE_TIMEOUT;
use crate::config::role_settings::NodeFileSummary;
use crate::startup::prepare::promotion;

/// Time for which the record may be older than the file.
const INTERVAL: Duration = Duration::from_secs(10);

impl OperatorContext {
    /// Keeps the records current while this node leads. Never returns.
    pub(super) async fn keep_node_files(&self) {
        loop {
            self.group.sleep_as_leader(Duration::ZERO).await;
            self.record_node_files(&self.group.state()).await;
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn record_node_files(&self, state: &ClusterState) {
        if state.feature_level() < NODE_FILES {
            return;
        }
        let nodes = state.members().map(|member| member.id);
        let nodes = nodes.filter(|node| state.is_control_plane(node) || state.is_standby(node));
        join_all(nodes.map(|node| self.record_node_file(state, node))).await;
    }

    async fn record_node_file(&self, state: &ClusterState, node: NodeId) {
        let Some(file) = self.ask_for_node_file(node).await else { return };
        if NodeFileSummary::recorded(state, &node).as_ref() == Some(&file) {
            return;
        }
        let record = RecordNodeFile { node, summary: file.encode() };
        if let Err(status) = self.propose(Command::RecordNodeFile(record)).await {
            warn!(node = self.name(&node), reason = status.message(), "node.yaml is not recorded");
        }
    }

    /// Asks the node, or else reads the record. `None` if neither knows.
    pub(super) async fn node_file(
        &self,
        state: &ClusterState,
        node: NodeId,
    ) -> Option<NodeFileSummary> {
        self.ask_for_node_file(node).await.or_else(|| NodeFileSummary::recorded(state, &node))
    }

    async fn ask_for_node_file(&self, node: NodeId) -> Option<NodeFileSummary> {
        if node == self.group.me() {
            return promotion::summarize_file(Arc::clone(&self.node)).await;
        }
        if self.is_down(&node) {
            return None;
        }
        let mut client = NodeClient::new(self.node.endpoint.channel(node));
        let request = CheckHealthRequest { only_node_file: true, ..CheckHealthRequest::default() };
        let Ok(Ok(reply)) = timeout(NODE_TIMEOUT, client.check_health(request)).await else {
            debug!(node = self.name(&node), "no answer about node.yaml");
            return None;
        };
        NodeFileSummary::decode(&reply.get_ref().node_file)
    }

    pub(super) fn is_down(&self, node: &NodeId) -> bool {
        self.liveness().get(node).is_some_and(|seen| seen.state == LivenessState::Down)
    }
}
