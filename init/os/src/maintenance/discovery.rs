//! The search for machines on a link: a broadcast, and a datagram from each. Nothing in it is proven.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::thread::sleep;
use std::time::{Duration, Instant};

use if_addrs::IfAddr;
use serde::{Deserialize, Serialize};

use super::PORT;
use crate::run::read_text;
use crate::status::StateCode;

const QUESTION: &[u8] = b"muster-os discover 1";

/// Bytes of a question. No answer is longer, so a forged sender amplifies nothing.
const SIZE: usize = 512;

/// Interval at which the question is repeated, and at which the sockets are read.
const REPEAT: Duration = Duration::from_millis(700);
const POLL: Duration = Duration::from_millis(20);

/// Machines of one search.
const MAX_MACHINES: usize = 4096;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Announcement {
    /// The same at all addresses of a machine.
    pub boot_id: String,
    pub name: String,
    /// Empty without a configuration.
    pub cluster: String,
    /// The port of `musterd`; 0 unless that has been started.
    pub port: u16,
    pub is_in_maintenance: bool,
    pub state_code: StateCode,
}

/// Answers the next question.
pub fn answer(socket: &UdpSocket, announcement: impl FnOnce() -> Announcement) -> io::Result<()> {
    let mut question = [0; SIZE];
    let (length, from) = socket.recv_from(&mut question)?;
    if length == SIZE && question.starts_with(QUESTION) {
        socket.send_to(&serde_json::to_vec(&announcement())?, from)?;
    }
    Ok(())
}

/// Returns the broadcast address of each IPv4 network of this machine, and that of all nodes on each IPv6 link.
pub fn local_links() -> Vec<SocketAddr> {
    let all =
        if_addrs::get_if_addrs().unwrap_or_default().into_iter().filter(|one| !one.is_loopback());
    let v4 = all.filter_map(|one| match one.addr {
        IfAddr::V4(own) if own.prefixlen < 31 => {
            Some(SocketAddr::from((own.ip | !own.netmask, PORT)))
        }
        IfAddr::V4(_) | IfAddr::V6(_) => None,
    });
    // Without DHCP, a machine has only its link-local address. The columns: address, index of the link, more.
    let table = read_text("/proc/net/if_inet6");
    let v6 = table.lines().filter(|line| line.starts_with("fe80")).filter_map(|line| {
        let index = u32::from_str_radix(line.split_whitespace().nth(1)?, 16).ok()?;
        Some(SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), PORT, 0, index).into())
    });
    v4.chain(v6).collect()
}

/// Asks at these addresses for a while. Returns each machine once, at an IPv4 address if it has one.
pub fn search(
    targets: &[SocketAddr],
    duration: Duration,
) -> io::Result<Vec<(SocketAddr, Announcement)>> {
    let v4 = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    v4.set_broadcast(true)?;
    let sockets: Vec<_> =
        [v4].into_iter().chain(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))).collect();
    sockets.iter().try_for_each(|socket| socket.set_nonblocking(true))?;
    let (mut question, mut reply) = (QUESTION.to_vec(), [0; SIZE]);
    question.resize(SIZE, 0);
    let (end, mut next) = (Instant::now() + duration, Instant::now());
    let mut found: BTreeMap<String, (SocketAddr, Announcement)> = BTreeMap::new();
    while Instant::now() < end {
        if Instant::now() >= next {
            next += REPEAT;
            for target in targets {
                // A link may be down.
                sockets
                    .get(usize::from(target.is_ipv6()))
                    .and_then(|socket| socket.send_to(&question, target).ok());
            }
        }
        let received = sockets.iter().filter_map(|socket| {
            let (length, from) = socket.recv_from(&mut reply).ok()?;
            Some((from, serde_json::from_slice::<Announcement>(&reply[..length]).ok()?))
        });
        let received: Vec<_> = received.collect();
        if received.is_empty() {
            sleep(POLL);
        }
        for (from, machine) in received {
            if found.len() < MAX_MACHINES
                && (from.is_ipv4() || !found.contains_key(&machine.boot_id))
            {
                found.insert(machine.boot_id.clone(), (from, machine));
            }
        }
    }
    let mut found: Vec<_> = found.into_values().collect();
    found.sort_by_key(|(address, _)| *address);
    Ok(found)
}
