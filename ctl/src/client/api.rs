//! Calls to the first node that answers. Opens a session, tries the next endpoint, retries later; does
//! not decide what a failure means.

use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use muster_messages::operator::Idempotency;
use muster_pki::token::Token;
use muster_types::wire::{NODE_METADATA, REQUEST_ID_METADATA};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Request, Response, Status};

use super::bootstrap::FirstContact;
use super::classify::{NextStep, classify, is_outcome_unknown};
use super::error::{AttemptFailureKind, CallError, FailedAttempt};
use super::node_guard::HasSelection;
use super::search::{self, SEARCH_TIME};
use super::selector::NodeArgument;
use super::session::{GrpcClient, Session};
use super::stagger::first_success;
use super::{bootstrap, first_backup_key, trust};
use crate::context::{ClusterContext, ContextError, TrustAnchor};

/// Default timeout of one call; `--timeout` overrides it.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Limit for retries while the cluster answers "not now". An election takes about two seconds.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two such retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Operator API of the cluster of one context. Clones share the connection.
#[derive(Clone)]
pub(crate) struct ApiClient {
    context: ClusterContext,
    /// Endpoints from the command line; they replace those of the context.
    endpoints: Vec<String>,
    /// Items of `--node`.
    pub(super) selectors: Vec<NodeArgument>,
    /// Node that the calls are about.
    pub(super) node: Option<MetadataValue<Ascii>>,
    timeout: Duration,
    session: Option<Session>,
    /// An attempt of the last call has an unknown outcome.
    is_unconfirmed: bool,
    /// Shared by the attempts of the last call, so that a change takes effect once.
    request_id: u64,
    /// Accepts certificates of any date, to reach a cluster whose time is wrong.
    pub(crate) ignores_dates: bool,
}

impl ApiClient {
    pub(crate) fn new(
        context: ClusterContext,
        endpoints: Vec<String>,
        selectors: Vec<NodeArgument>,
        timeout: Duration,
    ) -> Self {
        Self {
            context,
            endpoints,
            selectors,
            node: None,
            timeout,
            session: None,
            is_unconfirmed: false,
            request_id: 0,
            ignores_dates: false,
        }
    }

    /// Returns a client for calls about one node, which may run next to this one's. They share the
    /// connection.
    pub(crate) fn about(&self, node: &str) -> Result<Self, CallError> {
        // Not this client's selectors: those may be the names of all members.
        let selectors = vec![NodeArgument::Node(node.to_owned())];
        let node = Some(self.parse_node(node)?);
        let Self { context, endpoints, timeout, session, .. } = self;
        let (context, endpoints, session) = (context.clone(), endpoints.clone(), session.clone());
        Ok(Self {
            context,
            endpoints,
            selectors,
            node,
            timeout: *timeout,
            session,
            is_unconfirmed: false,
            request_id: 0,
            ignores_dates: false,
        })
    }

    /// Parses the name of a node that another one reported.
    pub(super) fn parse_node(&self, name: &str) -> Result<MetadataValue<Ascii>, CallError> {
        name.parse().map_err(|_| self.invalid_reply(&format!("its name is {name:?}")))
    }

    pub(crate) fn context(&self) -> &ClusterContext {
        &self.context
    }

    pub(crate) fn context_mut(&mut self) -> &mut ClusterContext {
        &mut self.context
    }

    /// Looks for the cluster of this token, and permits its bootstrap if the context may. Pins nothing.
    pub(crate) async fn first_contact(
        &mut self,
        token: &Token,
        deadline: Instant,
    ) -> Result<FirstContact, CallError> {
        let endpoints = self.endpoints_to_try();
        let contact = bootstrap::first_contact(&mut self.context, token, &endpoints, deadline);
        let mut contact = Box::pin(contact).await?;
        if let FirstContact::Pending(survey) = &mut contact
            && survey.nodes.is_empty()
            && self.may_search()
        {
            survey.searched_for = Some(self.context.description.cluster_name.clone());
            contact = Box::pin(self.contact_by_search(token, deadline)).await?.unwrap_or(contact);
        }
        // The only known machine may be a worker, or wait for an admin. The next attempt then asks its peers too.
        if let FirstContact::Pending(survey) = &contact
            && self.endpoints.is_empty()
            && !survey.hints.is_empty()
        {
            self.learn([survey.hints.as_slice(), &self.context.description.learned].concat());
        }
        Ok(contact)
    }

