//! Connections between real pods, directly and through Services, next to the verdicts of the evaluator.

use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use muster_tests::lab::Lab;
use muster_tests::pods::LabPod;
use serde_json::Value;
use tokio::time::timeout;

use super::evaluator::{Flow, Objects, addresses};

/// The ports that each pod serves.
pub(super) const PORTS: [(&str, u16); 3] = [("TCP", 80), ("TCP", 81), ("UDP", 80)];

/// Time after which a connection counts as denied. A matrix that is wrong is tried again.
pub(super) const TIMEOUT: Duration = Duration::from_millis(400);

/// A pod with its servers and its Service.
pub(super) struct Member {
    pub(super) pod: LabPod,
    pub(super) addresses: Vec<IpAddr>,
    service: IpAddr,
    listeners: [TcpListener; 2],
    datagrams: UdpSocket,
}

impl Member {
    pub(super) fn serve(lab: &Lab, object: &Value, service: IpAddr) -> Result<Self> {
        let pod = LabPod::find(lab, object["metadata"]["name"].as_str().context("no name")?)?;
        let addresses: Vec<_> = addresses(object).collect();
        ensure!(!addresses.is_empty(), "{object}");
        let (listeners, datagrams) = pod.inside(|| {
            Ok((
                [TcpListener::bind("[::]:80")?, TcpListener::bind("[::]:81")?],
                UdpSocket::bind("[::]:80")?,
            ))
        })?;
        listeners.iter().try_for_each(|listener| listener.set_nonblocking(true))?;
        datagrams.set_nonblocking(true)?;
        Ok(Self { pod, addresses, service, listeners, datagrams })
    }

    /// Returns each flow to a member, with the address that is dialled for it.
    fn flows(&self, members: &[Self]) -> Vec<(Flow, IpAddr)> {
        let mut flows = Vec::new();
        for target in members {
            let direct = target.addresses.iter().map(|address| (*address, *address));
            for (to, dialled) in direct.chain([(target.addresses[0], target.service)]) {
                let from = self.addresses[usize::from(to.is_ipv6())];
                flows.extend(
                    PORTS.map(|(protocol, port)| (Flow { from, to, protocol, port }, dialled)),
                );
            }
        }
        flows
    }

    /// Returns the datagrams that have arrived, and empties the queues of connections.
    fn drain(&self) -> Vec<String> {
        for listener in &self.listeners {
            while listener.accept().is_ok() {}
        }
        let mut buffer = [0; 256];
        let next = || {
            let length = self.datagrams.recv(&mut buffer).ok()?;
            Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
        };
        std::iter::from_fn(next).collect()
    }
}

/// Fails unless exactly the allowed flows work. Returns the number of the denied ones.
pub(super) fn compare(members: &[Member], objects: &Objects) -> Result<usize> {
    let (mut wrong, mut denied) = (Vec::new(), 0);
    for member in members {
        let flows = member.flows(members);
        let connected = member.pod.inside(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime
                .block_on(join_all(flows.iter().map(dial)))
                .into_iter()
                .collect::<Result<Vec<_>>>()
        })?;
        let datagrams: Vec<_> = members.iter().flat_map(Member::drain).collect();
        for (probe, is_connected) in flows.iter().zip(connected) {
            let works = is_connected || datagrams.contains(&format!("{probe:?}"));
            denied += usize::from(!works);
            wrong.extend(
                (works != objects.allows(probe.0)).then(|| format!("{probe:?} works: {works}")),
            );
        }
    }
    ensure!(wrong.is_empty(), "{wrong:#?}\n{}", Value::from(objects.policies.clone()));
    Ok(denied)
}

/// Returns true if TCP connects. Over UDP it sends the name of the probe.
async fn dial(probe: &(Flow, IpAddr)) -> Result<bool> {
    let address = SocketAddr::new(probe.1, probe.0.port);
    if probe.0.protocol == "UDP" {
        UdpSocket::bind((probe.0.from, 0))?.send_to(format!("{probe:?}").as_bytes(), address)?;
        return Ok(false);
    }
    Ok(timeout(TIMEOUT, tokio::net::TcpStream::connect(address))
        .await
        .is_ok_and(|stream| stream.is_ok()))
}
