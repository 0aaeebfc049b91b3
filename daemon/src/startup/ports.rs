//! The two ports of a node, UDP and TCP. A port may be busy for a moment, because it can lie in the
//! range of outgoing connections: waits for it, and reports that. Checks nothing at `--check`; see
//! [`crate::startup::prepare`].

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use muster_messages::operator::socket::Protocol;
use muster_transport::endpoint::{BindError, Endpoint, EndpointOptions, EndpointTask};
use muster_types::backoff::Backoff;
use muster_types::error::chain;
use tokio::net::TcpListener;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::process::fatal::FatalError;
use crate::process::service_status::ServiceStatus;
use crate::status::StatusWriter;

/// Interval of the attempts to bind a busy port. An attempt costs two system calls.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Interval after which a busy port is logged again. It doubles each time.
const LOG_INTERVAL: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(10));

/// Opens the QUIC endpoint. Waits while its port is busy. Cancel-safe.
pub async fn open_endpoint(
    bind: impl Fn() -> EndpointOptions + Send,
) -> Result<(Endpoint, EndpointTask), FatalError> {
    let mut busy = BusyPort::new("UDP", bind().address);
    loop {
        let error = match Endpoint::bind(bind()) {
            Ok(opened) => {
                busy.on_bound();
                return Ok(opened);
            }
            Err(error @ BindError::InUse(_)) => chain(&error),
            Err(error) => return Err(FatalError::start("open the QUIC endpoint", error)),
        };
        if busy.on_busy(&error).await {
            let condition = format!("UDP {}, which is held by {}", busy.address, busy.holder);
            ServiceStatus::Outside(condition).publish();
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The TCP port for operators. The node does not depend on it: other nodes reach it over QUIC.
#[derive(Debug)]
pub struct OperatorPort {
    address: SocketAddr,
    listener: OnceCell<TcpListener>,
    /// Shows that the port is busy.
    status: StatusWriter,
}

impl OperatorPort {
    /// Binds the port. A busy one is no error: [`Self::listener`] waits for it.
    pub async fn open(address: SocketAddr, status: StatusWriter) -> Result<Self, FatalError> {
        let listener = match TcpListener::bind(address).await {
            Ok(listener) => OnceCell::new_with(Some(listener)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => OnceCell::new(),
            Err(error) => return Err(FatalError::start("listen for operators", error)),
        };
        Ok(Self { address, listener, status })
    }

    /// Returns the listener. Waits while the port is busy, and shows that in the status.
    pub async fn listener(&self) -> &TcpListener {
        self.listener.get_or_init(|| self.bind()).await
    }

    /// Like [`Self::listener`], for the one that serves it.
    pub async fn into_listener(self) -> TcpListener {
        self.listener().await;
        self.listener.into_inner().expect("the listener was just bound")
    }

    /// Retries after any error: what the first attempt found was a busy port.
    async fn bind(&self) -> TcpListener {
        let mut busy = BusyPort::new("TCP", self.address);
        loop {
            match TcpListener::bind(self.address).await {
                Ok(listener) => {
                    self.status.set_port_problem(None);
                    busy.on_bound();
                    return listener;
                }
                Err(error) => {
                    let error = chain(&error);
                    busy.on_busy(&error).await;
                    self.status.set_port_problem(Some(format!(
                        "TCP {}: {error}; held by {}; {} shows more",
                        self.address,
                        busy.holder,
                        show_command(self.address)
                    )));
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns the command that shows the program behind a port.
pub fn show_command(address: SocketAddr) -> String {
    format!("`ss -apn 'sport = {}'`", address.port())
}

/// Describes the holder of a busy port. Blocks: it lists the open files of all processes.
pub fn holder_of(protocol: &str, address: SocketAddr) -> String {
    let protocol = if protocol == "UDP" { Protocol::Udp } else { Protocol::Tcp };
    // The kernel does not list a TCP socket that is only bound.
    muster_machine::port_holder(protocol, address).unwrap_or_else(|| "an unknown socket".to_owned())
}

/// Log of one busy port: at once, then at growing intervals.
struct BusyPort {
    protocol: &'static str,
    address: SocketAddr,
    /// The holder at the time of the last line.
    holder: String,
    intervals: LogIntervals,
}

/// Intervals at which a condition that lasts is logged.
#[derive(Debug, Default)]
struct LogIntervals {
    /// Time of the next line and the interval after it. `None` before the first line.
    next: Option<(Instant, Duration)>,
}

impl LogIntervals {
    /// Returns true if a line is due now. The next one is due after a longer interval.
    fn is_due(&mut self, now: Instant) -> bool {
        let (at, interval) = self.next.unwrap_or((now, LOG_INTERVAL.first));
        let is_due = now >= at;
        if is_due {
            self.next = Some((now + interval, LOG_INTERVAL.after(interval)));
        }
        is_due
    }
}

impl BusyPort {
    fn new(protocol: &'static str, address: SocketAddr) -> Self {
        Self { protocol, address, holder: String::new(), intervals: LogIntervals::default() }
    }

    /// Returns true if it has looked up the holder again.
    async fn on_busy(&mut self, error: &str) -> bool {
        let is_due = self.intervals.is_due(Instant::now());
        if is_due {
            let (protocol, address, show) =
                (self.protocol, self.address, show_command(self.address));
            let lookup = tokio::task::spawn_blocking(move || holder_of(protocol, address));
            self.holder = lookup.await.unwrap_or_default();
            warn!(
                %protocol, %address, error, holder = self.holder.as_str(), %show,
                "port in use; waiting until it is free"
            );
        }
        is_due
    }

    fn on_bound(&self) {
        if self.intervals.next.is_some() {
            info!(protocol = %self.protocol, address = %self.address, "port is free again");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::sync::Arc;

    use muster_pki::identity::IdentityKey;
    use tokio::time::timeout;

    use super::*;

    const SOON: Duration = Duration::from_secs(10);

    /// An outgoing connection held port 50000 for a moment, and musterd exited with 78.
    #[tokio::test]
    async fn a_busy_tcp_port_is_shown_and_taken_once_it_is_free() {
        let holder = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = holder.local_addr().unwrap();
        let status = StatusWriter::new(None, Vec::new());
        let mut reader = status.reader();
        let port = OperatorPort::open(address, status).await.unwrap();
        let listener = port.into_listener();
        tokio::pin!(listener);
        let shown = async {
            loop {
                reader.changed().await.unwrap();
                if let Some(problem) = reader.get_and_update(|node| node.port_problem.clone()) {
                    return problem;
                }
            }
        };
        let problem = tokio::select! {
            problem = timeout(SOON, shown) => problem.unwrap(),
            _ = &mut listener => panic!("it was bound twice"),
        };
        assert!(problem.contains(&format!("TCP {address}")), "{problem}");
        assert!(problem.contains("(pid ") && problem.contains("state listen"), "{problem}");
        drop(holder);
        let listener = timeout(SOON, listener).await.unwrap();
        assert_eq!(listener.local_addr().unwrap(), address);
        assert_eq!(reader.get(|node| node.port_problem.clone()), None);
    }

    #[tokio::test]
    async fn a_busy_udp_port_is_taken_once_it_is_free() {
        let holder = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = holder.local_addr().unwrap();
        let identity = Arc::new(IdentityKey::generate());
        let (_sender, trust) = tokio::sync::watch::channel(Arc::default());
        let bind =
            || EndpointOptions { address, identity: Arc::clone(&identity), trust: trust.clone() };
        let opened = open_endpoint(bind);
        tokio::pin!(opened);
        assert!(timeout(RETRY_INTERVAL * 2, &mut opened).await.is_err(), "it was bound twice");
        drop(holder);
        let (endpoint, _task) = timeout(SOON, opened).await.unwrap().unwrap();
        assert_eq!(endpoint.local_address().unwrap(), address);
    }

    #[tokio::test]
    async fn an_address_of_another_machine_is_not_waited_for() {
        let status = StatusWriter::new(None, Vec::new());
        let opened = OperatorPort::open("192.0.2.1:50000".parse().unwrap(), status).await;
        assert!(matches!(opened, Err(FatalError::Start { .. })), "{opened:?}");
    }

    #[test]
    fn a_port_that_stays_busy_is_logged_less_and_less_often() {
        let mut intervals = LogIntervals::default();
        let start = Instant::now();
        let hour = (0..3600).map(|second| start + Duration::from_secs(second));
        let logged = hour.filter(|now| intervals.is_due(*now)).count();
        assert!((10..=14).contains(&logged), "{logged}");
    }
}
