//! Waits until the machines have applied the configuration of the backup. On Muster OS a change of the network is a
//! trial, during which etcd cannot be restored, and which the only control-plane node keeps only if an operator calls.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_messages::operator::{ConfigStatusReply, ConfigStatusRequest};
use muster_poll::Poller;
use muster_types::text::short_list;

use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::output::{ProgressDisplay, print_notice, print_notices};

const INTERVAL: Duration = Duration::from_millis(200);

/// Names the settings that a machine has refused. Neither they nor a slow machine keep the data from returning.
pub(super) async fn wait(api: &mut ApiClient, limit: Duration) -> Result<(), CallError> {
    let (poller, mut display) = (Poller::new(INTERVAL, limit), ProgressDisplay::new());
    let (mut behind, timeout) = (BTreeSet::new(), api.timeout());
    // A call to an address that the node has just given up must not use up its trial.
    api.set_timeout(timeout.min(CALL_TIMEOUT));
    let outcome = loop {
        let what = "ask whether the machines have their configuration";
        let status = api.config_status(what, ConfigStatusRequest {}).await;
        match &status {
            Ok(status) => behind = still_behind(status, &behind),
            Err(error) if error.is_transient() => {}
            Err(_) => break status,
        }
        if status.is_ok() && behind.is_empty() || !poller.next_attempt().await {
            break status;
        }
        display.update("configuration", "the machines apply it");
    };
    display.finish();
    api.set_timeout(timeout);
    for node in outcome?.nodes {
        let own = node.problems.iter().filter(|problem| problem.path.starts_with("machine."));
        print_notices(own.map(|it| format!("{}: {}: {}", node.node, it.path, it.message)));
    }
    if !behind.is_empty() {
        let names = short_list(&Vec::from_iter(behind));
        print_notice(&format!(
            "the configuration is not applied yet on {names}; see `musterctl config status`"
        ));
    }
    Ok(())
}

/// A node that falls silent may be changing its address. One that has never answered is off.
fn still_behind(status: &ConfigStatusReply, before: &BTreeSet<String>) -> BTreeSet<String> {
    let behind = status.nodes.iter().filter(|node| {
        if node.unreachable.is_empty() {
            node.version < status.version
        } else {
            before.contains(&node.node)
        }
    });
    behind.map(|node| node.node.clone()).collect()
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::NodeConfigStatus;

    use super::*;

    #[test]
    fn a_node_that_falls_silent_is_awaited_and_one_that_is_off_is_not() {
        let node = |name: &str, version, unreachable: &str| NodeConfigStatus {
            node: name.to_owned(),
            version,
            unreachable: unreachable.to_owned(),
            ..Default::default()
        };
        let nodes = vec![
            node("done", 2, ""),
            node("slow", 1, ""),
            node("moves", 0, "no answer"),
            node("off", 0, "no answer"),
        ];
        let status = ConfigStatusReply { version: 2, nodes, ..Default::default() };
        let before = ["done", "moves"].map(str::to_owned).into();
        assert_eq!(still_behind(&status, &before), ["moves", "slow"].map(str::to_owned).into());
    }
}
