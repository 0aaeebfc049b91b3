//! Keeps clients from an API server that is starting. It serves before it has read the role bindings, and forbids
//! requests until then. The kernel does the work, so no connection depends on `musterd`.

use std::io;
use std::time::Duration;

use muster_types::error::chain;
use muster_types::kubernetes::API_SERVER_PORT;
use tokio::time::timeout;
use tracing::warn;

use crate::host::KubernetesHost;
use crate::program;

/// Time after which the kernel opens the gate. A server that never becomes ready may need kubectl for its repair, and
/// `musterd` may end meanwhile.
const LIMIT: Duration = Duration::from_mins(1);

/// Time limit of a run of `nft`.
const NFT_TIMEOUT: Duration = Duration::from_secs(10);

const TABLE: &str = "table inet muster-api-start";

/// Holds new connections back, for a server that is about to start.
pub(crate) async fn close(host: &KubernetesHost) {
    if let Err(error) = nft(host, &rules()).await {
        warn!(error = chain(&error), "the API server may forbid requests while it starts");
    }
}

/// Admits connections again. The gate need not be closed.
pub async fn open(host: &KubernetesHost) {
    if let Err(error) = nft(host, &without_table()).await {
        warn!(error = chain(&error), "the port of the API may stay closed for up to a minute");
    }
}

async fn nft(host: &KubernetesHost, script: &str) -> io::Result<()> {
    timeout(NFT_TIMEOUT, program::run(&host.program("nft"), &[script])).await?.map(drop)
}

fn without_table() -> String {
    format!("add {TABLE}; delete {TABLE}")
}

/// The server and its probe use the loopback addresses. Other clients on this machine are refused, so that the node's API
/// endpoint does not wait for a repeated SYN. The rest repeat theirs, and connect once the gate is open.
fn rules() -> String {
    let is_new = "tcp dport @closed tcp flags & (syn | ack) == syn";
    format!(
        "{}; {TABLE} {{ \
         set closed {{ type inet_service; flags timeout; elements = {{ {API_SERVER_PORT} timeout {}s }}; }}; \
         chain input {{ type filter hook input priority -10; \
         ip daddr 127.0.0.0/8 accept; ip6 daddr ::1 accept; \
         iif lo {is_new} reject with tcp reset; {is_new} drop; }}; }}",
        without_table(),
        LIMIT.as_secs(),
    )
}
