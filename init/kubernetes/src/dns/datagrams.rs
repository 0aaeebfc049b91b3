//! The server's UDP socket, for a thread that blocks on it.
//!
//! In the runtime, each query and each reply would also wake an idle thread through epoll. Queries would wait behind
//! other tasks, and a flood of them would delay those.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::net::{RecvFlags, SendFlags, recvfrom, sendto};

#[derive(Debug)]
pub(super) struct DatagramSocket {
    socket: UdpSocket,
    is_closed: AtomicBool,
    /// Wakes the reader. A shutdown of the socket would last into the next `musterd`.
    closing: OwnedFd,
}

/// Ends [`DatagramSocket::receive`] when it is dropped.
#[derive(Debug)]
pub(super) struct CloseGuard<'a>(&'a DatagramSocket);

impl DatagramSocket {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        let closing = eventfd(0, EventfdFlags::CLOEXEC)?;
        Ok(Self { socket, is_closed: AtomicBool::new(false), closing })
    }

    pub(super) const fn close_on_drop(&self) -> CloseGuard<'_> {
        CloseGuard(self)
    }

    /// Blocks until a datagram arrives, and returns its length and its source. `None` once the socket is closed.
    pub(super) fn receive(&self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        while !self.is_closed.load(SeqCst) {
            if let Ok((length, _, Some(source))) =
                recvfrom(&self.socket, &mut *buffer, RecvFlags::DONTWAIT)
                && let Ok(source) = source.try_into()
            {
                return Some((length, source));
            }
            let both = [self.socket.as_fd(), self.closing.as_fd()];
            // After a signal the loop waits again.
            poll(&mut both.map(|one| PollFd::from_borrowed_fd(one, PollFlags::IN)), None).ok();
        }
        None
    }

    /// Never blocks. A datagram that the kernel does not take is lost, and its client asks again.
    pub(super) fn send(&self, bytes: &[u8], to: SocketAddr) {
        sendto(&self.socket, bytes, SendFlags::DONTWAIT, &to).ok();
    }
}

impl AsFd for DatagramSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for CloseGuard<'_> {
    fn drop(&mut self) {
        self.0.is_closed.store(true, SeqCst);
        // It fails only if the counter is full.
        rustix::io::write(&self.0.closing, &1_u64.to_ne_bytes()).ok();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Otherwise `musterd` would wait for that thread when it stops.
    #[test]
    fn a_reader_gets_datagrams_until_the_guard_is_dropped() {
        let socket = DatagramSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
        let (address, (sender, received)) = (socket.socket.local_addr().unwrap(), mpsc::channel());
        std::thread::scope(|scope| {
            let _guard = socket.close_on_drop();
            scope.spawn(|| {
                while let Some(datagram) = socket.receive(&mut [0; 8]) {
                    sender.send(datagram).unwrap();
                }
            });
            socket.send(b"abc", address);
            assert_eq!(received.recv().unwrap(), (3, address));
            // The reader blocks again meanwhile.
            assert!(received.recv_timeout(std::time::Duration::from_millis(50)).is_err());
        });
    }
}
