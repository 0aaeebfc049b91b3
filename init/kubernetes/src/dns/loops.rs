//! The search for servers that forward queries back to the cluster's DNS.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use muster_types::ClusterId;
use muster_types::dns::DnsSettings;
use tokio::time::timeout;

use super::exchange::UpstreamQuery;
use super::lookup::{absolute, below};
use super::overrides::PROBE_LABEL;

/// Time limit of a probe. A server that needs longer counts as no loop.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Probes the servers that `new` has and `current` lacks. Returns each that is a loop, with its domain.
pub async fn find_loops<'a>(
    new: &'a DnsSettings,
    current: &DnsSettings,
    cluster: ClusterId,
) -> Vec<(&'a str, SocketAddr)> {
    let mut probes = Vec::new();
    for (domain, server) in new.servers() {
        if !current.servers().any(|known| known == (domain, server)) {
            let name = absolute(domain).unwrap_or_else(Name::root);
            probes.push(async move {
                is_loop(server, &name, cluster).await.then_some((domain, server))
            });
        }
    }
    join_all(probes).await.into_iter().flatten().collect()
}

/// Returns true if a server passes a name of this domain to the DNS server of any node of this cluster.
pub(super) async fn is_loop(server: SocketAddr, domain: &Name, cluster: ClusterId) -> bool {
    // No cache has a random name.
    let labels = format!("{:016x}.{PROBE_LABEL}", rand::random::<u64>());
    let Some(name) = below(&labels, domain) else { return false };
    let probe = UpstreamQuery::plain(Query::query(name, RecordType::TXT));
    let Ok(Ok(answer)) = timeout(PROBE_TIMEOUT, probe.send(server)).await else { return false };
    let id = cluster.to_string();
    let has_id = |record: &Record| matches!(&record.data, RData::Unknown { rdata, .. } if rdata.anything.ends_with(id.as_bytes()));
    answer.answers.iter().any(has_id)
}
