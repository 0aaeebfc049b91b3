//! A node's metrics, as a scraper on the operator's machine gets them.

use anyhow::{Context as _, Result};

use crate::LabCluster;
use crate::ctl::output_of;

/// The port in deploy/monitoring.
pub const METRICS_PORT: u16 = 9650;

impl LabCluster {
    /// Applies this text as the whole configuration of the cluster.
    pub fn apply_config(&self, text: &str) -> Result<()> {
        let file = self.operator.dir().join("config.yaml");
        std::fs::write(&file, text)?;
        self.ctl(&["config", "apply", "-f", &file.display().to_string(), "--yes"])?
            .success()
            .map(drop)
    }

    /// Returns the body of a path on a node's metrics port. An error has the status and the body.
    pub fn scrape(&self, node: &str, path: &str) -> Result<String> {
        let mut curl = self.operator.command("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "15"]);
        let url = format!("http://{}:{METRICS_PORT}{path}", self.node(node).host.address());
        output_of(curl.arg(url))?.success()
    }

    /// Returns the value of a series of `musterd`, which is written as in the reply.
    pub fn metric(&self, node: &str, series: &str) -> Result<f64> {
        let text = self.scrape(node, "/metrics")?;
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("{node} has no {series}: {text}"))?.parse()?)
    }
}
