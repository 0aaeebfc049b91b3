//! Ends the connections to a floating address before it moves. The next holder would reset them, and a client does
//! not repeat a write after a reset.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use muster_types::kubernetes::API_SERVER_PORT;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use crate::balancer::SHUTDOWN_DELAY;
use crate::host::KubernetesHost;
use crate::program;

/// Time before the API server closes its port, from which new connections wait for the next holder.
const LEAD: Duration = Duration::from_secs(1);

/// Time after that closing for the open connections to end. The server closes an idle one after a second.
const GRACE: Duration = Duration::from_millis(1500);

/// The same if new connections cannot be held back, and are refused meanwhile.
const SHORT_GRACE: Duration = Duration::from_millis(200);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time limit of a run of `nft`.
const NFT_TIMEOUT: Duration = Duration::from_secs(2);

/// The drain of one address, for a planned stop of this node's API server.
#[derive(Debug)]
pub struct ConnectionDrain {
    address: IpAddr,
    nft: PathBuf,
}

impl ConnectionDrain {
    pub fn new(address: IpAddr, host: &KubernetesHost) -> Self {
        Self { address, nft: host.program("nft") }
    }

    /// Returns when the address may move. The server has just got its signal, and serves for some seconds more.
    ///
    /// From the first moment without a connection, or shortly before the server's end, new ones are dropped. Their
    /// clients try again, and reach the next holder.
    pub async fn run(&self) {
        let closing = Instant::now() + SHUTDOWN_DELAY;
        timeout_at(closing - LEAD, self.until_idle()).await.ok();
        let grace = match self.nft(&rules(self.address)).await {
            Ok(()) => GRACE,
            Err(why) => {
                warn!(why, "new connections may fail while the floating address moves");
                SHORT_GRACE
            }
        };
        timeout_at(closing + grace, self.until_idle()).await.ok();
    }

    /// Admits new connections again, once the address is removed.
    pub async fn end(&self) {
        // The rule expires by itself.
        self.nft(&without_table(self.address)).await.ok();
    }

    async fn until_idle(&self) {
        let local = SocketAddr::new(self.address, API_SERVER_PORT);
        while spawn_blocking(move || muster_machine::has_connections(local)).await.unwrap_or(true) {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn nft(&self, script: &str) -> Result<(), String> {
        let ended = timeout(NFT_TIMEOUT, program::run(&self.nft, &[script])).await;
        ended
            .map_err(|_| "nft does not end".to_owned())?
            .map(drop)
            .map_err(|error| error.to_string())
    }
}

fn table(address: IpAddr) -> String {
    format!("table inet muster-vip-{}", address.to_string().replace(':', "-"))
}

fn without_table(address: IpAddr) -> String {
    format!("add {0}; delete {0}", table(address))
}

/// Returns the script that drops new connections. Its effect ends after a drain, also if this process does not.
fn rules(address: IpAddr) -> String {
    let (kind, protocol) =
        if address.is_ipv4() { ("ipv4_addr", "ip") } else { ("ipv6_addr", "ip6") };
    let seconds = (SHUTDOWN_DELAY + GRACE).as_secs() + 1;
    format!(
        "{}; {} {{ set closing {{ type {kind}; flags timeout; elements = {{ {address} timeout {seconds}s }}; }}; \
         chain input {{ type filter hook input priority -10; \
         {protocol} daddr @closing tcp dport {API_SERVER_PORT} tcp flags & (syn | ack) == syn drop; }}; }}",
        without_table(address),
        table(address),
    )
}
