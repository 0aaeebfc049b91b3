//! A node's search for forwarding loops in new settings of DNS.

use std::collections::BTreeMap;

use muster_config::PodDnsConfig;
use muster_kubernetes::dns::find_loops;
use muster_messages::operator as wire;
use muster_types::dns::DnsSettings;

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

pub(crate) fn is_loop(problem: &wire::ConfigProblem) -> bool {
    problem.message.starts_with(LOOP)
}
