//! From an unconfigured node to a member: finds the other nodes, then takes part in the birth or
//! joins an existing cluster.
//!
//! - [`planner`]: known peers and addresses, and the decisions that follow from them; pure;
//! - [`network`]: the interface to other nodes; [`QuicNetwork`] implements it over QUIC;
//! - `task`: the one task that owns the state and never blocks on a peer;
//! - [`Formation`]: replies to requests of peers before this node is a member.
//!
//! Knows nothing of Raft: it ends with [`FormationOutcome`]. After that its task only answers late messages
//! about the birth.

pub mod birth;
pub mod candidate;
mod jobs;
pub mod network;
pub mod planner;
mod quic_network;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use muster_messages::hello::{self, Admitted, BirthMessage, GreetReply, GreetRequest};
use muster_pki::identity::IdentityKey;
use muster_transport::hello::permit::PermitError;
use muster_types::{FeatureLevel, NodeName, OperatorKey, PublicKey, Role, UnixMillis};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::birth::config::{BirthConfig, BirthQuorums};
use crate::birth::failpoint::FailPointHook;
use crate::birth::wire::{WireError, from_wire, to_wire};
use crate::birth::{
    BirthCertificate, BirthStore, BirthStoreError, FounderMessage, config_digest, driver,
};
pub use candidate::{CandidateCommitment, CandidateError, FormationCandidate};
use network::PeerDialer;
use planner::{FormationPlanner, LocalCandidate};
pub use quic_network::QuicNetwork;
pub use task::{FormationTask, REFUSED_RETRY_MAX};

/// Capacity of the queue of peers' requests.
const INBOX: usize = 64;

/// This node's parameters for formation.
#[derive(Debug)]
pub struct FormationSettings {
    pub identity: Arc<IdentityKey>,
    pub name: NodeName,
    pub role: Role,
    /// True if the cluster chooses the role at a join.
    pub takes_any_role: bool,
    /// Addresses of this node, in order of preference; at most 16 are announced. A proposal names
    /// the latest ones.
    pub addresses: watch::Receiver<Vec<SocketAddr>>,
    pub token_id: String,
    /// Number of founders, 1 to [`MAX_FOUNDERS`](muster_types::limits::MAX_FOUNDERS).
    pub expect: usize,
    /// The names of the founders if the config lists them; otherwise empty.
    pub founders: Vec<NodeName>,
    /// The time in which this node founds without a permit; `None` for never.
    pub window: Option<Range<UnixMillis>>,
    /// The operators whose permit counts.
    pub admins: Vec<OperatorKey>,
    /// Set if this node takes part in no birth.
    pub join_only: Option<planner::JoinOnlyReason>,
    /// The birth fields by path; public values only.
    pub birth_fields: BTreeMap<String, String>,
    /// Highest feature level of the replicated state that this node supports.
    pub feature_level: FeatureLevel,
    /// Reads this machine's wall clock.
    pub wall_clock: fn() -> UnixMillis,
    pub hook: FailPointHook,
}

/// The discovery sources.
#[derive(Debug, Clone)]
pub struct DiscoveryInputs {
    /// Addresses where other nodes may be.
    pub hints: watch::Receiver<Arc<BTreeSet<SocketAddr>>>,
    /// Number of the latest search. The first one, 1, begins at the start; increasing the number
    /// makes all sources search again.
    pub searches: watch::Sender<u64>,
    /// Number of the last search that all sources have answered; `hints` has the answers.
    pub answered: watch::Receiver<u64>,
    /// True while the first lookup of the configured names runs.
    pub first_lookup: watch::Receiver<bool>,
}

impl DiscoveryInputs {
    /// Begins a search and returns its number.
    fn search(&self) -> u64 {
        self.searches.send_modify(|number| *number += 1);
        *self.searches.borrow()
    }
}

/// The result of formation.
#[derive(Debug, Clone, PartialEq)]
pub enum FormationOutcome {
    /// This node is a founder of the cluster of this certificate. Irrevocable.
    Born(Arc<BirthCertificate>),
    /// A cluster has admitted this node.
    Joined(Box<Admitted>),
}

/// Fatal errors of formation. The node must stop.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    #[error("cannot store this node's promises")]
    Store(#[from] BirthStoreError),
    /// The cluster has refused this version. Waiting does not help.
    #[error("this node cannot join: {0}")]
    Outdated(String),
    /// This node has promised nothing, so it may take another key.
    #[error("another machine has this node's identity")]
    Copied,
}

