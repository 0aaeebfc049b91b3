//! The lines that wait for one destination. Bounded: the oldest lines give way, and are counted.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::status::LogDestinationStatus;

/// Bytes of all lines in one queue: some ten thousand lines.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// A queue with any number of writers, and one reader.
#[derive(Debug)]
pub(super) struct LineQueue {
    lines: Mutex<QueuedLines>,
    pushed: Notify,
    pub(super) status: Arc<LogDestinationStatus>,
}

#[derive(Debug, Default)]
struct QueuedLines {
    lines: VecDeque<Box<str>>,
    bytes: usize,
}

impl QueuedLines {
    fn pop(&mut self) -> Option<Box<str>> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

impl LineQueue {
    pub(super) fn new(status: Arc<LogDestinationStatus>) -> Self {
        Self { lines: Mutex::default(), pushed: Notify::new(), status }
    }

    pub(super) fn push(&self, line: String) {
        let mut queued = self.lock();
        queued.bytes += line.len();
        queued.lines.push_back(line.into_boxed_str());
        while queued.bytes > MAX_QUEUED_BYTES && queued.pop().is_some() {
            self.count_dropped(1);
        }
        drop(queued);
        self.pushed.notify_one();
    }

    /// Waits for the oldest line. Cancel-safe.
    pub(super) async fn pop(&self) -> Box<str> {
        loop {
            let oldest = self.lock().pop();
            match oldest {
                Some(line) => return line,
                None => self.pushed.notified().await,
            }
        }
    }

    /// Returns the line of the last [`Self::pop`], which was not sent.
    pub(super) fn put_back(&self, line: Box<str>) {
        let mut queued = self.lock();
        queued.bytes += line.len();
        queued.lines.push_front(line);
    }

    pub(super) fn count_dropped(&self, lines: u64) {
        self.status.dropped_lines.fetch_add(lines, Relaxed);
    }

    /// A panic leaves the lines usable.
    fn lock(&self) -> MutexGuard<'_, QueuedLines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_queue_drops_and_counts_its_oldest_lines() {
        let queue = LineQueue::new(Arc::default());
        for number in 0..MAX_QUEUED_BYTES / 1024 + 3 {
            queue.push(format!("{number:1024}"));
        }
        assert_eq!(queue.status.dropped_lines.load(Relaxed), 3);
        let oldest = queue.pop().await;
        assert_eq!(oldest.trim(), "3");
        queue.put_back(oldest);
        assert_eq!(queue.lock().bytes, MAX_QUEUED_BYTES);
        assert_eq!(queue.pop().await.trim(), "3");
    }
}
