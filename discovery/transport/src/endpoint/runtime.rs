//! Tokio as quinn's runtime, with timers that cause no wake-up at a former deadline, and a [`QuicSocket`].
//!
//! `Sleep::reset` to a later time leaves the timer in its slot, and the runtime wakes up to move it. Every acknowledged
//! packet postpones a timer, and an idle node's processor time is mostly that of its wake-ups.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::time::{Sleep, sleep_until};

use super::socket::QuicSocket;

#[derive(Debug)]
pub(super) struct QuicRuntime;

impl Runtime for QuicRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(deadline.into()))))
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(task);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(QuicSocket(TokioRuntime.wrap_udp_socket(socket)?)))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    /// Drops the waker. quinn polls a timer after each reset.
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.0.set(sleep_until(deadline.into()));
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::IoSliceMut;

    use quinn::udp::RecvMeta;

    use super::*;

    #[tokio::test]
    async fn a_burst_of_datagrams_arrives_in_order_through_four_buffers() {
        const BURST: usize = 32;
        let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
        let (sender, socket) = (bind(), QuicRuntime.wrap_udp_socket(bind()).unwrap());
        for length in 1..=BURST {
            sender.send_to(&[1; BURST][..length], socket.local_addr().unwrap()).unwrap();
        }
        let (mut buffers, mut meta) = ([[0; BURST]; BURST], [RecvMeta::default(); BURST]);
        let mut lengths = Vec::new();
        while lengths.len() < BURST {
            let mut slices = buffers.each_mut().map(|buffer| IoSliceMut::new(buffer));
            let received = poll_fn(|context| socket.poll_recv(context, &mut slices, &mut meta));
            let count = received.await.unwrap();
            lengths.extend(meta[..count].iter().map(|one| one.len));
        }
        assert!(lengths.into_iter().eq(1..=BURST));
        assert_eq!(buffers[4..], [[0; BURST]; BURST - 4]);
    }
}
