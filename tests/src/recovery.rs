//! The two steps of `musterctl recover`.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::cluster::{LabCluster, eventually};

/// Waits until a node has a plan, and returns it.
pub fn plan_at(cluster: &LabCluster, name: &str) -> Result<Value> {
    eventually("a plan", || {
        let shown = cluster.ctl_at(name, &["recover", "-o", "json"])?.json()?;
        ensure!(shown["plan"].is_object(), "{shown}");
        Ok(shown["plan"].clone())
    })
}

/// Carries out a plan through this node.
pub fn confirm(cluster: &LabCluster, name: &str, plan: &Value) -> Result<()> {
    let code = plan["code"].as_str().context("a code")?;
    cluster.ctl_at(name, &["recover", "--confirm", code])?.success().map(drop)
}
