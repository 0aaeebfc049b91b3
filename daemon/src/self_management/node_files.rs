//! Keeps the records of the control plane's and the standbys' `node.yaml` current. Healing cannot ask a silent node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;

use crate::controller::Controller;
use crate::operations::Operations;

/// Time for which a record may be older than its file.
const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct NodeFileController(pub(crate) Arc<Operations>);

impl Controller for NodeFileController {
    const NAME: &'static str = "node-files";

    async fn round(&mut self) -> anyhow::Result<Duration> {
        let state = self.0.group.state();
        self.0.record_node_files(&state).await.context("cannot record a node.yaml")?;
        Ok(INTERVAL)
    }
}
