//! The clients: several per node, on one thread in the network namespace of the operator's machine.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::access::{ClusterAccess, NodeAddresses};
use super::history::{OperationHistory, WriteOperation};
use super::workload::{Client, Operation, Recorder};
use crate::cluster::{HEALTHY, LabCluster};
use crate::lab::{LabHost, enter_network};
use crate::wait::until;

/// Timeout of the final reads once everything is healthy.
const FINAL_READS_TIMEOUT: Duration = Duration::from_mins(3);

/// Additional pause of each client that only accompanies a test. Fifteen of them begin with some 70 calls a second.
const BACKGROUND_PAUSE_MS: u64 = 140;

/// Running clients.
#[derive(Debug)]
pub struct WorkloadClients {
    stop: watch::Sender<bool>,
    recorder: Arc<Recorder>,
    thread: JoinHandle<Result<()>>,
}

impl WorkloadClients {
    /// Starts every kind of client for each control-plane node of a healthy cluster, whose addresses stay the
    /// same.
    pub fn of(cluster: &LabCluster) -> Result<Self> {
        let addresses = NodeAddresses::default();
        let mut names = cluster.names();
        names.retain(|name| name.starts_with("cp-"));
        for name in &names {
            addresses.set(name, cluster.node(name).host.address());
        }
        let access = ClusterAccess::of(cluster, addresses)?;
        let clients = Self::start(&cluster.operator, access, names, Instant::now());
        clients.slow_down(BACKGROUND_PAUSE_MS);
        Ok(clients)
    }

    /// Starts every kind of client for each of the nodes in `through`. Their clock counts from
    /// `since`.
    pub fn start(
        operator: &LabHost,
        access: ClusterAccess,
        through: Vec<String>,
        since: Instant,
    ) -> Self {
        let (stop, stops) = watch::channel(false);
        let recorder = Arc::new(Recorder::new(since));
        let (path, shared) = (operator.namespace_path(), Arc::clone(&recorder));
        let thread = std::thread::spawn(move || {
            enter_network(&path)?;
            // One thread: every socket is opened in the namespace that it entered.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(work(&access, &through, &shared, stops))
        });
        Self { stop, recorder, thread }
    }

    /// Returns the Raft leader that any node reported last.
    pub fn leader(&self) -> Option<String> {
        self.recorder.leader()
    }

    /// Lets each client pause so many milliseconds longer, for many clusters on one machine.
    pub fn slow_down(&self, millis: u64) {
        self.recorder.extra_pause.store(millis, Ordering::Relaxed);
    }

    /// Lets only the reads slow down as the history grows. For faults that must meet recent writes.
    pub fn keep_write_rate(&self) {
        self.recorder.keeps_write_rate.store(true, Ordering::Relaxed);
    }

    /// Lets a client of each node call every read of the API in turn.
    pub fn poll_every_read(&self) {
        self.recorder.polls.store(true, Ordering::Relaxed);
    }

    /// Returns the history so far.
    pub fn history(&self) -> OperationHistory {
        self.recorder.history()
    }

    /// Waits until etcd has acknowledged so many more writes.
    pub fn until_more_writes(&self, more: usize) -> Result<()> {
        self.until_more("etcd to acknowledge writes", more, |history| &history.keys.writes)
    }

    /// Waits until Muster has acknowledged so many more tokens.
    pub fn until_more_tokens(&self, more: usize) -> Result<()> {
        self.until_more("Muster to acknowledge tokens", more, |history| &history.tokens.writes)
    }

    fn until_more(
        &self,
        what: &str,
        more: usize,
        of: fn(&OperationHistory) -> &[WriteOperation],
    ) -> Result<()> {
        let acknowledged = || self.recorder.acknowledged(of);
        let before = acknowledged();
        until(what, HEALTHY, || match acknowledged() - before {
            found if found >= more => Ok(()),
            found => Err(format!("{found} more, {before} before")),
        })
    }

    /// Stops the clients, then reads everything once more through every node.
    pub fn finish(self) -> Result<OperationHistory> {
        self.stop.send_replace(true);
        self.thread.join().map_err(|_| anyhow!("the clients panicked"))??;
        Ok(self.recorder.history())
    }
}

async fn work(
    access: &ClusterAccess,
    through: &[String],
    recorder: &Arc<Recorder>,
    stop: watch::Receiver<bool>,
) -> Result<()> {
    let mut clients = JoinSet::new();
    for node in through {
        for work in Operation::ALL {
            clients.spawn(Client::new(node, access, recorder).work(work, stop.clone()));
        }
    }
    while let Some(ended) = clients.join_next().await {
        ended.context("a client panicked")?;
    }
    for node in through {
        let mut client = Client::new(node, access, recorder);
        let began = Instant::now();
        while let Err(error) = client.read_all().await {
            if began.elapsed() > FINAL_READS_TIMEOUT {
                return Err(error.context(format!(
                    "no final read through {node} within {FINAL_READS_TIMEOUT:?}"
                )));
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(())
}
