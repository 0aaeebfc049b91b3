//! Reads the log files as they grow, and fills the queue of a destination.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use muster_types::error::chain;
use muster_units::logs::{LogFilter, LogPiece, ProcessLog};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::warn;

use super::encoding::LineEncoder;
use super::queue::LineQueue;
use crate::process::clock;
use crate::process::tick::next_tick;
use crate::status::LocalNode;

/// Interval at which units that have started since are looked for.
const UNIT_INTERVAL: Duration = Duration::from_secs(1);

/// Most lines of each log that are sent from before the destination was known: those of a start fit.
const MAX_BACKLOG: usize = 1000;

/// Delay after a log could not be read.
const RETRY_DELAY: Duration = Duration::from_mins(1);

/// Follows every log of this node, until the future is dropped.
pub(super) async fn all_logs(
    node: Arc<LocalNode>,
    encoder: Arc<LineEncoder>,
    queue: Arc<LineQueue>,
) {
    let (mut known, mut tasks) = (BTreeSet::new(), JoinSet::new());
    loop {
        for (unit, log) in node.unit_logs() {
            if known.insert(unit) {
                let follower = LogFollower {
                    unit,
                    log,
                    encoder: Arc::clone(&encoder),
                    queue: Arc::clone(&queue),
                };
                tasks.spawn(Arc::new(follower).run());
            }
        }
        next_tick(UNIT_INTERVAL).await;
    }
}

/// Follows one log for one destination.
struct LogFollower {
    unit: &'static str,
    log: ProcessLog,
    encoder: Arc<LineEncoder>,
    queue: Arc<LineQueue>,
}

impl LogFollower {
    async fn run(self: Arc<Self>) {
        // The lines of an earlier `musterd` were that one's to send.
        let written = usize::try_from(self.log.lines_written()).unwrap_or(usize::MAX);
        let mut backlog = written.min(MAX_BACKLOG);
        while let Err(error) = self.follow(std::mem::take(&mut backlog)).await {
            warn!(unit = self.unit, error = chain(&error), "cannot read a log for its destination");
            sleep(RETRY_DELAY).await;
        }
    }

    async fn follow(self: &Arc<Self>, backlog: usize) -> io::Result<()> {
        let (log, filter) =
            (self.log.clone(), LogFilter { tail: Some(backlog), ..LogFilter::default() });
        let mut reader = spawn_blocking(move || log.reader(&filter)).await??;
        loop {
            let this = Arc::clone(self);
            let (returned, read) = spawn_blocking(move || {
                let read = reader.read().map(|piece| piece.map(|piece| this.enqueue(&piece)));
                (reader, read)
            })
            .await?;
            reader = returned;
            if read?.is_none() {
                reader.changed().await;
            }
        }
    }

    fn enqueue(&self, piece: &LogPiece) {
        self.queue.count_dropped(piece.skipped_lines);
        let now = Timestamp::try_from(clock::now()).unwrap_or(Timestamp::UNIX_EPOCH);
        for line in String::from_utf8_lossy(&piece.text).lines().filter(|line| !line.is_empty()) {
            self.queue.push(self.encoder.encode(self.unit, line, now));
        }
    }
}
