//! Probes of other machines, sent by this node for an operator. Slow and few, so that they are no tool for
//! an attack.

mod icmp;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use muster_messages::operator as wire;
use muster_messages::operator::probe_reply::Outcome;
use muster_messages::operator::probe_request::Kind;
use muster_services::BoxStream;
use muster_types::address::is_one_machine;
use muster_types::limits::MAX_DNS_NAME;
use muster_types::text::sanitize;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use icmp::Pinger;

/// Time for an answer, and from one attempt to the next.
const INTERVAL: Duration = Duration::from_secs(1);

/// Most attempts of one call.
const MAX_COUNT: u32 = 100;

/// Calls at a time, of all operators.
const MAX_PROBES: usize = 4;

/// Permits of running probes.
#[derive(Debug, Clone)]
pub(super) struct ProbeLimiter(Arc<Semaphore>);

impl Default for ProbeLimiter {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_PROBES)))
    }
}

/// A probe that is running.
struct Probe {
    kind: Kind,
    target: SocketAddr,
    pinger: Option<Pinger>,
    attempt: u32,
    count: u32,
    next: Instant,
    _permit: OwnedSemaphorePermit,
}

impl ProbeLimiter {
    /// Runs the probe that the request describes, as far as its replies are taken.
    pub(super) async fn run(
        &self,
        request: wire::ProbeRequest,
    ) -> Result<BoxStream<wire::ProbeReply>, Status> {
        let permit = Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(format!(
                "this node runs {MAX_PROBES} probes; try again soon"
            ))
        })?;
        let (kind, port) = check(&request)?;
        let begun = Instant::now();
        let addresses = resolve(&request.host, port).await?;
        if kind == Kind::Resolve {
            let time_us = micros(begun.elapsed());
            let reply = move |(attempt, address): (u32, SocketAddr)| {
                let (address, outcome) = (address.ip().to_string(), Outcome::Answered.into());
                Ok(wire::ProbeReply { address, attempt, outcome, time_us, ..Default::default() })
            };
            return Ok(Box::pin(stream::iter((1..).zip(addresses).map(reply))));
        }
        let probe = Probe {
            kind,
            target: addresses[0],
            pinger: None,
            attempt: 0,
            count: request.count.max(1),
            next: begun,
            _permit: permit,
        };
        Ok(Box::pin(stream::unfold(probe, Probe::next)))
    }
}

/// Checks a request. Returns its kind and port.
pub(super) fn check(request: &wire::ProbeRequest) -> Result<(Kind, u16), Status> {
    let invalid = |why: String| Err(Status::invalid_argument(why));
    let kind = request.kind();
    let port = u16::try_from(request.port).unwrap_or(0);
    let needs_port = matches!(kind, Kind::Tcp | Kind::Udp);
    match kind {
        Kind::Unspecified => return invalid("the request names no kind of probe".to_owned()),
        _ if needs_port && port == 0 => {
            return invalid(format!("{} is no port: 1 to 65535", request.port));
        }
        _ => {}
    }
    if request.count > MAX_COUNT {
        return invalid(format!("{} attempts are too many: at most {MAX_COUNT}", request.count));
    }
    let name = request.host.strip_suffix('.').unwrap_or(&request.host);
    if request.host.is_empty() || name.len() > MAX_DNS_NAME {
        return invalid(format!("{:?} is no host", sanitize(&request.host)));
    }
    Ok((kind, port))
}

/// Returns the addresses of a host; at least one, and none of a group of machines.
async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, Status> {
    let shown = sanitize(host);
    let found = match host.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::new(ip, port)],
        Err(_) => timeout(2 * INTERVAL, lookup_host((host, port)))
            .await
            .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")))
            .map_err(|error| {
                Status::failed_precondition(format!("cannot resolve {shown}: {error}"))
            })?
            .collect(),
    };
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for address in found.into_iter().filter(|address| is_one_machine(address.ip())) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if addresses.is_empty() {
        let why = format!("{shown} has no address of a single machine");
        return Err(Status::failed_precondition(why));
    }
    Ok(addresses)
}

