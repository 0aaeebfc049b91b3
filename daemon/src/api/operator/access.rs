//! Access to the operator API. Every call is checked at its headers, and when its request has arrived. The reply
//! of a call with a stream is checked for as long as it is open: it ends when the caller may not make the call any
//! more. So an operator that is removed, reduced or limited, or whose access expires, reads nothing further,
//! through the relay of a worker too.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use muster_messages::OperatorMethod;
use muster_messages::operator::Scope;
use muster_state::permissions::AuthorizationError;
use muster_state::{Operator, OperatorOrigin};
use muster_types::wire::NODE_METADATA;
use muster_types::{OperatorKey, UnixMillis};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};

use super::context::not_begun;
use super::first_call::FirstCall;
use crate::api::denials::{Denial, Denials};
use crate::api::listen::OperatorPeer;
use crate::operation_error::AUDITED_METADATA;
use crate::operations::node_calls::NO_OPERATOR;
use crate::process::clock::cluster_now;
use crate::raft::RaftGroup;

/// Time after which an open stream is checked again if its caller's access does not expire.
const RECHECK_INTERVAL: Duration = Duration::from_mins(10);

/// A call with its author and the node that it is about.
#[derive(Debug, Clone)]
struct GuardedCall {
    origin: OperatorOrigin,
    method: OperatorMethod,
    is_stream: bool,
    /// A name or a node id; `None` for this node.
    node: Option<String>,
}

/// Rejects a call that another node has forwarded to this one, if its author may not make it.
pub fn check_forwarded(group: &RaftGroup, key: &OperatorKey, method: &str) -> Result<(), Status> {
    // A joining node knows the operators once it has applied its own admission.
    let is_joining = group.state().member(&group.me()).is_none();
    match OperatorMethod::ALL.iter().copied().find(|call| call.as_str() == method) {
        // Controllers make only these calls. A node answers a new configuration only with its dry run.
        Some(
            OperatorMethod::NodeStatus
            | OperatorMethod::KubernetesStatus
            | OperatorMethod::ApplyConfig,
        ) if key.as_bytes() == NO_OPERATOR => Ok(()),
        // It has given up its data, and with them the operators. The forwarding node has checked this one.
        Some(OperatorMethod::NodeStatus | OperatorMethod::PlanRecovery)
            if is_joining && group.standing().borrow().holds_etcd =>
        {
            Ok(())
        }
        Some(method) => match check(group, key, method, None) {
            Err(_) if is_joining => Err(Status::unavailable(
                "this node has not received the cluster's state yet; retry later",
            )),
            checked => checked.map(drop),
        },
        None => Err(Status::unimplemented("unknown call")),
    }
}

/// Checks an operator's access to a call about a node now. Returns the time that is left of it; `None` if it
/// does not expire.
pub(super) fn check(
    group: &RaftGroup,
    key: &OperatorKey,
    method: OperatorMethod,
    node: Option<&str>,
) -> Result<Option<Duration>, Status> {
    let state = group.state();
    let now = cluster_now(&state);
    let target = match node {
        None => Some(group.me()),
        Some(node) => state.find(node).ok().map(|member| member.id),
    };
    let operator = state.authorize(key, method, target.as_ref(), now);
    operator.map(|operator| time_left(operator, now)).map_err(|error| denied(&error))
}

impl GuardedCall {
    /// Reads the call from the path and the metadata of a request. A path that is no call counts as `other`;
    /// `None` if there is none.
    fn of<B>(
        request: &http::Request<B>,
        other: Option<OperatorMethod>,
    ) -> Result<Option<Self>, Status> {
        let peer = request
            .extensions()
            .get::<OperatorPeer>()
            .ok_or_else(|| Status::internal("the request did not come over the operator port"))?;
        let path = request.uri().path();
        let method = OperatorMethod::ALL.iter().copied().find(|call| call.path() == path);
        let node = match request.headers().get(NODE_METADATA).map(|value| value.to_str()) {
            None => None,
            Some(Ok(text)) => Some(text.to_owned()),
            Some(Err(_)) => return Err(Status::invalid_argument("muster-node is not text")),
        };
        let is_stream = method.is_none_or(OperatorMethod::is_stream);
        let call = |method| Self { origin: peer.origin(), method, is_stream, node };
        Ok(method.or(other).map(call))
    }

