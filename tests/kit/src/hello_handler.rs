//! Hello handler for tests.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_messages::hello::{
    AnchorReply, AnchorRequest, BirthMessage, GreetReply, GreetRequest, JoinReply, JoinRequest,
    RenewReply,
};
use muster_pki::token::{Token, TokenId, TokenVerifier};
use muster_transport::endpoint::RpcCaller;
use muster_transport::hello::{AuthenticatedPeer, HelloHandler, PeerRejection};
use tonic::Status;

/// Hello handler that knows some tokens, gives prepared replies and records rejections. Several nodes
/// may share one.
#[derive(Debug)]
pub struct TestHelloHandler {
    pub tokens: Mutex<BTreeMap<TokenId, TokenVerifier>>,
    /// Token of a member that has not learned yet which tokens are valid.
    pub undecided: Mutex<Option<(TokenId, TokenVerifier)>>,
    pub rejections: Mutex<Vec<PeerRejection>>,
    pub peers: Mutex<Vec<AuthenticatedPeer>>,
    /// Reply to every `Anchor` call.
    pub anchor: Mutex<AnchorReply>,
    pub anchor_calls: AtomicUsize,
}

impl Default for TestHelloHandler {
    fn default() -> Self {
        let anchor = AnchorReply { cluster_name: "demo".to_owned(), ..AnchorReply::default() };
        Self {
            tokens: Mutex::default(),
            undecided: Mutex::default(),
            rejections: Mutex::default(),
            peers: Mutex::default(),
            anchor: Mutex::new(anchor),
            anchor_calls: AtomicUsize::new(0),
        }
    }
}

impl TestHelloHandler {
    pub fn accept_token(&self, token: &Token) {
        self.tokens.lock().unwrap().insert(token.id().clone(), token.verifier());
    }
}

#[tonic::async_trait]
impl HelloHandler for TestHelloHandler {
    async fn verifier(
        &self,
        _: &RpcCaller,
        token: &TokenId,
    ) -> Result<Option<TokenVerifier>, Status> {
        Ok(self.tokens.lock().unwrap().get(token).cloned())
    }

    async fn refused_verifier(&self, token: &TokenId) -> Option<TokenVerifier> {
        let undecided = self.undecided.lock().unwrap().clone();
        undecided.filter(|(id, _)| id == token).map(|(_, verifier)| verifier)
    }

    fn knows_tokens(&self) -> bool {
        self.undecided.lock().unwrap().is_none()
    }

    async fn greet(
        &self,
        peer: AuthenticatedPeer,
        request: GreetRequest,
    ) -> Result<GreetReply, Status> {
        self.peers.lock().unwrap().push(peer);
        Ok(GreetReply { candidate: request.candidate, peers: vec![] })
    }

    async fn birth(
        &self,
        _: AuthenticatedPeer,
        message: BirthMessage,
    ) -> Result<Vec<BirthMessage>, Status> {
        Ok(vec![message])
    }

    async fn join(&self, _: AuthenticatedPeer, _: JoinRequest) -> Result<JoinReply, Status> {
        Ok(JoinReply::default())
    }

    async fn renew(&self, _: RpcCaller) -> Result<RenewReply, Status> {
        Ok(RenewReply::default())
    }

    async fn anchor(&self, _: AuthenticatedPeer, _: AnchorRequest) -> Result<AnchorReply, Status> {
        self.anchor_calls.fetch_add(1, Ordering::SeqCst);
        Ok(self.anchor.lock().unwrap().clone())
    }

    fn on_rejection(&self, rejection: PeerRejection) {
        self.rejections.lock().unwrap().push(rejection);
    }
}
