//! The network interface that formation needs, and nothing else. It runs over an in-memory network
//! in tests, and over `muster_transport::endpoint` otherwise.

use std::future::Future;
use std::net::SocketAddr;

use muster_messages::hello::{BirthMessage, GreetReply, GreetRequest, JoinReply, JoinRequest};
use muster_types::PublicKey;

/// Reason why a peer could not be reached; human-readable, with the address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerUnreachable {
    #[error("{0}")]
    Failed(String),
    /// It holds another token. Nothing proves that.
    #[error("{0}")]
    TokenUnknown(String),
    /// It says that it belongs to a cluster of this node's token. Nothing proves that.
    #[error("{0}")]
    ClusterClaimed(String),
    /// It belongs to a cluster of this node's token, but refused the token.
    #[error("{0}")]
    TokenRefused(String),
    /// It belongs to a cluster of this node's token, and cannot check the token now.
    #[error("{0}")]
    TokenUndecided(String),
    /// It is a worker of a cluster of this node's token. These are control-plane nodes.
    #[error("{why}")]
    Redirected { why: String, to: Vec<SocketAddr> },
}

/// Opens sessions with other nodes. Every call ends within a bounded time.
pub trait PeerDialer: Send + Sync + 'static {
    type Session: PeerSession;

    /// Dials an address; both sides prove the token.
    fn open(
        &self,
        address: SocketAddr,
    ) -> impl Future<Output = Result<Self::Session, PeerUnreachable>> + Send;
}

/// A session with a peer that holds the token. Closed when dropped.
pub trait PeerSession: Send + Sync + 'static {
    /// The peer's key, authenticated in the handshake.
    fn peer(&self) -> PublicKey;

    fn is_closed(&self) -> bool;

    /// Returns the number of packets that have arrived from the peer.
    fn packets_received(&self) -> u64;

    fn greet(
        &self,
        request: GreetRequest,
    ) -> impl Future<Output = Result<GreetReply, PeerUnreachable>> + Send;

    fn birth(
        &self,
        message: BirthMessage,
    ) -> impl Future<Output = Result<Vec<BirthMessage>, PeerUnreachable>> + Send;

    fn join(
        &self,
        request: JoinRequest,
    ) -> impl Future<Output = Result<JoinReply, PeerUnreachable>> + Send;
}
