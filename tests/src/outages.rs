//! Watches from outside which nodes are away. Knows nothing of the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use muster_types::{DEFAULT_PORT, ETCD_CLIENT_PORT};

use crate::cluster::LabCluster;
use crate::lab::{LabHost, enter_network, inside};

/// Interval between two looks.
const INTERVAL: Duration = Duration::from_millis(30);

/// Time limit for a connection. A busy machine answers late; only a refusal counts.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Time in which the ports of a killed process close. Later, its successor has opened them.
const KILL_TIME: Duration = Duration::from_secs(3);

/// Watcher of the ports of each node's `musterd` and etcd, in the network of the operator's machine.
#[derive(Debug)]
pub struct OutageWatcher {
    operator: LabHost,
    nodes: BTreeMap<String, Ipv4Addr>,
    stop: Arc<AtomicBool>,
    /// Nodes that a test has taken away, and that are not back yet. Locked during a look.
    excused: Arc<Mutex<BTreeSet<String>>>,
    thread: JoinHandle<Result<BTreeSet<Vec<String>>>>,
}

impl OutageWatcher {
    /// Watches these nodes.
    pub fn watch(cluster: &LabCluster, nodes: &[&str]) -> Self {
        let nodes: BTreeMap<_, _> = nodes
            .iter()
            .map(|name| ((*name).to_owned(), cluster.node(name).host.address()))
            .collect();
        let excused = Arc::<Mutex<BTreeSet<String>>>::default();
        let shared = Arc::clone(&excused);
        let stop = Arc::new(AtomicBool::new(false));
        let (path, stopped) = (cluster.operator.namespace_path(), Arc::clone(&stop));
        let watched = nodes.clone();
        let thread = std::thread::spawn(move || {
            enter_network(&path)?;
            let mut seen = BTreeSet::new();
            while !stopped.load(Ordering::Relaxed) {
                let mut excused = shared.lock().unwrap_or_else(PoisonError::into_inner);
                let mut away: Vec<_> =
                    nodes.keys().filter(|name| refuses(nodes[*name])).cloned().collect();
                excused.retain(|name| away.contains(name));
                // A look takes time. Those that refuse twice were away together.
                away.retain(|name| !excused.contains(name) && refuses(nodes[name]));
                seen.insert(away);
                drop(excused);
                sleep(INTERVAL);
            }
            Ok(seen)
        });
        Self { operator: cluster.operator.clone(), nodes: watched, stop, excused, thread }
    }

    /// Makes a fault that closes the ports of these nodes. They do not count until they are back for the first time.
    pub fn excuse(&self, nodes: &[&str], fault: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut excused = self.excused.lock().unwrap_or_else(PoisonError::into_inner);
        excused.extend(nodes.iter().map(|name| (*name).to_owned()));
        fault()?;
        // A killed process keeps its ports until its last thread has ended. It would count as back.
        let begun = Instant::now();
        for name in nodes {
            let address = self.nodes[*name];
            inside(&self.operator, async || {
                while !refuses(address) && begun.elapsed() < KILL_TIME {
                    sleep(INTERVAL);
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns every set of nodes that were away at the same time.
    pub fn finish(self) -> Result<BTreeSet<Vec<String>>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the watcher panicked"))?
    }
}

fn refuses(address: Ipv4Addr) -> bool {
    [DEFAULT_PORT, ETCD_CLIENT_PORT].into_iter().any(|port| {
        let connected = TcpStream::connect_timeout(&(address, port).into(), TIMEOUT);
        connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    })
}
