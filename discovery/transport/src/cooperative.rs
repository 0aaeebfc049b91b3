//! Reading that leaves the runtime's threads to other tasks.
//!
//! HTTP/2 parses frames until its input is empty, and a frame may have only nine bytes. quinn's streams never yield,
//! and a TCP socket does so after 128 reads. So a flood of PING or SETTINGS (CVE-2019-9512, CVE-2019-9515) would delay
//! Raft's heartbeats.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf, Take};
use tokio::task::coop::poll_proceed;

/// Reader whose task yields after each quantum of bytes.
#[derive(Debug)]
pub struct CooperativeReader<R> {
    reader: Take<R>,
    quantum: u64,
}

impl<R: AsyncRead> CooperativeReader<R> {
    /// Limits the reader to `quantum` bytes for each poll of its task.
    ///
    /// # Panics
    /// If `quantum` is zero.
    pub fn new(reader: R, quantum: u64) -> Self {
        assert!(quantum > 0, "a read of no bytes means the end of the input");
        Self { reader: reader.take(quantum), quantum }
    }

    /// Returns the inner stream, for writes.
    pub fn get_mut(&mut self) -> &mut R {
        self.reader.get_mut()
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for CooperativeReader<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { reader, quantum } = Pin::into_inner(self);
        // Only a check: the drop returns the unit to the task's budget.
        drop(ready!(poll_proceed(context)));
        if reader.limit() == 0 {
            reader.set_limit(*quantum);
            // Spends Tokio's whole budget, a `u8`. A single `Pending` is not enough: hyper reads again after each request.
            for _ in 0..=u8::MAX {
                ready!(poll_proceed(context)).made_progress();
            }
        }
        Pin::new(reader).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_task_gets_one_quantum_however_often_it_reads_and_the_rest_later() {
        let input: Vec<u8> = (0..=255).collect();
        let (mut reader, mut read) = (CooperativeReader::new(input.as_slice(), 100), Vec::new());
        for _ in 0..10 {
            assert!(reader.read_to_end(&mut read).now_or_never().is_none());
        }
        assert_eq!(read.len(), 100);
        reader.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, input);
    }
}
