//! Listener's side of the protocol.

use std::fmt;
use std::sync::Arc;

use muster_messages::hello::{
    AnchorReply, AnchorRequest, BirthReply, BirthRequest, GreetReply, GreetRequest, JoinReply,
    JoinRequest, ProveReply, ProveRequest, RenewReply, RenewRequest,
};
use muster_pki::proof::HandshakeRole;
use muster_pki::token::{TokenId, TokenVerifier};
use muster_services::hello::hello_server::{Hello, HelloServer};
use muster_types::wire::MAX_HELLO_MESSAGE;
use tonic::{Request, Response, Status};

use super::{
    AuthenticatedPeer, HelloHandler, IncomingHelloSession, PeerRejection, RejectReason, validate,
};
use crate::endpoint::{self, PreAuthService, RpcCaller};

/// Hello service in front of a [`HelloHandler`].
#[derive(Clone)]
pub struct AuthenticatingHelloServer {
    handler: Arc<dyn HelloHandler>,
}

impl fmt::Debug for AuthenticatingHelloServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthenticatingHelloServer").finish_non_exhaustive()
    }
}

impl AuthenticatingHelloServer {
    pub fn new(handler: Arc<dyn HelloHandler>) -> Self {
        Self { handler }
    }

    /// Returns the service for [`crate::endpoint::EndpointTask::run`], with the size limit for
    /// messages of unauthenticated peers.
    pub fn service(self) -> PreAuthService<IncomingHelloSession> {
        service(HelloServer::new(self).max_decoding_message_size(MAX_HELLO_MESSAGE))
    }

    /// Returns the authenticated peer of a request. The endpoint has already rejected all others.
    /// The check is repeated here because the handler must never see an unauthenticated peer. A
    /// token that was revoked or has expired since the proof ends the session.
    async fn authenticated_peer<T>(
        &self,
        request: &Request<T>,
    ) -> Result<AuthenticatedPeer, Status> {
        let session = IncomingHelloSession::of(request)?;
        let caller = RpcCaller::of(request)?.clone();
        let token = session.proven_token().ok_or_else(denied)?;
        let peer = AuthenticatedPeer { caller, token };
        if self.handler.is_still_valid(&peer).await? {
            return Ok(peer);
        }
        self.reject(&peer.caller, session, Some(peer.token), RejectReason::UnknownToken);
        Err(denied())
    }

    /// Reports the rejection to the audit log and closes the session. Reveals nothing to the peer.
    fn reject(
        &self,
        caller: &RpcCaller,
        session: &IncomingHelloSession,
        token: Option<TokenId>,
        reason: RejectReason,
    ) {
        session.deny();
        let RpcCaller { remote, public_key, .. } = *caller;
        self.handler.on_rejection(PeerRejection { remote, public_key, token, reason });
    }
}

/// Wraps any generated hello server, with its message limits set. Its calls are authorised by
/// [`IncomingHelloSession`].
pub fn service<T: Hello>(server: HelloServer<T>) -> PreAuthService<IncomingHelloSession> {
    PreAuthService::new(endpoint::service(server), IncomingHelloSession::new)
}

/// Returns the uniform rejection: no reason is revealed.
fn denied() -> Status {
    Status::permission_denied("")
}

