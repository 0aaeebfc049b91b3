//! `muster-hello/1`: the protocol between two machines that share no certificate yet.
//!
//! [`AuthenticatingHelloServer`] speaks the protocol. It checks the token proof, rejects every other call before it,
//! and validates the input ([`validate`]). The implementation of [`HelloHandler`] (birth or the daemon) decides the
//! replies. [`HelloSession`] is the dialler's side.

mod client;
pub mod former_members;
pub mod permit;
mod server;
mod session;
pub mod signed_time;
pub mod validate;

use muster_messages::hello::{
    AnchorReply, AnchorRequest, BirthMessage, ClockSample, GreetReply, GreetRequest, JoinReply,
    JoinRequest, ProveReply, RenewReply, TwinQuery, TwinReport,
};
use muster_pki::proof::ProofTranscript;
use muster_pki::token::{TokenId, TokenVerifier};
use tonic::Status;

use crate::endpoint::RpcCaller;

pub use crate::endpoint::{PeerRejection, RejectReason};
pub use client::{HelloClient, HelloSession, ProveError};
pub use server::{AuthenticatingHelloServer, service};
pub use session::IncomingHelloSession;

/// Peer that has proved a token on this session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedPeer {
    pub caller: RpcCaller,
    pub token: TokenId,
}

/// Handler of the hello protocol. Unauthenticated peers reach only [`HelloHandler::renew`],
/// [`HelloHandler::clock`], [`HelloHandler::compare_history`], [`HelloHandler::twins`] and what checks their proof.
#[tonic::async_trait]
pub trait HelloHandler: Send + Sync + 'static {
    /// Returns the verifier of this token's proofs by this peer; `None` if the peer may not use the
    /// token now.
    ///
    /// # Errors
    /// When this node cannot decide now. The peer may try again, or another node.
    async fn verifier(
        &self,
        caller: &RpcCaller,
        token: &TokenId,
    ) -> Result<Option<TokenVerifier>, Status>;

    /// Returns the verifier of a token of this node's cluster that [`HelloHandler::verifier`] does not
    /// accept. A peer that proves it learns that the cluster exists, and nothing else.
    async fn refused_verifier(&self, _token: &TokenId) -> Option<TokenVerifier> {
        None
    }

    /// Returns true if this member has joined with the token, and no longer has it. It cannot prove that.
    fn has_deleted(&self, _token: &TokenId) -> bool {
        false
    }

    /// Returns false while this node has not learned which tokens are valid, so that a refusal says nothing about one.
    fn knows_tokens(&self) -> bool {
        true
    }

    /// Passes a proof of a token that this node does not know to a node that may know it. Returns that
    /// node's reply to the dialer: a redirect, or `None` if it refuses the proof.
    async fn forward_proof(
        &self,
        _transcript: &ProofTranscript,
        _proof: &[u8],
    ) -> Option<ProveReply> {
        None
    }

    /// Returns true if a peer that proved its token may continue. A token that was revoked or expired
    /// since then is no longer accepted. A used-up token still serves the peer that used it last.
    ///
    /// # Errors
    /// Like [`Self::verifier`].
    async fn is_still_valid(&self, peer: &AuthenticatedPeer) -> Result<bool, Status> {
        Ok(self.verifier(&peer.caller, &peer.token).await?.is_some())
    }

    /// Exchanges greetings between two candidates. The request is within the bounds of the
    /// contract.
    async fn greet(
        &self,
        peer: AuthenticatedPeer,
        request: GreetRequest,
    ) -> Result<GreetReply, Status>;

    /// Handles one message of the birth protocol; returns the immediate replies.
    async fn birth(
        &self,
        peer: AuthenticatedPeer,
        message: BirthMessage,
    ) -> Result<Vec<BirthMessage>, Status>;

    /// Admits a node. The request is within the bounds of the contract.
    async fn join(
        &self,
        peer: AuthenticatedPeer,
        request: JoinRequest,
    ) -> Result<JoinReply, Status>;

    /// Renews the certificate of a member, authenticated by its key alone.
    async fn renew(&self, caller: RpcCaller) -> Result<RenewReply, Status>;

    /// Returns this node's clock to a member, authenticated by its key alone.
    fn clock(&self, _caller: &RpcCaller) -> Option<ClockSample> {
        None
    }

    /// Answers a member, authenticated by its key alone, about other machines with that key.
    async fn twins(&self, _caller: &RpcCaller, _query: TwinQuery) -> Option<TwinReport> {
        None
    }

    /// Answers the report of a control-plane node, authenticated by its key or its certificate. Both are encoded.
    async fn compare_history(
        &self,
        _caller: &RpcCaller,
        _report: &[u8],
    ) -> Result<Vec<u8>, Status> {
        Ok(Vec::new())
    }

    /// Records why a member stops itself. It is authenticated by its key alone: its certificate may be the cause.
    async fn record_stop(&self, _caller: &RpcCaller, _reason: &str) -> Result<(), Status> {
        Err(Status::permission_denied(""))
    }

    /// Records that a removed node, authenticated by its key alone, has erased the cluster's keys.
    async fn record_erasure(&self, _caller: &RpcCaller) -> Result<(), Status> {
        Err(Status::permission_denied(""))
    }

    /// Returns the anchor for an operator to pin.
    async fn anchor(
        &self,
        peer: AuthenticatedPeer,
        request: AnchorRequest,
    ) -> Result<AnchorReply, Status>;

    /// Reports a rejection. Must not block.
    fn on_rejection(&self, rejection: PeerRejection);
}
