//! Asks the kernel of a member's machine, from one node or from the voters.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use muster_kubernetes::network::{MACHINE_PROBE_TIME, MachineProbe, probe_machine};
use muster_messages::node::ProbeMachineRequest;
use muster_services::node::node_client::NodeClient;
use muster_types::NodeId;
use tokio::time::timeout;

use super::baseline::machine_address;
use super::verdict::Tally;
use crate::raft::RaftGroup;
use crate::status::LocalNode;

/// Time for a call to another node, on top of its work.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns true if this node hears nothing from the machine of a member.
pub(crate) async fn is_silent(own: &LocalNode, node: &NodeId) -> bool {
    let Some(address) = machine_address(&own.trust.borrow(), node) else { return false };
    probe_machine(address).await == MachineProbe::Silent
}

/// Lets the voters probe a machine. Returns `None` if too few of them reply.
pub(crate) async fn is_gone(own: &LocalNode, group: &RaftGroup, node: NodeId) -> Option<bool> {
    let me = group.me();
    let voters = group.voters();
    let mut probes = FuturesUnordered::new();
    for voter in voters.iter().copied().filter(|voter| *voter != node) {
        probes.push(async move {
            if voter == me {
                return Some((voter, is_silent(own, &node).await));
            }
            let mut client = NodeClient::new(own.endpoint.channel(voter));
            let reply = client.probe_machine(ProbeMachineRequest { node: node.to_vec() });
            let reply = timeout(MACHINE_PROBE_TIME + CALL_TIMEOUT, reply).await.ok()?.ok()?;
            Some((voter, reply.get_ref().is_silent))
        });
    }
    let mut tally = Tally::new(me, voters);
    while let Some(vote) = probes.next().await {
        if let Some(verdict) = vote.and_then(|(voter, is_silent)| tally.add(voter, is_silent)) {
            return Some(verdict);
        }
    }
    None
}
