//! The replacement of a silent control-plane node by a standby.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::{LabCluster, eventually};

pub fn set_grace_period(cluster: &LabCluster, grace_period: Duration) -> Result<()> {
    let healing = json!({"gracePeriod": format!("{}s", grace_period.as_secs())});
    let patch = json!({"cluster": {"healing": healing}}).to_string();
    eventually("the grace period", || cluster.ctl(&["config", "patch", "-p", &patch])?.success())?;
    Ok(())
}

/// Waits until the standby votes in Raft and in etcd, and the silent node is a worker.
///
/// Fails if the cluster decided that before `earliest`. The time is that of the cluster's own event, so a slow test
/// cannot hide an early decision.
pub fn until_replaced(
    cluster: &LabCluster,
    silent: &str,
    standby: &str,
    earliest: &str,
) -> Result<()> {
    let decided = cluster.until_event("replace-node")?.time;
    ensure!(
        decided.as_str() >= earliest,
        "{silent} was replaced at {decided}, but the grace period lasted until {earliest}"
    );
    cluster.until_members("the new roles", |members| {
        let promoted = member(members, standby);
        let demoted = member(members, silent);
        promoted["raft"]["voter"] == true
            && promoted["etcd"] == "voter"
            && demoted["role"] == "worker"
            && demoted["raft"]["voter"] == false
    })?;
    Ok(())
}

fn member<'a>(members: &'a Value, name: &str) -> &'a Value {
    let mut all = members["members"].as_array().into_iter().flatten();
    all.find(|one| one["name"] == name).unwrap_or(&Value::Null)
}
