//! The log of this machine's kernel.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use futures::{Stream, stream};
use muster_machine::kernel_log::KernelLog;
use muster_messages::operator as wire;
use muster_types::limits::{MAX_KERNEL_MESSAGES, MAX_KERNEL_TAIL};
use tokio::task::coop::consume_budget;
use tokio::time::sleep;
use tonic::Status;

use super::NodeCalls;
use crate::process::clock;

/// Interval of the search for new messages. The kernel writes few.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A reader of the log, and the messages that are selected but not sent yet.
struct Reader {
    log: KernelLog,
    selected: VecDeque<wire::KernelMessage>,
    follow: bool,
}

impl NodeCalls {
    /// Reads the log from the first message that the request selects.
    pub(super) async fn kernel_log(
        &self,
        request: wire::KernelLogRequest,
    ) -> Result<impl Stream<Item = Result<wire::KernelLogReply, Status>> + use<>, Status> {
        let permit = self.stream_permit()?;
        let mut reader = Reader::open(request.follow).map_err(|error| unreadable(&error))?;
        let age = i64::try_from(request.since_ms).unwrap_or(i64::MAX);
        let oldest = clock::now_millis().as_millis().saturating_sub(age);
        let is_recent =
            |message: &wire::KernelMessage| request.since_ms == 0 || message.time_ms >= oldest;
        let tail = request
            .tail
            .map_or(MAX_KERNEL_TAIL, |tail| usize::try_from(tail).unwrap_or(MAX_KERNEL_TAIL));
        reader
            .select(tail.min(MAX_KERNEL_TAIL), is_recent)
            .await
            .map_err(|error| unreadable(&error))?;
        Ok(stream::try_unfold((reader, permit), async move |(mut reader, permit)| {
            let messages = reader.next().await.map_err(|error| unreadable(&error))?;
            let reply = wire::KernelLogReply { messages };
            Ok((!reply.messages.is_empty()).then_some((reply, (reader, permit))))
        }))
    }
}

impl Reader {
    fn open(follow: bool) -> io::Result<Self> {
        Ok(Self { log: KernelLog::open()?, selected: VecDeque::new(), follow })
    }

    /// Reads what the kernel has, and keeps the last `tail` messages that `is_wanted`.
    async fn select(
        &mut self,
        tail: usize,
        is_wanted: impl Fn(&wire::KernelMessage) -> bool,
    ) -> io::Result<()> {
        while let Some(message) = self.log.read()? {
            if is_wanted(&message) {
                self.selected.push_back(message);
            }
            if self.selected.len() > tail {
                self.selected.pop_front();
            }
            // The kernel may log as fast as this reads.
            consume_budget().await;
        }
        Ok(())
    }

    /// Returns the next messages; none at the end.
    async fn next(&mut self) -> io::Result<Vec<wire::KernelMessage>> {
        let mut messages: Vec<_> =
            self.selected.drain(..self.selected.len().min(MAX_KERNEL_MESSAGES)).collect();
        while messages.is_empty() && self.follow {
            while messages.len() < MAX_KERNEL_MESSAGES
                && let Some(message) = self.log.read()?
            {
                messages.push(message);
            }
            if messages.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(messages)
    }
}

fn unreadable(error: &io::Error) -> Status {
    Status::failed_precondition(format!("cannot read the kernel's log: {error}"))
}