    /// Checks the author's access now. Returns the time that is left of it, as [`check`] does.
    fn check(&self, group: &RaftGroup) -> Result<Option<Duration>, Status> {
        check(group, &self.origin.key, self.method, self.node.as_deref())
    }

    /// Returns true for an error of the call itself that the audit log needs: a denied secret, or a change that was
    /// rejected. The state records only those that become a command.
    fn is_recorded(&self, error: &Status) -> bool {
        let is_rejected = matches!(
            error.code(),
            Code::InvalidArgument | Code::FailedPrecondition | Code::AlreadyExists | Code::NotFound
        );
        !error.metadata().contains_key(AUDITED_METADATA)
            && (matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated)
                || is_rejected && self.method.scope() == Scope::Cluster)
    }

    /// Describes a denial of this call.
    fn denial(&self, reason: &Status) -> Denial {
        let method = self.method.as_str();
        let call = match &self.node {
            None => method.to_owned(),
            Some(node) => format!("{method} about {node}"),
        };
        // The message about a mistake may quote a secret.
        let reason = if reason.code() == Code::InvalidArgument {
            "the request is invalid"
        } else {
            reason.message()
        };
        Denial { origin: self.origin, call: Some(call), reason: reason.to_owned() }
    }

    /// Waits until the author may not make the call any more. Returns the reason.
    async fn wait_for_denial(self, group: RaftGroup) -> Status {
        let mut changes = group.watch_state();
        loop {
            changes.mark_unchanged();
            let left = match self.check(&group) {
                Ok(left) => left.unwrap_or(RECHECK_INTERVAL),
                Err(denial) => return denial,
            };
            tokio::select! {
                outcome = changes.changed() => if outcome.is_err() {
                    return Status::unavailable("this node's Raft has stopped");
                },
                () = sleep(left.min(RECHECK_INTERVAL)) => {}
            }
        }
    }
}

fn time_left(operator: &Operator, now: UnixMillis) -> Option<Duration> {
    operator.expires_at().map(|end| end.saturating_duration_since(now))
}

fn denied(error: &AuthorizationError) -> Status {
    match error {
        AuthorizationError::UnknownOperator { .. } | AuthorizationError::Expired { .. } => {
            Status::unauthenticated(error.to_string())
        }
        AuthorizationError::RoleForbids { .. }
        | AuthorizationError::ClusterForbidden { .. }
        | AuthorizationError::SecretForbidden { .. }
        | AuthorizationError::ClusterSecretForbidden { .. }
        | AuthorizationError::NodeForbidden { .. } => Status::permission_denied(error.to_string()),
    }
}

/// Guards a service of the operator port.
#[derive(Debug, Clone)]
pub(super) struct AccessGuard<S> {
    service: S,
    /// The call whose rules hold for the calls of this service. `None` for the operator API itself.
    counts_as: Option<OperatorMethod>,
    group: RaftGroup,
    denials: Denials,
    /// `None` for a service that tells nothing about the cluster.
    first_call: Option<FirstCall>,
}

impl<S> AccessGuard<S> {
    pub(super) fn new(
        service: S,
        group: RaftGroup,
        denials: Denials,
        first_call: FirstCall,
    ) -> Self {
        Self { service, counts_as: None, group, denials, first_call: Some(first_call) }
    }

    /// Lets every operator make the calls of a service that is not the operator API.
    pub(super) fn for_everyone(service: S, group: RaftGroup, denials: Denials) -> Self {
        Self { service, counts_as: Some(OperatorMethod::Version), group, denials, first_call: None }
    }
}

