//! The real network: hello sessions over the QUIC endpoint.

use std::net::SocketAddr;

use muster_messages::hello::{
    BirthMessage, BirthRequest, GreetReply, GreetRequest, JoinReply, JoinRequest,
};
use muster_pki::token::{Token, TokenId, TokenVerifier};
use muster_types::PublicKey;
use tonic::Status;

use super::network::{PeerDialer, PeerSession, PeerUnreachable};
use muster_transport::endpoint::Endpoint;
use muster_transport::hello::{HelloSession, ProveError};
use muster_types::text::sanitize;

/// The QUIC endpoint with the token to prove.
#[derive(Debug)]
pub struct QuicNetwork {
    endpoint: Endpoint,
    token: TokenId,
    verifier: TokenVerifier,
}

impl QuicNetwork {
    pub fn new(endpoint: Endpoint, token: &Token) -> Self {
        Self::with_verifier(endpoint, token.id().clone(), token.verifier())
    }

    /// For a machine that does not have the token itself.
    pub fn with_verifier(endpoint: Endpoint, token: TokenId, verifier: TokenVerifier) -> Self {
        Self { endpoint, token, verifier }
    }
}

fn refused(session: &HelloSession, status: &Status) -> PeerUnreachable {
    PeerUnreachable::Failed(format!(
        "{} answered: {}",
        session.remote(),
        sanitize(status.message())
    ))
}

impl PeerDialer for QuicNetwork {
    type Session = HelloSession;

    async fn open(&self, address: SocketAddr) -> Result<HelloSession, PeerUnreachable> {
        let dialled = self.endpoint.dial_hello(address).await;
        let session = dialled.map_err(|error| PeerUnreachable::Failed(error.to_string()))?;
        session.prove_with(&self.token, &self.verifier).await.map_err(|error| match error {
            ProveError::Rejected { .. } => PeerUnreachable::TokenUnknown(error.to_string()),
            ProveError::Claimed { .. } => PeerUnreachable::ClusterClaimed(error.to_string()),
            ProveError::Refused { .. } => PeerUnreachable::TokenRefused(error.to_string()),
            ProveError::Undecided { .. } => PeerUnreachable::TokenUndecided(error.to_string()),
            ProveError::Redirected { ref to, .. } => {
                PeerUnreachable::Redirected { why: error.to_string(), to: to.clone() }
            }
            _ => PeerUnreachable::Failed(error.to_string()),
        })?;
        Ok(session)
    }
}

impl PeerSession for HelloSession {
    fn peer(&self) -> PublicKey {
        self.peer()
    }

    fn is_closed(&self) -> bool {
        self.is_closed()
    }

    fn packets_received(&self) -> u64 {
        self.packets_received()
    }

    async fn greet(&self, request: GreetRequest) -> Result<GreetReply, PeerUnreachable> {
        let reply = self.client().greet(request).await;
        reply.map(tonic::Response::into_inner).map_err(|status| refused(self, &status))
    }

    async fn birth(&self, message: BirthMessage) -> Result<Vec<BirthMessage>, PeerUnreachable> {
        let request = BirthRequest { message: Some(message) };
        let reply = self.client().birth(request).await;
        reply.map(|reply| reply.into_inner().messages).map_err(|status| refused(self, &status))
    }

    async fn join(&self, request: JoinRequest) -> Result<JoinReply, PeerUnreachable> {
        let reply = self.client().join(request).await;
        reply.map(tonic::Response::into_inner).map_err(|status| refused(self, &status))
    }
}