    /// Returns true if a node proves that the context's cluster exists. Unlike a first contact, it permits no founder.
    pub(crate) async fn is_founded(&self) -> Result<bool, CallError> {
        if self.context.description.cluster_id.is_some() {
            return Ok(true);
        }
        let Some(token) = self.context.token()? else { return Ok(false) };
        let deadline = Instant::now() + CALL_TIMEOUT;
        let mut endpoints = self.endpoints_to_try();
        if self.may_search() {
            endpoints.extend(search::claimed_endpoints(&self.context, deadline).await);
        }
        let contact = bootstrap::ask_all(&self.context, &token, &endpoints, deadline);
        Ok(match Box::pin(contact).await? {
            FirstContact::Cluster(_) => true,
            FirstContact::Pending(survey) => survey.has_cluster,
        })
    }

    /// Returns true if a broadcast may replace the endpoints that do not answer.
    pub(crate) fn may_search(&self) -> bool {
        self.endpoints.is_empty() && search::is_for_muster_os(&self.context)
    }

    /// Makes the first contact with the machines on the local networks. `None` if none of them proves the token.
    async fn contact_by_search(
        &mut self,
        token: &Token,
        deadline: Instant,
    ) -> Result<Option<FirstContact>, CallError> {
        let claimed = search::claimed_endpoints(&self.context, deadline).await;
        match bootstrap::first_contact(&mut self.context, token, &claimed, deadline).await? {
            FirstContact::Cluster(anchor) => {
                search::keep_member(&mut self.context, &anchor, claimed, deadline).await?;
                Ok(Some(FirstContact::Cluster(anchor)))
            }
            FirstContact::Pending(survey) if survey.nodes.is_empty() && !survey.has_cluster => {
                Ok(None)
            }
            FirstContact::Pending(survey) => {
                let proven = survey.nodes.iter().map(|node| node.endpoint.clone()).collect();
                search::remember(&mut self.context, proven);
                Ok(Some(FirstContact::Pending(survey)))
            }
        }
    }

    /// Looks for a member of the pinned cluster on the local networks. Returns true if the context now has its address.
    async fn find_member(&mut self, deadline: Instant) -> Result<bool, ContextError> {
        let Some(anchor) = self.context.anchor()? else { return Ok(false) };
        let claimed = search::claimed_endpoints(&self.context, deadline).await;
        search::keep_member(&mut self.context, &anchor, claimed, deadline).await
    }

    /// Calls only this endpoint from now on.
    pub(crate) fn use_endpoint(&mut self, endpoint: String) {
        self.endpoints = vec![endpoint];
        self.session = None;
    }

    /// Returns the endpoints that replace those of the context; empty for none.
    pub(crate) fn given_endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Replaces them. The connection stays.
    pub(crate) fn set_endpoints(&mut self, endpoints: Vec<String>) {
        self.endpoints = endpoints;
    }

    /// Makes the next calls over a new connection. Clones keep theirs.
    pub(super) async fn reconnect(&mut self, what: &'static str) -> Result<(), CallError> {
        self.session = None;
        self.fetch_version(what).await.map(drop)
    }

    /// Asks all endpoints at once. Returns true as soon as one answers within `timeout`.
    pub(crate) async fn any_node_answers(&self, timeout: Duration) -> bool {
        let probe = async |endpoint| {
            let mut api = Self { timeout, ..self.clone() };
            api.use_endpoint(endpoint);
            api.fetch_version("reach a node").await.is_ok()
        };
        let probes: FuturesUnordered<_> = self.endpoints_to_try().into_iter().map(probe).collect();
        if probes.any(std::future::ready).await {
            return true;
        }
        let deadline = Instant::now() + SEARCH_TIME + timeout;
        self.may_search() && self.clone().find_member(deadline).await.unwrap_or(false)
    }

    /// Timeout of one call.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sets the timeout of the next calls.
    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Endpoint of the last call's connection; empty if there is none.
    pub(crate) fn endpoint(&self) -> &str {
        self.session.as_ref().map_or("", Session::endpoint)
    }

    /// Error for a stream that the node has ended because the operator may not read it any more.
    pub(crate) fn refused(&self, what: &'static str, why: &str) -> CallError {
        let (endpoint, why) = (self.endpoint().to_owned(), why.to_owned());
        let refusal = FailedAttempt { endpoint, why, failure: AttemptFailureKind::Rejected };
        CallError::Refused { what, refusals: vec![refusal] }
    }

    /// Error for a stream whose action has failed, or that has broken.
    pub(crate) fn stream_failure(&self, what: &'static str, status: &Status) -> CallError {
        let (endpoint, message) = (self.endpoint().to_owned(), status.message().to_owned());
        match status.code() {
            code @ Code::FailedPrecondition => CallError::Failed { what, code, endpoint, message },
            _ => CallError::of_stream(what, &endpoint, status),
        }
    }