impl<S: NamedService> NamedService for AccessGuard<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for AccessGuard<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let checked = GuardedCall::of(&request, self.counts_as).and_then(|call| {
            if let Some(call) = &call {
                let checked = call.check(&self.group);
                checked.inspect_err(|reason| self.denials.report(call.denial(reason)))?;
            }
            Ok(call)
        });
        let call = match checked {
            Ok(call) => call,
            Err(denial) => return Box::pin(async { Ok(denial.into_http()) }),
        };
        let reply = self.service.call(request);
        let (group, denials) = (self.group.clone(), self.denials.clone());
        let first_call = self.first_call.clone();
        Box::pin(async move {
            if let (Some(first_call), Some(call)) = (first_call, &call)
                && let Err(refusal) = first_call.claim(&call.origin.key).await
            {
                return Ok(not_begun(refusal).into_http());
            }
            let reply = reply.await?;
            if let (Some(call), Some(status)) = (&call, Status::from_header_map(reply.headers()))
                && call.is_recorded(&status)
            {
                denials.report(call.denial(&status));
            }
            Ok(match call.filter(|call| call.is_stream) {
                Some(call) => {
                    reply.map(|body| Body::new(GuardedBody::new(body, call.wait_for_denial(group))))
                }
                None => reply,
            })
        })
    }
}

/// The body of a reply, which ends with a status once access to it has ended. Each of its frames holds
/// whole messages.
struct GuardedBody {
    /// `None` after the denial.
    body: Arc<Mutex<Option<Body>>>,
    /// Drops the body, and so its container or its place among a node's streams. A body is polled only while the caller
    /// reads, and a thief would not.
    denial: JoinSet<Status>,
}

impl GuardedBody {
    fn new(body: Body, denial: impl Future<Output = Status> + Send + 'static) -> Self {
        let body = Arc::new(Mutex::new(Some(body)));
        let shared = Arc::downgrade(&body);
        let denial = JoinSet::from_iter([async move {
            let denial = denial.await;
            if let Some(body) = shared.upgrade() {
                *body.lock().unwrap_or_else(PoisonError::into_inner) = None;
            }
            denial
        }]);
        Self { body, denial }
    }
}

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Poll::Ready(ended) = self.denial.poll_join_next(context) {
            return Poll::Ready(ended.map(|denial| {
                let mut trailers = http::HeaderMap::new();
                let denial = denial.unwrap_or_else(|_| Status::unavailable("this node stops"));
                denial.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
            }));
        }
        let mut body = self.body.lock().unwrap_or_else(PoisonError::into_inner);
        body.as_mut().map_or(Poll::Pending, |body| Pin::new(body).poll_frame(context))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::future::poll_fn;
    use tonic::Code;

    use super::*;

    async fn next(body: &mut (impl HttpBody<Data = Bytes, Error = Status> + Unpin)) -> String {
        match poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await {
            None => "the end".to_owned(),
            Some(Err(error)) => error.to_string(),
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => String::from_utf8(data.to_vec()).unwrap(),
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap();
                    Status::from_header_map(&trailers).unwrap().code().to_string()
                }
            },
        }
    }

    fn piece() -> Body {
        Body::new("piece".to_owned())
    }

    #[tokio::test]
    async fn a_reply_ends_with_the_reason_once_its_reader_may_not_have_it() {
        let mut open = GuardedBody::new(piece(), pending());
        assert_eq!([next(&mut open).await, next(&mut open).await], ["piece", "the end"]);
        // The next piece is ready, and is not sent.
        let mut ended = GuardedBody::new(piece(), ready(Status::unauthenticated("removed")));
        tokio::task::yield_now().await;
        // The bug: the unread streams of a removed operator kept all places of a node.
        assert!(ended.body.lock().unwrap().is_none(), "it is dropped without a reader");
        let code = Code::Unauthenticated.to_string();
        assert_eq!([next(&mut ended).await, next(&mut ended).await], [code, "the end".to_owned()]);
    }
}