impl Probe {
    async fn next(mut self) -> Option<(Result<wire::ProbeReply, Status>, Self)> {
        if self.attempt == self.count {
            return None;
        }
        sleep_until(self.next).await;
        self.next = Instant::now() + INTERVAL;
        self.attempt += 1;
        let begun = Instant::now();
        let mut reply = wire::ProbeReply {
            address: self.target.ip().to_string(),
            attempt: self.attempt,
            ..Default::default()
        };
        let outcome = match self.kind {
            Kind::Tcp => {
                within(TcpStream::connect(self.target)).await.map(|answer| answer.map(drop))
            }
            Kind::Udp => within(send_datagram(self.target)).await,
            Kind::PathMtu => {
                self.count = self.attempt;
                self.path_mtu().await.map(|mtu| mtu.map(|mtu| reply.mtu = mtu))
            }
            _ => self.ping().await,
        };
        reply.time_us = micros(begun.elapsed());
        let outcome = match outcome {
            Ok(Some(())) => Outcome::Answered,
            Ok(None) => Outcome::NoAnswer,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Outcome::Refused,
            Err(error) => {
                reply.error = error.to_string();
                Outcome::Failed
            }
        };
        reply.outcome = outcome.into();
        Some((Ok(reply), self))
    }

    /// Returns the socket for ICMP, which opens at the first use.
    fn pinger(&mut self) -> io::Result<&mut Pinger> {
        if self.pinger.is_none() {
            self.pinger = Some(Pinger::open(self.target.ip())?);
        }
        self.pinger.as_mut().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    async fn ping(&mut self) -> io::Result<Option<()>> {
        let attempt = self.attempt;
        let pinger = self.pinger()?;
        pinger.send(attempt, icmp::DEFAULT_SIZE).await?;
        // An answer to an earlier request may come late.
        let answered = async {
            while pinger.answered().await? != attempt {}
            Ok(())
        };
        within(answered).await
    }

    async fn path_mtu(&mut self) -> io::Result<Option<u32>> {
        icmp::path_mtu(self.pinger()?).await
    }
}

/// Waits for an answer, but not for long. `None` without one.
async fn within<T>(answer: impl Future<Output = io::Result<T>>) -> io::Result<Option<T>> {
    timeout(INTERVAL, answer).await.map_or(Ok(None), |answer| answer.map(Some))
}

/// Sends an empty datagram and waits for any answer.
async fn send_datagram(target: SocketAddr) -> io::Result<()> {
    let local: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((local, 0)).await?;
    socket.connect(target).await?;
    socket.send(&[]).await?;
    socket.recv(&mut [0; 1]).await.map(drop)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;
    use tokio::net::TcpListener;

    use super::*;

    async fn probe(kind: Kind, host: &str, port: u16) -> Result<Vec<wire::ProbeReply>, Status> {
        let (kind, host, port) = (kind.into(), host.to_owned(), port.into());
        let request = wire::ProbeRequest { kind, host, port, count: 1 };
        ProbeLimiter::default().run(request).await?.try_collect().await
    }

    #[tokio::test]
    async fn a_port_answers_refuses_or_is_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let open = probe(Kind::Tcp, "127.0.0.1", port).await.unwrap();
        assert_eq!((open.len(), open[0].outcome()), (1, Outcome::Answered));
        drop(listener);
        let closed = probe(Kind::Tcp, "127.0.0.1", port).await.unwrap();
        assert_eq!(closed[0].outcome(), Outcome::Refused);
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let port = silent.local_addr().unwrap().port();
        let unanswered = probe(Kind::Udp, "127.0.0.1", port).await.unwrap();
        assert_eq!(unanswered[0].outcome(), Outcome::NoAnswer);
        drop(silent);
        let closed = probe(Kind::Udp, "127.0.0.1", port).await.unwrap();
        assert_eq!(closed[0].outcome(), Outcome::Refused);
    }

    #[tokio::test]
    async fn names_are_resolved_and_groups_of_machines_refused() {
        let found = probe(Kind::Resolve, "localhost", 0).await.unwrap();
        assert!(found.iter().any(|reply| reply.address == "127.0.0.1"), "{found:?}");
        for group in ["255.255.255.255", "224.0.0.1", "ff02::1", "0.0.0.0"] {
            let status = probe(Kind::Ping, group, 0).await.unwrap_err();
            assert!(status.message().contains("single machine"), "{status}");
        }
        assert!(probe(Kind::Tcp, "127.0.0.1", 0).await.is_err());
        assert!(probe(Kind::Ping, "", 0).await.is_err());
    }

    #[tokio::test]
    async fn only_a_few_probes_run_at_a_time() {
        let limiter = ProbeLimiter::default();
        let request = wire::ProbeRequest {
            kind: Kind::Udp.into(),
            host: "127.0.0.1".to_owned(),
            port: 9,
            count: 100,
        };
        let mut running = Vec::new();
        for _ in 0..MAX_PROBES {
            running.push(limiter.run(request.clone()).await.unwrap());
        }
        assert!(limiter.run(request.clone()).await.is_err());
        drop(running);
        assert!(limiter.run(request).await.is_ok());
    }
}