    /// Error for a reply that no correct node sends.
    pub(crate) fn invalid_reply(&self, message: &str) -> CallError {
        CallError::InvalidReply {
            endpoint: self.endpoint().to_owned(),
            message: message.to_owned(),
        }
    }

    /// Writes a context for another operator, with the endpoints of this one's calls.
    pub(crate) fn write_context_for(
        &self,
        directory: &Path,
        operator: &str,
    ) -> Result<(), ContextError> {
        self.context.write_for(directory, operator, self.endpoints_to_try())
    }

    /// Saves the control-plane addresses that the cluster reported. A failure to save is ignored.
    pub(crate) fn learn(&mut self, addresses: Vec<String>) {
        self.context.learn(addresses).ok();
    }

    /// Calls the first node that answers. `what` completes "cannot …". An answer "not now" is the
    /// result if the time is over before another one comes.
    ///
    /// Commands use the generated method with the call's name, unless they need their own code in each attempt.
    pub(crate) async fn call<Q: Clone, R>(
        &mut self,
        kind: Idempotency,
        what: &'static str,
        message: Q,
        call: impl AsyncFn(&mut GrpcClient, Request<Q>) -> Result<Response<R>, Status>,
    ) -> Result<R, CallError> {
        let reply = self.call_only(kind, what, message, call).await?;
        if self.node.is_none() && self.context.description.owes_release_keys {
            Box::pin(self.give_first_release_keys()).await;
        }
        self.after_call().await;
        Ok(reply)
    }

