//! One client of etcd and one of Muster that write all the time, and turn to the next node after a failure.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use crate::LabCluster;
use crate::checker::access::{ClusterAccess, NodeAddresses};
use crate::lab::inside;
use crate::write_request::write_request;

const NODES: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// The pace of both clients.
#[derive(Debug, Clone, Copy)]
pub struct BackgroundWriters {
    /// Pause between two attempts.
    pub pause: Duration,
    /// Time after which an attempt has failed.
    pub timeout: Duration,
}

/// The results of one client.
#[derive(Debug, Clone, Copy, Default)]
pub struct WriteRecord {
    pub written: u32,
    pub failed: u32,
    pub longest_gap: Duration,
}

impl BackgroundWriters {
    /// Writes to three control-plane nodes during `work`. Returns the records of etcd and of Muster.
    pub fn during(
        self,
        cluster: &mut LabCluster,
        work: impl FnOnce(&mut LabCluster) -> Result<()>,
    ) -> Result<[WriteRecord; 2]> {
        let addresses = NodeAddresses::default();
        for name in NODES {
            addresses.set(name, cluster.node(name).host.address());
        }
        let (access, operator) = (ClusterAccess::of(cluster, addresses)?, cluster.operator.clone());
        let is_over = AtomicBool::new(false);
        let write = async || {
            let (etcd, mut muster) =
                (NODES.map(|name| access.etcd(name)), NODES.map(|name| access.operator(name)));
            let etcd =
                self.write(&is_over, async |at| etcd[at].put(b"key", b"value").await.is_ok());
            let muster = self
                .write(&is_over, async |at| muster[at].create_token(write_request()).await.is_ok());
            Ok(tokio::join!(etcd, muster).into())
        };
        std::thread::scope(|scope| {
            let writers = scope.spawn(|| inside(&operator, write));
            let result = work(cluster);
            is_over.store(true, Ordering::Relaxed);
            result.and(writers.join().map_err(|_| anyhow!("a writer panicked"))?)
        })
    }

    async fn write(
        self,
        is_over: &AtomicBool,
        mut write: impl AsyncFnMut(usize) -> bool,
    ) -> WriteRecord {
        let (mut at, mut last, mut record) = (0, Instant::now(), WriteRecord::default());
        while !is_over.load(Ordering::Relaxed) {
            let is_written = tokio::time::timeout(self.timeout, write(at)).await == Ok(true);
            record.longest_gap = record.longest_gap.max(last.elapsed());
            if is_written {
                (record.written, last) = (record.written + 1, Instant::now());
            } else {
                (record.failed, at) = (record.failed + 1, (at + 1) % NODES.len());
            }
            tokio::time::sleep(self.pause).await;
        }
        record
    }
}
