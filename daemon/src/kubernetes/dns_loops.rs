//! Forwarding loops in new settings of DNS: a node's search for them, and the refusal of the configuration.

use std::collections::BTreeMap;

use muster_config::PodDnsConfig;
use muster_kubernetes::dns::find_loops;
use muster_messages::operator as wire;
use muster_types::dns::DnsSettings;
use muster_types::text::sanitize;
use tonic::Status;

use crate::status::StatusReader;

/// The start of the message of a loop. A setting may have other problems, which refuse nothing.
const LOOP: &str = "a forwarding loop";

/// Probes the new servers from this node. Returns a message by the path of each setting with a loop.
pub(crate) async fn problems(status: &StatusReader, new: &DnsSettings) -> BTreeMap<String, String> {
    let running = status.get(|node| {
        let current = node.kubernetes.specs.as_ref()?.borrow().dns.clone();
        Some((node.cluster?, current.unwrap_or_default()))
    });
    let Some((cluster, current)) = running else { return BTreeMap::new() };
    let problem = |(domain, server)| {
        let message = format!("{LOOP}: {server} passes queries back to the cluster's DNS");
        (PodDnsConfig::path_of_servers(domain), message)
    };
    find_loops(new, &current, cluster).await.into_iter().map(problem).collect()
}

/// Refuses a configuration in which one of these nodes has found a loop. Returns those that have not searched, for a
/// warning.
pub(crate) fn verdict(
    mut nodes: Vec<wire::NodeConfigStatus>,
) -> Result<Vec<wire::NodeConfigStatus>, Status> {
    for node in &nodes {
        if let Some(problem) = node.problems.iter().find(|one| one.message.starts_with(LOOP)) {
            return Err(Status::invalid_argument(format!(
                "{} on {} would be {}\nnothing was changed\n\
                 try: name another server, or give that one another upstream",
                sanitize(&problem.path),
                node.node,
                sanitize(&problem.message)
            )));
        }
    }
    nodes.retain(|node| !node.unreachable.is_empty());
    for node in &mut nodes {
        node.unreachable = format!("the new DNS servers on {}: {}", node.node, node.unreachable);
    }
    Ok(nodes)
}