#[tonic::async_trait]
impl Hello for AuthenticatingHelloServer {
    async fn prove(&self, request: Request<ProveRequest>) -> Result<Response<ProveReply>, Status> {
        let caller = RpcCaller::of(&request)?.clone();
        let session = IncomingHelloSession::of(&request)?.clone();
        let ProveRequest { token_id, proof } = request.into_inner();
        let Ok(token) = token_id.parse::<TokenId>() else {
            self.reject(&caller, &session, None, RejectReason::NotAToken);
            return Err(denied());
        };
        let transcript = session.transcript(token.clone());
        let accepted = self.handler.verifier(&caller, &token).await;
        let Ok(Some(verifier)) = accepted else {
            let verifier = self.handler.refused_verifier(&token).await;
            let has_verifier = verifier.is_some();
            let holds = |verifier: &TokenVerifier| {
                verifier.check(HandshakeRole::Dialer, &transcript, &proof)
            };
            let verifier = verifier.filter(holds);
            // A member may have lost its admission. The control plane lets it in by its key.
            if (verifier.is_none() || (accepted.is_ok() && caller.role.is_some()))
                && let Some(redirect) = self.handler.forward_proof(&transcript, &proof).await
            {
                return Ok(Response::new(redirect));
            }
            if verifier.is_none() && self.handler.has_deleted(&token) {
                session.deny();
                return Err(Status::already_exists(""));
            }
            let undecided = accepted.is_err() || !self.handler.knows_tokens();
            let refusal = accepted.err().unwrap_or_else(|| {
                if !undecided {
                    self.reject(&caller, &session, Some(token), RejectReason::UnknownToken);
                } else if has_verifier && verifier.is_none() {
                    self.reject(&caller, &session, Some(token), RejectReason::WrongProof);
                } else {
                    // The token may be valid, so there is nothing to report.
                    session.deny();
                }
                denied()
            });
            let proof =
                verifier.ok_or(refusal)?.prove(HandshakeRole::Listener, &transcript).to_vec();
            let reply = ProveReply { proof, refused: true, undecided, ..ProveReply::default() };
            return Ok(Response::new(reply));
        };
        if !verifier.check(HandshakeRole::Dialer, &transcript, &proof) {
            self.reject(&caller, &session, Some(token), RejectReason::WrongProof);
            return Err(denied());
        }
        if !session.authenticate(token) {
            return Err(denied());
        }
        let proof = verifier.prove(HandshakeRole::Listener, &transcript).to_vec();
        Ok(Response::new(ProveReply { proof, ..ProveReply::default() }))
    }

    async fn greet(&self, request: Request<GreetRequest>) -> Result<Response<GreetReply>, Status> {
        let peer = self.authenticated_peer(&request).await?;
        let request = request.into_inner();
        validate::greet(&request)?;
        self.handler.greet(peer, request).await.map(Response::new)
    }

    async fn birth(&self, request: Request<BirthRequest>) -> Result<Response<BirthReply>, Status> {
        let peer = self.authenticated_peer(&request).await?;
        let missing = || Status::invalid_argument("the birth request contains no message");
        let message = request.into_inner().message.ok_or_else(missing)?;
        let messages = self.handler.birth(peer, message).await?;
        Ok(Response::new(BirthReply { messages }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let peer = self.authenticated_peer(&request).await?;
        let request = request.into_inner();
        validate::join(&request)?;
        self.handler.join(peer, request).await.map(Response::new)
    }

    async fn renew(&self, request: Request<RenewRequest>) -> Result<Response<RenewReply>, Status> {
        let caller = RpcCaller::of(&request)?.clone();
        if let Some(query) = request.get_ref().twins {
            let twins = self.handler.twins(&caller, query).await;
            return Ok(Response::new(RenewReply { twins, ..RenewReply::default() }));
        }
        if !request.get_ref().history.is_empty() {
            let history = self.handler.compare_history(&caller, &request.get_ref().history).await?;
            return Ok(Response::new(RenewReply { history, ..RenewReply::default() }));
        }
        if !request.get_ref().stop_reason.is_empty() {
            self.handler.record_stop(&caller, &request.get_ref().stop_reason).await?;
            return Ok(Response::new(RenewReply::default()));
        }
        if request.get_ref().has_erased_keys {
            self.handler.record_erasure(&caller).await?;
            return Ok(Response::new(RenewReply::default()));
        }
        if request.get_ref().clock_only {
            let clock = self.handler.clock(&caller);
            return Ok(Response::new(RenewReply { clock, ..RenewReply::default() }));
        }
        self.handler.renew(caller).await.map(Response::new)
    }

    async fn anchor(
        &self,
        request: Request<AnchorRequest>,
    ) -> Result<Response<AnchorReply>, Status> {
        let peer = self.authenticated_peer(&request).await?;
        self.handler.anchor(peer, request.into_inner()).await.map(Response::new)
    }
}
