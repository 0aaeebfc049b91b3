//! This node's order in a shutdown of the whole cluster.

use std::sync::Arc;

use futures::stream;
use muster_messages::operator::{ShutDownClusterReply, ShutDownClusterRequest};
use muster_services::BoxStream;
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;
use crate::disruption::cluster_shutdown;

impl NodeCalls {
    pub(super) async fn shut_down_cluster(
        &self,
        request: ShutDownClusterRequest,
    ) -> Result<BoxStream<ShutDownClusterReply>, Status> {
        let node = Arc::clone(&self.node);
        let own = blocking(move || cluster_shutdown::answer(&node, &request)).await?;
        Ok(Box::pin(stream::iter([Ok(ShutDownClusterReply { nodes: vec![own] })])))
    }
}
