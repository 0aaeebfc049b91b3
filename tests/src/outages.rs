//! Watches from outside which nodes are away. Knows nothing of the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Result, anyhow};
use muster_types::DEFAULT_PORT;

use crate::cluster::Cluster;
use crate::lab::enter_network;

/// Interval between two looks.
const INTERVAL: Duration = Duration::from_millis(30);

/// Time limit for a connection. A busy machine answers late; only a refusal counts.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Watcher of the nodes' operator ports, in the network of the operator's machine.
#[derive(Debug)]
pub struct Outages {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<BTreeSet<Vec<String>>>>,
}

impl Outages {
    /// Watches these nodes.
    pub fn watch(cluster: &Cluster, nodes: &[&str]) -> Self {
        let port = |name: &&str| (cluster.node(name).host.address(), DEFAULT_PORT).into();
        let nodes: BTreeMap<String, SocketAddr> =
            nodes.iter().map(|name| ((*name).to_owned(), port(name))).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let (path, stopped) = (cluster.operator.namespace_path(), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            enter_network(&path)?;
            let mut seen = BTreeSet::new();
            while !stopped.load(Ordering::Relaxed) {
                let away = nodes.iter().filter(|(_, address)| refuses(address));
                seen.insert(away.map(|(name, _)| name.clone()).collect());
                sleep(INTERVAL);
            }
            Ok(seen)
        });
        Self { stop, thread }
    }

    /// Returns every set of nodes that were away at the same time.
    pub fn finish(self) -> Result<BTreeSet<Vec<String>>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the watcher panicked"))?
    }
}

fn refuses(address: &SocketAddr) -> bool {
    let connected = TcpStream::connect_timeout(address, TIMEOUT);
    connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}
