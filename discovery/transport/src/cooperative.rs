//! Reading that leaves the runtime's threads to other tasks.
//!
//! HTTP/2 parses frames until its input is empty, and a frame may have only nine bytes. quinn's streams never yield,
//! and a TCP socket does so after 128 reads. So a flood of PING or SETTINGS (CVE-2019-9512, CVE-2019-9515) would delay
//! Raft's heartbeats.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf, Take};
use tokio::task::coop::{poll_proceed, unconstrained};

/// Stream whose task yields after each quantum of bytes read.
#[derive(Debug)]
pub struct CooperativeStream<S> {
    stream: Take<S>,
    quantum: u64,
}

impl<S: AsyncRead + Unpin> CooperativeStream<S> {
    /// Limits reads to `quantum` bytes for each poll of its task.
    ///
    /// # Panics
    /// If `quantum` is zero.
    pub fn new(stream: S, quantum: u64) -> Self {
        assert!(quantum > 0, "a read of no bytes means the end of the input");
        Self { stream: stream.take(quantum), quantum }
    }

    /// Polls the writing half. HTTP/2 writes after its last read, when the task's budget may be spent.
    fn poll_writer<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl Fn(Pin<&mut S>, &mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let write = poll_fn(|context| poll(Pin::new(self.stream.get_mut()), context));
        pin!(unconstrained(write)).poll(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CooperativeStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, quantum } = Pin::into_inner(self);
        // Only a check: the drop returns the unit to the task's budget.
        drop(ready!(poll_proceed(context)));
        if stream.limit() == 0 {
            stream.set_limit(*quantum);
            // Spends Tokio's whole budget, a `u8`. A single `Pending` is not enough: hyper reads again after each request.
            for _ in 0..=u8::MAX {
                ready!(poll_proceed(context)).made_progress();
            }
        }
        Pin::new(stream).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for CooperativeStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match ready!(self.poll_writer(context, |stream, context| stream.poll_write(context, bytes)))
        {
            // A QUIC connection has ended, and its last reply may be unread. A read reports the end after that.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => {
                Poll::Ready(Ok(bytes.len()))
            }
            written => Poll::Ready(written),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writer(context, S::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writer(context, S::poll_shutdown)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use muster_pki::identity::IdentityKey;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_task_gets_one_quantum_however_often_it_reads_and_the_rest_later() {
        let input: Vec<u8> = (0..=255).collect();
        let (mut stream, mut read) = (CooperativeStream::new(input.as_slice(), 100), Vec::new());
        for _ in 0..10 {
            assert!(stream.read_to_end(&mut read).now_or_never().is_none());
        }
        assert_eq!(read.len(), 100);
        stream.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, input);
    }

    #[tokio::test]
    async fn a_task_can_write_after_its_quantum() {
        let (near, mut far) = tokio::io::duplex(1000);
        far.write_all(&[0; 200]).await.unwrap();
        let mut stream = CooperativeStream::new(near, 100);
        assert!(stream.read_exact(&mut [0; 200]).now_or_never().is_none());
        assert!(matches!(stream.write(b"x").now_or_never(), Some(Ok(1))));
    }

    #[tokio::test]
    async fn the_end_of_a_connection_is_reported_after_its_last_bytes() {
        let node = muster_kit::TestNode::start("127.0.0.1:0");
        let (quic, config) =
            muster_kit::raw_client::raw_client(b"muster-hello/1", Some(&IdentityKey::generate()));
        let connection = quic.connect_with(config, node.address, "any").unwrap().await.unwrap();
        let (send, receive) = connection.open_bi().await.unwrap();
        let mut stream = CooperativeStream::new(tokio::io::join(receive, send), 4);
        stream.write_all(b"PRI").await.unwrap();
        stream.read_u8().await.expect("the first byte of the server's settings");
        connection.close(0u32.into(), b"");
        stream.write_all(b" *").await.unwrap();
        let mut rest = Vec::new();
        assert_eq!(
            stream.read_to_end(&mut rest).await.unwrap_err().kind(),
            io::ErrorKind::NotConnected
        );
        assert!(rest.len() >= 8, "{rest:?}");
    }
}
