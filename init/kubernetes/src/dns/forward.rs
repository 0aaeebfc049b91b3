//! Queries to the DNS servers of the machine, and the framing of DNS over TCP.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use rustix::net::netdevice::name_to_index;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::answer::Protocol;
use crate::spec::DNS_ADDRESSES;

pub(super) const PORT: u16 = 53;

/// Time limit for one server. Resolvers of pods wait for 5 s, and there are at most three servers.
const TIMEOUT: Duration = Duration::from_millis(1600);

/// Most servers, as in resolv.conf(5).
const MAX_SERVERS: usize = 3;

/// Largest datagram that is read, in bytes.
pub(super) const BUFFER: usize = 4096;

/// Returns the servers in a resolv.conf, without this one.
pub(super) fn servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let server =
        |line: &str| parse_server(line.strip_prefix("nameserver")?.split_whitespace().next()?);
    let all = resolv_conf.lines().filter_map(server);
    all.filter(|server| !DNS_ADDRESSES.contains(&server.ip())).take(MAX_SERVERS).collect()
}

/// Reads an address. A link-local one has the name or the index of its interface after a `%`.
fn parse_server(text: &str) -> Option<SocketAddr> {
    let Some((address, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, PORT));
    };
    let by_name = || name_to_index(UnixDatagram::unbound().ok()?, interface).ok();
    let index = interface.parse().ok().or_else(by_name)?;
    Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, index).into())
}

/// Returns the first server that has an answer, and the answer.
pub(super) async fn ask(
    servers: &[SocketAddr],
    query: &Message,
    protocol: Protocol,
) -> Option<(SocketAddr, Message)> {
    let bytes = query.to_vec().ok()?;
    for server in servers {
        if let Ok(Ok(answer)) = timeout(TIMEOUT, exchange(*server, &bytes, protocol)).await
            && let Ok(answer) = Message::from_vec(&answer)
            && (answer.metadata.id, &answer.queries) == (query.metadata.id, &query.queries)
            && [ResponseCode::NoError, ResponseCode::NXDomain]
                .contains(&answer.metadata.response_code)
        {
            return Some((*server, answer));
        }
    }
    None
}

async fn exchange(server: SocketAddr, query: &[u8], protocol: Protocol) -> io::Result<Vec<u8>> {
    if protocol == Protocol::Tcp {
        let mut stream = TcpStream::connect(server).await?;
        write_message(&mut stream, query).await?;
        return read_message(&mut stream).await;
    }
    // A new socket has a random port (RFC 5452).
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut answer = vec![0; BUFFER];
    let length = socket.recv(&mut answer).await?;
    answer.truncate(length);
    Ok(answer)
}

/// Reads a message after its length (RFC 1035, 4.2.2).
pub(super) async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

pub(super) async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
