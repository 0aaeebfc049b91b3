//! The operator API. Every call first looks up the caller's key and role. A call about one node is
//! answered here or forwarded to that node.

mod access;
mod applicants;
mod arguments;
mod audit;
mod backup;
mod config;
mod context;
mod cordon;
mod debug;
mod defragmentation;
mod disks;
mod etcd;
mod etcd_majority;
mod etcd_restore;
mod files;
mod finish_upgrade;
mod first_call;
mod first_release_keys;
mod fork;
mod forward;
#[cfg(test)]
mod fuzz;
mod gitops;
mod health;
mod images;
mod kubernetes;
mod kubernetes_status;
mod last_lines;
mod level_changes;
mod list_gains;
mod machine;
mod manifests;
mod measured;
mod members;
mod nodes;
mod operators;
mod os;
mod rebuild;
mod recovery;
mod releases;
mod removal;
mod retries;
mod roles;
mod rollouts;
mod server;
mod shutdown;
mod standard;
mod time;
mod tokens;
mod units;

use std::sync::Arc;

use futures::future::BoxFuture;
use muster_messages::OperatorMethod;
use muster_services::operator::operator_server::Operator;
use muster_transport::endpoint::timeout_of;
use muster_types::wire::{NODE_METADATA, REQUEST_ID_METADATA};
use tonic::{Request, Response, Status};

pub use access::check_forwarded;
use context::CallContext;
pub(crate) use context::OperatorContext;
pub(crate) use server::serve;

use super::listen::OperatorPeer;
use crate::operations::Caller;

/// The service on one control-plane node.
#[derive(Debug, Clone)]
pub(crate) struct OperatorService {
    context: Arc<OperatorContext>,
}

impl OperatorService {
    pub(crate) fn new(context: Arc<OperatorContext>) -> Self {
        Self { context }
    }
}

/// Returns the caller, and the node that a call names. [`access`] has checked the call at its headers, but the
/// caller may have held the request back since.
fn caller<T: prost::Message>(
    context: &OperatorContext,
    method: OperatorMethod,
    request: &Request<T>,
) -> Result<CallContext, Status> {
    let peer = request
        .extensions()
        .get::<OperatorPeer>()
        .ok_or_else(|| Status::internal("the request did not come over the operator port"))?;
    let actor = context.actor(peer.origin());
    let (node, timeout) = (target(request)?, timeout_of(request.metadata().as_ref()));
    access::check(&context.group, &peer.key, method, node.as_deref())?;
    let deadline = timeout.and_then(|timeout| tokio::time::Instant::now().checked_add(timeout));
    let encoded = || request.get_ref().encode_to_vec();
    let request = retries::request_id(&peer.key, method, request.metadata(), &encoded)?;
    crate::config::host::count_operator_call();
    Ok(CallContext { caller: Caller { actor, deadline, request }, key: peer.key, node })
}

/// Returns the node that a call names in its metadata.
fn target<T>(request: &Request<T>) -> Result<Option<String>, Status> {
    let Some(value) = request.metadata().get(NODE_METADATA) else { return Ok(None) };
    let text = value.to_str().map_err(|_| Status::invalid_argument("muster-node is not text"))?;
    Ok(Some(text.to_owned()))
}

type ReplyFuture<'call, T> = BoxFuture<'call, Result<Response<T>, Status>>;

/// Lets a call run to its end, also if its caller is gone.
fn detach<T: Send + 'static>(reply: ReplyFuture<'static, T>) -> ReplyFuture<'static, T> {
    let task = tokio::runtime::Handle::current().spawn(reply);
    Box::pin(async move { task.await.map_err(|error| Status::unavailable(error.to_string()))? })
}

/// Implements the service: each call is answered by the method of [`OperatorContext`] that has its name. A call
/// without such a method does not compile.
///
/// The signatures are those of `async_trait`. Under their bounds on lifetimes rustc proves `Send` anew for each
/// call (rust-lang/rust#87012), which took 35 s in all. So the future is made in a function without bounds.
macro_rules! answer_calls {
    ($($call:ident $method:ident $request:ty, $reply:ty;)+) => {
        impl Operator for OperatorService {
            $(
                fn $method<'service: 'call, 'call>(
                    &'service self,
                    request: Request<$request>,
                ) -> ReplyFuture<'call, $reply>
                where
                    Self: 'call,
                {
                    fn answer(
                        context: Arc<OperatorContext>,
                        request: Request<$request>,
                    ) -> ReplyFuture<'static, $reply> {
                        let has_id = request.metadata().contains_key(REQUEST_ID_METADATA);
                        let reply: ReplyFuture<'static, $reply> = Box::pin(async move {
                            let caller = caller(&context, OperatorMethod::$call, &request)?;
                            let handler = Box::pin(context.$method(&caller, request.into_inner()));
                            context.answer_once(&caller, OperatorMethod::$call, handler).await.map(Response::new)
                        });
                        if const { retries::is_claimed(OperatorMethod::$call) } && has_id { detach(reply) } else { reply }
                    }
                    answer(Arc::clone(&self.context), request)
                }
            )+
        }
    };
}

muster_services::for_each_operator_call!(answer_calls);
