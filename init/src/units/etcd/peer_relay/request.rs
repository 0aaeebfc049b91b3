//! Requests of etcd to the relay: `CONNECT`, as Go's HTTP client sends it to a proxy.

#[cfg(test)]
mod fuzz;

use std::io;
use std::net::SocketAddr;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::{BASE64, HEXLOWER};
use muster_types::NodeName;
use zeroize::Zeroizing;

/// Largest request in bytes: etcd's has about 200.
pub(super) const MAX_REQUEST: usize = 1024;

/// Largest number of header fields: etcd sends three.
const MAX_FIELDS: usize = 16;

/// Name in the credential. It has no meaning, but a URL needs one.
const USER: &str = "etcd";

/// Credential by which the relay recognises this node's etcd. Other programs of the machine could
/// otherwise take all of its connections.
#[derive(Clone)]
pub(super) struct Password(pub(super) Zeroizing<String>);

impl Password {
    pub(super) fn generate() -> Self {
        Self(Zeroizing::new(HEXLOWER.encode(&rand::random::<[u8; 16]>())))
    }

    /// URL of the relay at `address`, with this credential.
    pub(super) fn url(&self, address: SocketAddr) -> String {
        format!("http://{USER}:{}@{address}", *self.0)
    }

    /// Value of the header field `Proxy-Authorization` (RFC 7617).
    fn field(&self) -> Zeroizing<String> {
        let credential = Zeroizing::new(format!("{USER}:{}", *self.0));
        Zeroizing::new(format!("Basic {}", BASE64.encode(credential.as_bytes())))
    }

    /// Compares digests, so that the time it takes says nothing about the password.
    fn is_proved_by(&self, field: &[u8]) -> bool {
        let digest = |field| digest(&SHA256, field);
        digest(field).as_ref() == digest(self.field().as_bytes()).as_ref()
    }
}

/// Reason to refuse a connection, as HTTP status and text. etcd logs the text.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("400 not a request for a connection")]
    Malformed,
    #[error("407 only for this node's etcd")]
    Unauthorized,
    #[error("404 no etcd member has this peer URL")]
    UnknownPeer,
    #[error("409 {0} has another history than this node; see the log of musterd")]
    OtherHistory(NodeName),
    #[error("503 {0} has not compared its history with this node's; see the log of musterd")]
    NotCompared(NodeName),
    #[error("502 cannot connect to {name} at {address}: {source}")]
    Unreachable { name: NodeName, address: SocketAddr, source: io::Error },
}

/// Returns the requested peer, by the host and port of its URL. `None` if the request is not
/// complete yet.
pub(super) fn parse(bytes: &[u8], password: &Password) -> Result<Option<SocketAddr>, Refusal> {
    let mut fields = [httparse::EMPTY_HEADER; MAX_FIELDS];
    let mut request = httparse::Request::new(&mut fields);
    let parsed = request.parse(bytes).map_err(|_| Refusal::Malformed)?;
    let httparse::Status::Complete(length) = parsed else { return Ok(None) };
    // Authorised first: another program learns nothing.
    let mut fields = request.headers.iter();
    let field = fields.find(|field| field.name.eq_ignore_ascii_case("Proxy-Authorization"));
    if !field.is_some_and(|field| password.is_proved_by(field.value)) {
        return Err(Refusal::Unauthorized);
    }
    // The client waits for the reply before it sends more.
    if request.method != Some("CONNECT") || length != bytes.len() {
        return Err(Refusal::Malformed);
    }
    let peer = request.path.and_then(|path| path.parse().ok());
    peer.map(Some).ok_or(Refusal::Malformed)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The request of Go 1.19's HTTP client.
    pub(in super::super) fn request(peer: &str, password: &Password) -> String {
        format!(
            "CONNECT {peer} HTTP/1.1\r\nHost: {peer}\r\nUser-Agent: Go-http-client/1.1\r\n\
             Proxy-Authorization: {}\r\n\r\n",
            *password.field()
        )
    }

    #[test]
    fn only_a_whole_request_of_this_nodes_etcd_is_accepted() {
        let (password, peer) = (Password::generate(), "[100::1]:2380");
        let whole = request(peer, &password);
        let parsed = |text: &str| parse(text.as_bytes(), &password);
        assert_eq!(parsed(&whole).unwrap(), Some(peer.parse().unwrap()));
        assert_eq!(parsed(&whole[..whole.len() - 1]).unwrap(), None);
        let others = request(peer, &Password::generate());
        for wrong in [others.as_str(), "CONNECT [100::1]:2380 HTTP/1.1\r\n\r\n"] {
            assert!(matches!(parsed(wrong), Err(Refusal::Unauthorized)), "{wrong}");
        }
        for wrong in [whole.replace("CONNECT", "GET"), request("cp-1:2380", &password), whole + "x"]
        {
            assert!(matches!(parsed(&wrong), Err(Refusal::Malformed)), "{wrong}");
        }
    }
}