    /// The cluster answers, so it can take the tokens of the workers that were adopted before.
    fn after_call(&self) -> LocalBoxFuture<'static, ()> {
        // The clients for single nodes run in parallel, and after a call of this kind.
        let pending =
            if self.node.is_none() { self.context.pending_worker_tokens() } else { Vec::new() };
        if pending.is_empty() {
            return Box::pin(async {});
        }
        Box::pin(self.clone().create_pending_tokens(pending))
    }

    /// Like [`Self::call`], and makes no other call.
    pub(super) async fn call_only<Q: Clone, R>(
        &mut self,
        kind: Idempotency,
        what: &'static str,
        message: Q,
        call: impl AsyncFn(&mut GrpcClient, Request<Q>) -> Result<Response<R>, Status>,
    ) -> Result<R, CallError> {
        self.is_unconfirmed = false;
        self.request_id = rand::random();
        match self.repeat(kind, what, message, call).await {
            Err(error) if kind == Idempotency::IdempotentChange && self.is_unconfirmed => {
                Err(CallError::Unconfirmed(Box::new(error)))
            }
            result => result,
        }
    }

    /// Tries the endpoints again while the answer is "not now".
    async fn repeat<Q: Clone, R>(
        &mut self,
        kind: Idempotency,
        what: &'static str,
        message: Q,
        call: impl AsyncFn(&mut GrpcClient, Request<Q>) -> Result<Response<R>, Status>,
    ) -> Result<R, CallError> {
        let deadline = Instant::now() + self.timeout;
        let retry_until = Instant::now() + RETRY_TIMEOUT.min(self.timeout);
        let (mut not_ready, mut has_found) = (None, false);
        loop {
            match self.try_endpoints(kind, what, &message, &call, deadline).await {
                Ok(reply) => return Ok(reply),
                Err(error @ CallError::NotReady { .. }) => not_ready = Some(error),
                Err(error) if error.is_without_room() => not_ready = Some(error),
                Err(CallError::Unreachable { .. })
                    if Instant::now() + RETRY_INTERVAL > deadline
                        && let Some(error) = not_ready.take() =>
                {
                    return Err(error);
                }
                Err(error) if error.has_reached_no_member() && !has_found && self.may_search() => {
                    has_found = Box::pin(self.find_member(deadline)).await?;
                    if has_found {
                        continue;
                    }
                    if matches!(error, CallError::Unreachable { .. }) {
                        return Err(error);
                    }
                    // No machine has ever answered, so they may be booting.
                    if Instant::now() + SEARCH_TIME > deadline {
                        let cluster = self.context.description.cluster_name.clone();
                        return Err(CallError::NoMachine { cluster });
                    }
                }
                Err(error) => return Err(error),
            }
            if Instant::now() + RETRY_INTERVAL > retry_until
                && let Some(error) = not_ready.take()
            {
                return Err(error);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Tries one endpoint after the other until one gives a final answer.
    async fn try_endpoints<Q: Clone, R>(
        &mut self,
        kind: Idempotency,
        what: &'static str,
        message: &Q,
        call: &impl AsyncFn(&mut GrpcClient, Request<Q>) -> Result<Response<R>, Status>,
        deadline: Instant,
    ) -> Result<R, CallError> {
        let mut attempts = Vec::new();
        let mut retry_later = None;
        if self.session.is_none() {
            Box::pin(self.pin_anchor(deadline)).await?;
        }
        let mut endpoints = self.endpoints_to_try();
        loop {
            let mut session = match self.session.take() {
                Some(session) => session,
                // The other endpoints are not tried, so they are not reported as silent.
                None if Instant::now() >= deadline && !attempts.is_empty() => break,
                None if endpoints.is_empty() => break,
                None => match self.open(&mut endpoints, &mut attempts, deadline).await? {
                    Some(session) => session,
                    None => break,
                },
            };
            // The clients for single nodes run in parallel, and after a call without a node.
            if self.node.is_none() && self.context.description.owed_backup_key.is_some() {
                let client = &mut session.client;
                Box::pin(first_backup_key::give(client, &mut self.context, deadline)).await;
            }
            let request = self.request(message.clone(), deadline);
            let outcome = timeout_at(deadline, call(&mut session.client, request)).await;
            let endpoint = session.endpoint().to_owned();
            let status = match outcome {
                Ok(Ok(reply)) => {
                    self.session = Some(session);
                    return Ok(reply.into_inner());
                }
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("no answer in time"),
            };
            self.is_unconfirmed |= is_outcome_unknown(&status);
            match classify(&status, kind, what, &endpoint) {
                NextStep::TryNext(attempt) => attempts.push(attempt),
                NextStep::RetryLater(error) => retry_later = Some(error),
                NextStep::Fail(error) => {
                    self.session = Some(session);
                    return Err(error);
                }
            }
        }
        // The same failures must give the same error, whichever ended first.
        let order = self.endpoints_to_try();
        attempts.sort_by_key(|attempt| order.iter().position(|one| *one == attempt.endpoint));
        let given = !self.endpoints.is_empty();
        Err(retry_later.unwrap_or_else(|| CallError::unreachable(what, kind, attempts, given)))
    }

    /// Returns the endpoints to try, in order and without duplicates.
    fn endpoints_to_try(&self) -> Vec<String> {
        let description = &self.context.description;
        let mut endpoints = Vec::new();
        let known = description.endpoints.iter().chain(&description.learned);
        let given = self
            .endpoints
            .iter()
            .chain(self.endpoints.is_empty().then_some(known).into_iter().flatten());
        for endpoint in given {
            if !endpoints.contains(endpoint) {
                endpoints.push(endpoint.clone());
            }
        }
        endpoints
    }

    /// Makes the first contact, unless the context has a trust anchor.
    async fn pin_anchor(&mut self, deadline: Instant) -> Result<(), CallError> {
        if self.context.description.cluster_id.is_some() {
            return Ok(());
        }
        if self.endpoints_to_try().is_empty() && !self.may_search() {
            return Err(CallError::NoEndpoint);
        }
        // First, so that a key that cannot be used is reported before anything is sent.
        self.context.identity()?;
        let token = self.context.token()?.ok_or(CallError::NoToken)?;
        match self.first_contact(&token, deadline).await? {
            FirstContact::Cluster(anchor) => Ok(self.context.pin(&anchor)?),
            FirstContact::Pending(survey) => Err(survey.into()),
        }
    }

    /// Opens a session with the first of `endpoints` that answers, and removes those with a result.
    async fn open(
        &mut self,
        endpoints: &mut Vec<String>,
        attempts: &mut Vec<FailedAttempt>,
        deadline: Instant,
    ) -> Result<Option<Session>, CallError> {
        let identity = self.context.identity()?;
        let Some(anchor) = self.context.anchor()? else { return Err(CallError::NoEndpoint) };
        let anchor = TrustAnchor { ignores_dates: self.ignores_dates, ..anchor };
        let mut opened = first_success(endpoints, attempts, deadline, async |endpoint| {
            let mut opened = Session::open(endpoint, &identity, &anchor, deadline).await;
            if let Err(attempt) = &mut opened {
                trust::name_other_cluster(attempt, &self.context, deadline).await;
            }
            opened
        })
        .await;
        if let Some(session) =
            opened.as_mut().filter(|session| session.has_cross_certificate && !anchor.ignores_dates)
        {
            let followed = Box::pin(trust::follow(session, &mut self.context, &anchor));
            timeout_at(deadline, followed).await.ok();
        }
        Ok(opened)
    }

    fn request<Q>(&self, message: Q, deadline: Instant) -> Request<Q> {
        let mut request = Request::new(message);
        if let Some(node) = &self.node {
            request.metadata_mut().insert(NODE_METADATA, node.clone());
        }
        if !self.selectors.is_empty() {
            request.extensions_mut().insert(HasSelection);
        }
        request.metadata_mut().insert(REQUEST_ID_METADATA, self.request_id.into());
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        request
    }
}
