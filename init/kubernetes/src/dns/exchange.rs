//! One query to one other server, and the framing of DNS over TCP.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::decode::decode;
use super::encode::encode;

/// Interval at which a datagram without an answer is repeated.
const RESEND_INTERVAL: Duration = Duration::from_millis(1600);

/// The protocol that a query arrives on, and is forwarded on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Protocol {
    Udp,
    Tcp,
}

/// A question for another server, with all that its answer depends on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct UpstreamQuery {
    pub(super) query: Query,
    pub(super) protocol: Protocol,
    /// The size of a datagram that is offered, in bytes.
    pub(super) size: u16,
    pub(super) dnssec_ok: bool,
    pub(super) authentic_data: bool,
    pub(super) checking_disabled: bool,
}

impl UpstreamQuery {
    /// Returns a query over UDP without flags.
    pub(super) fn plain(query: Query) -> Self {
        Self {
            query,
            protocol: Protocol::Udp,
            size: 1232,
            dnssec_ok: false,
            authentic_data: false,
            checking_disabled: false,
        }
    }

    /// Asks a server, for as long as it takes. Repeats the query without EDNS if the server lacks that (RFC 6891, 7).
    pub(super) async fn send(&self, server: SocketAddr) -> io::Result<Message> {
        // It has a random id, not the client's.
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.metadata.authentic_data = self.authentic_data;
        request.metadata.checking_disabled = self.checking_disabled;
        request.add_query(self.query.clone());
        request.edns.insert(Edns::new()).set_max_payload(self.size).set_dnssec_ok(self.dnssec_ok);
        loop {
            let answer = exchange(server, &request, self.protocol).await?;
            let code = answer.metadata.response_code;
            let lacks_edns = answer.edns.is_none()
                && [ResponseCode::FormErr, ResponseCode::NotImp].contains(&code);
            if !lacks_edns || request.edns.take().is_none() {
                return Ok(answer);
            }
        }
    }
}

/// Returns true for an answer about the name, as opposed to one about the server.
pub(super) fn is_conclusive(answer: &Message) -> bool {
    [ResponseCode::NoError, ResponseCode::NXDomain].contains(&answer.metadata.response_code)
}

async fn exchange(
    server: SocketAddr,
    request: &Message,
    protocol: Protocol,
) -> io::Result<Message> {
    let bytes = encode(request, u16::MAX).ok_or(io::ErrorKind::InvalidInput)?;
    if protocol == Protocol::Tcp {
        let mut stream = TcpStream::connect(server).await?;
        write_message(&mut stream, &bytes).await?;
        let answer = answer_to(request, &read_message(&mut stream).await?);
        return Ok(answer.ok_or(io::ErrorKind::InvalidData)?);
    }
    // A new socket has a random port (RFC 5452).
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    loop {
        socket.send(&bytes).await?;
        if let Ok(answer) = timeout(RESEND_INTERVAL, receive(&socket, request)).await {
            return answer;
        }
    }
}

/// Ignores datagrams that are no answer to the request.
async fn receive(socket: &UdpSocket, request: &Message) -> io::Result<Message> {
    loop {
        // Some servers exceed the offered size. The large buffer exists only once there is a datagram.
        socket.peek_sender().await?;
        let mut bytes = Vec::with_capacity(u16::MAX.into());
        socket.recv_buf(&mut bytes).await?;
        if let Some(answer) = answer_to(request, &bytes) {
            return Ok(answer);
        }
    }
}

/// An error or a truncated answer may lack the question.
fn answer_to(request: &Message, bytes: &[u8]) -> Option<Message> {
    decode(bytes).filter(|answer| {
        let is_bare = answer.queries.is_empty() && answer.all_sections().next().is_none();
        answer.metadata.message_type == MessageType::Response
            && answer.metadata.id == request.metadata.id
            && (answer.queries == request.queries
                || is_bare && (answer.metadata.truncation || !is_conclusive(answer)))
    })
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
