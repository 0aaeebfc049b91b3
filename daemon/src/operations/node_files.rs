//! Learns what the `node.yaml` of a member gives it in each role. The leader records that for the control plane and the
//! standbys, because a silent node cannot be asked.

use std::sync::Arc;

use futures::future::join_all;
use muster_messages::node::CheckHealthRequest;
use muster_services::node::node_client::NodeClient;
use muster_state::command::RecordNodeFile;
use muster_state::feature_level::NODE_FILES;
use muster_state::{ClusterState, Command};
use muster_types::NodeId;
use tokio::time::timeout;
use tracing::debug;

use super::node_calls::NODE_TIMEOUT;
use crate::config::role_settings::NodeFileSummary;
use crate::operation_error::OperationError;
use crate::operations::context::Operations;
use crate::startup::prepare::promotion;

impl Operations {
    /// Records the files of the control plane and the standbys, as far as they have changed.
    pub(crate) async fn record_node_files(
        &self,
        state: &ClusterState,
    ) -> Result<(), OperationError> {
        if state.feature_level() < NODE_FILES {
            return Ok(());
        }
        let nodes = state.members().map(|member| member.id);
        let nodes = nodes.filter(|node| state.is_control_plane(node) || state.is_standby(node));
        join_all(nodes.map(|node| self.record_node_file(state, node))).await.into_iter().collect()
    }

    async fn record_node_file(
        &self,
        state: &ClusterState,
        node: NodeId,
    ) -> Result<(), OperationError> {
        if let Some(file) = self.ask_for_node_file(node).await
            && NodeFileSummary::recorded(state, &node).as_ref() != Some(&file)
        {
            let record = RecordNodeFile { node, summary: file.encode() };
            self.propose(Command::RecordNodeFile(record)).await?;
        }
        Ok(())
    }

    /// Asks the node, or else reads the record. `None` if neither knows.
    pub(crate) async fn node_file(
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
}
