//! Empties the queue of a destination into its socket, and reports a destination that takes nothing.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use muster_config::{LogEndpoint, LogTransport};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::queue::LineQueue;

/// Time limit to resolve the name and connect, and to write one line.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Time after which a new socket counts as working. Until then a proxy may close it, or ICMP refuse a datagram.
const PROBATION: Duration = Duration::from_millis(500);

/// Delay after a failure. Linux sends one ICMP error a second.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Age of a UDP socket at which the name is resolved again. A server that has moved may refuse nothing.
const MAX_UDP_AGE: Duration = Duration::from_mins(5);

/// Idle time after which TCP asks if the server is still there. Also the time limit for the server to acknowledge a line:
/// Linux would repeat it for 15 minutes.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// Largest payload of a datagram, in bytes.
const MAX_DATAGRAM: usize = 65_507;

/// Sends until the future is dropped.
pub(super) async fn run(to: &LogEndpoint, queue: &LineQueue) {
    loop {
        let Err(error) = send_on_new_socket(to, queue).await else { continue };
        // Only the first failure is logged: each line of the log is one more to send.
        if queue.status.problem.send_replace(Some(error.to_string())).is_none() {
            warn!(destination = %to, error = muster_types::error::chain(&error), "cannot send logs; retrying");
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns `Ok` if a socket that has worked must be replaced. Servers close idle connections.
async fn send_on_new_socket(to: &LogEndpoint, queue: &LineQueue) -> io::Result<()> {
    let mut socket = timeout(TIMEOUT, LogSocket::connect(to)).await.map_err(|_| silent())??;
    socket.prove(queue).await?;
    if queue.status.problem.send_replace(None).is_some() {
        info!(destination = %to, "sending logs again");
    }
    let opened = Instant::now();
    while to.transport == LogTransport::Tcp || opened.elapsed() < MAX_UDP_AGE {
        let line = tokio::select! {
            biased;
            error = socket.failure() => match error.kind() {
                io::ErrorKind::TimedOut => return Err(error),
                _ => None,
            },
            line = next_line(queue, to.transport) => Some(line),
        };
        let Some(line) = line else {
            // A refusal is the answer to a datagram, and perhaps to several.
            queue.count_dropped((to.transport == LogTransport::Udp).into());
            break;
        };
        if let Err(error) = socket.send(&line).await {
            queue.put_back(line);
            return Err(error);
        }
        queue.status.sent_lines.fetch_add(1, Relaxed);
    }
    Ok(())
}

/// Waits for the next line that the transport can carry. Cancel-safe.
async fn next_line(queue: &LineQueue, transport: LogTransport) -> Box<str> {
    loop {
        let line = queue.pop().await;
        if transport == LogTransport::Tcp || line.len() <= MAX_DATAGRAM {
            return line;
        }
        queue.count_dropped(1);
    }
}

fn silent() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {TIMEOUT:?}"))
}

enum LogSocket {
    Tcp(TcpStream),
    Udp(UdpSocket),
}

impl LogSocket {
    async fn connect(to: &LogEndpoint) -> io::Result<Self> {
        if to.transport == LogTransport::Tcp {
            let stream = TcpStream::connect(to.address.as_str()).await?;
            let options = SockRef::from(&stream);
            options.set_tcp_keepalive(
                &TcpKeepalive::new().with_time(KEEP_ALIVE).with_interval(TIMEOUT),
            )?;
            options.set_tcp_user_timeout(Some(KEEP_ALIVE))?;
            return Ok(Self::Tcp(stream));
        }
        // IPv4 first: no handshake shows which address of a name has the server.
        let server = lookup_host(to.address.as_str()).await?.min_by_key(SocketAddr::is_ipv6);
        let server = server.ok_or_else(|| io::Error::other("its name has no address"))?;
        let own: SocketAddr = if server.is_ipv6() {
            (Ipv6Addr::UNSPECIFIED, 0).into()
        } else {
            (Ipv4Addr::UNSPECIFIED, 0).into()
        };
        let socket = UdpSocket::bind(own).await?;
        socket.connect(server).await?;
        Ok(Self::Udp(socket))
    }

    /// Waits out [`PROBATION`]. Over UDP one line is the probe, and it is kept if it is refused.
    async fn prove(&mut self, queue: &LineQueue) -> io::Result<()> {
        let probe = match self {
            Self::Tcp(_) => None,
            Self::Udp(_) => Some(next_line(queue, LogTransport::Udp).await),
        };
        let outcome = async {
            if let Some(line) = &probe {
                self.send(line).await?;
            }
            timeout(PROBATION, self.failure()).await.map_or(Ok(()), Err)
        }
        .await;
        match probe {
            Some(line) if outcome.is_err() => queue.put_back(line),
            Some(_) => {
                queue.status.sent_lines.fetch_add(1, Relaxed);
            }
            None => {}
        }
        outcome
    }

    /// Sends one line: with a line feed over TCP, as one datagram over UDP.
    async fn send(&mut self, line: &str) -> io::Result<()> {
        let sending = async {
            match self {
                Self::Tcp(stream) => stream.write_all(format!("{line}\n").as_bytes()).await,
                Self::Udp(socket) => socket.send(line.as_bytes()).await.map(drop),
            }
        };
        timeout(TIMEOUT, sending).await.map_err(|_| silent())?
    }

    /// Waits until the server closes the connection, or refuses a datagram. Discards what it sends. Cancel-safe.
    async fn failure(&mut self) -> io::Error {
        let mut discarded = [0; 256];
        loop {
            let read = match self {
                Self::Tcp(stream) => match stream.read(&mut discarded).await {
                    Ok(0) => Err(io::Error::other("the server has closed the connection")),
                    other => other,
                },
                Self::Udp(socket) => socket.recv(&mut discarded).await,
            };
            if let Err(error) = read {
                return error;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncBufReadExt as _, BufReader};
    use tokio::net::TcpSocket;

    use super::*;

    /// Runs `check` while two lines are sent to this address.
    async fn while_sending(
        transport: LogTransport,
        address: SocketAddr,
        check: impl AsyncFnOnce(&LineQueue),
    ) {
        let to = LogEndpoint { transport, address: address.to_string() };
        let queue = LineQueue::new(Arc::default());
        queue.push("one".to_owned());
        queue.push("two".to_owned());
        tokio::select! {
            () = run(&to, &queue) => {}
            checked = timeout(Duration::from_mins(1), check(&queue)) => checked.unwrap(),
        }
    }

    async fn until_failing(queue: &LineQueue, is_failing: bool) {
        let mut problems = queue.status.problem.subscribe();
        problems.wait_for(|problem| problem.is_some() == is_failing).await.unwrap();
    }

    #[tokio::test]
    async fn lines_wait_for_a_tcp_server_that_is_down_or_closes_the_connection() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        while_sending(LogTransport::Tcp, socket.local_addr().unwrap(), async |queue| {
            until_failing(queue, true).await;
            let server = socket.listen(1).unwrap();
            drop(server.accept().await.unwrap());
            let mut lines = BufReader::new(server.accept().await.unwrap().0).lines();
            for expected in ["one", "two"] {
                assert_eq!(lines.next_line().await.unwrap().unwrap(), expected);
            }
            until_failing(queue, false).await;
            drop(lines);
            let mut lines = BufReader::new(server.accept().await.unwrap().0).lines();
            queue.push("three".to_owned());
            assert_eq!(lines.next_line().await.unwrap().unwrap(), "three");
            assert_eq!(queue.status.dropped_lines.load(Relaxed), 0);
        })
        .await;
    }

    #[tokio::test]
    async fn lines_wait_for_a_udp_server_that_refuses_them_and_a_huge_one_is_counted() {
        // Connected to itself, it keeps its port and refuses every other sender.
        let server = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = server.local_addr().unwrap();
        server.connect(address).await.unwrap();
        while_sending(LogTransport::Udp, address, async |queue| {
            until_failing(queue, true).await;
            drop(server);
            let server = UdpSocket::bind(address).await.unwrap();
            queue.push("x".repeat(MAX_DATAGRAM + 1));
            queue.push("three".to_owned());
            let mut buffer = [0; 16];
            for expected in ["one", "two", "three"] {
                let length = server.recv(&mut buffer).await.unwrap();
                assert_eq!(&buffer[..length], expected.as_bytes());
            }
            until_failing(queue, false).await;
            assert_eq!(queue.status.dropped_lines.load(Relaxed), 1);
        })
        .await;
    }
}
