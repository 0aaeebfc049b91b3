//! A UDP socket that uses few of quinn's receive buffers.
//!
//! quinn has 32 buffers of 92 KiB, each for up to 64 coalesced packets. A page that was used once stays resident.
//! So one release or one large view could cost a node 2.9 MiB until it restarts.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// Buffers that one system call fills: 368 KiB. quinn repeats the call for further packets.
const RECEIVE_BATCH: usize = 4;

#[derive(Debug)]
pub(super) struct QuicSocket(pub(super) Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for QuicSocket {
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = buffers.len().min(RECEIVE_BATCH);
        self.0.poll_recv(context, &mut buffers[..count], meta)
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}