/// Reasons why a peer's request was not answered.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Candidate(#[from] CandidateError),
    #[error(transparent)]
    Birth(#[from] WireError),
    #[error(transparent)]
    Permit(#[from] PermitError),
    #[error("this node is stopping")]
    Stopped,
}

/// Handle to the formation task, for peers' requests and the daemon.
#[derive(Debug, Clone)]
pub struct Formation {
    requests: mpsc::Sender<Request>,
    candidate: watch::Receiver<hello::Candidate>,
    formed: watch::Receiver<Option<FormationOutcome>>,
    is_rejected: watch::Receiver<bool>,
}

enum Request {
    Greet {
        candidate: FormationCandidate,
        hints: Vec<SocketAddr>,
        permit: Option<hello::Permit>,
        reply: oneshot::Sender<GreetReply>,
    },
    Offer {
        permit: Option<hello::Permit>,
        reply: oneshot::Sender<Result<hello::AnchorReply, PermitError>>,
    },
    Birth {
        from: PublicKey,
        message: FounderMessage,
        reply: oneshot::Sender<Vec<FounderMessage>>,
    },
}

/// Creates the handle and the task of formation; the caller spawns [`FormationTask::run`].
///
/// # Errors
/// When the promise store cannot be read.
pub fn prepare<N: PeerDialer>(
    settings: FormationSettings,
    store: BirthStore,
    network: N,
    discovery: DiscoveryInputs,
) -> Result<(Formation, FormationTask<N>), FormationError> {
    let FormationSettings { identity, name, role, mut addresses, token_id, join_only, .. } =
        settings;
    let FormationSettings {
        expect,
        founders,
        birth_fields,
        feature_level,
        wall_clock,
        hook,
        window,
        admins,
        takes_any_role,
        ..
    } = settings;
    let config = BirthConfig {
        me: identity.node_id(),
        token_id,
        expect,
        config_digest: config_digest(&birth_fields),
        quorums: BirthQuorums::of,
    };
    let candidate = FormationCandidate {
        public_key: identity.public_key(),
        name,
        role,
        addresses: addresses.borrow_and_update().clone(),
        version: muster_types::VERSION.into(),
        epoch: 0,
        state: CandidateCommitment::Fresh,
        birth_fields,
        clock: None,
    };
    let birth = driver::BirthDriver::new(config, identity, store, hook)?;
    let planner = FormationPlanner::new(
        LocalCandidate { candidate, expect, founders, window, join_only },
        Instant::now().into_std(),
    );
    let (requests, inbox) = mpsc::channel(INBOX);
    let inputs = task::Inputs {
        inbox,
        discovery,
        addresses,
        admins,
        feature_level,
        takes_any_role,
        wall_clock,
    };
    let task = FormationTask::new(planner, birth, network, inputs);
    let handle = Formation {
        requests,
        candidate: task.candidate.subscribe(),
        formed: task.formed.subscribe(),
        is_rejected: task.is_rejected.subscribe(),
    };
    Ok((handle, task))
}

impl Formation {
    /// Answers a greeting of a peer at `remote` that has proved the token.
    pub async fn greet(
        &self,
        from: PublicKey,
        remote: SocketAddr,
        request: GreetRequest,
    ) -> Result<GreetReply, RequestError> {
        let permit = request.candidate.as_ref().and_then(|peer| peer.permit.clone());
        let mut candidate = FormationCandidate::from_wire(from, request.candidate)?;
        if candidate.addresses.is_empty() {
            candidate.addresses.push(remote);
        }
        let hints = candidate::hint_addresses(&request.peers);
        self.ask(|reply| Request::Greet { candidate, hints, permit, reply }).await
    }

    /// Takes an operator's permit, if there is one, and lists the control-plane peers and the machines that a permit could name.
    pub async fn offer(
        &self,
        permit: Option<hello::Permit>,
    ) -> Result<hello::AnchorReply, RequestError> {
        Ok(self.ask(|reply| Request::Offer { permit, reply }).await??)
    }

    /// Answers one birth message of a peer that has proved the token.
    pub async fn birth(
        &self,
        from: PublicKey,
        message: BirthMessage,
    ) -> Result<Vec<BirthMessage>, RequestError> {
        let message = from_wire(&from, message)?;
        let replies = self.ask(|reply| Request::Birth { from, message, reply }).await?;
        Ok(replies.iter().map(to_wire).collect())
    }

    /// This node's own announcement, with the condition that it waits for; updated continuously.
    pub fn candidate(&self) -> watch::Receiver<hello::Candidate> {
        self.candidate.clone()
    }

    /// True while other nodes reject this node's token, name or identity.
    pub fn is_rejected(&self) -> watch::Receiver<bool> {
        self.is_rejected.clone()
    }

    /// Waits until this node belongs to a cluster. `None` if formation was stopped before.
    pub async fn formed(&self) -> Option<FormationOutcome> {
        let mut formed = self.formed.clone();
        formed.wait_for(Option::is_some).await.ok().and_then(|formed| formed.clone())
    }

    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, RequestError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| RequestError::Stopped)?;
        answer.await.map_err(|_| RequestError::Stopped)
    }
}
