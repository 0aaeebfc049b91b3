//! Repeated calls. A call with a request id takes effect once, and each node answers a repetition with the first
//! reply.

use std::time::Duration;

use futures::future::BoxFuture;
use muster_messages::OperatorMethod;
use muster_services::BoxStream;
use muster_state::codec::{decode, encode};
use muster_state::command::RequestId;
use muster_state::feature_level::REQUEST_IDS;
use muster_state::{Command, MAX_KEPT_REPLY, RequestResult};
use muster_types::OperatorKey;
use muster_types::error::chain;
use muster_types::wire::{NODE_METADATA, NOT_BEGUN_METADATA, REQUEST_ID_METADATA};
use prost::Message;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use tracing::debug;

use super::context::{CallContext, OperatorContext};
use crate::operation_error::OperationError;
use crate::operations::audit::not_recorded;

/// Longest request id, in bytes.
const MAX_ID: usize = 128;

/// Time for which a reply waits until the group has it. The change is made, so the record may also follow.
const RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for which an attempt waits for an earlier one. That may still run, or its result is on its way to this node.
const EARLIER_RESULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The way in which a call makes its change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// One command, which `Operations::commit` proposes together with the reply.
    Command,
    /// An action outside of the replicated state. Only the attempt that has claimed it may run.
    Action,
    /// Steps that any attempt may complete.
    Steps,
    /// The handler uses the id itself: as a rollout's nonce, to claim its first step, or unless it makes a dry run.
    ByHandler,
}

/// Returns `None` for a read, and for a change that its own content identifies: a digest or a target value.
const fn effect(method: OperatorMethod) -> Option<Effect> {
    use OperatorMethod as M;
    match method {
        M::ApplyConfig
        | M::ConfirmConfig
        | M::AdmitNode
        | M::CreateToken
        | M::RevokeToken
        | M::AddOperator
        | M::ChangeOperator
        | M::RemoveOperator
        | M::ImportRelease
        | M::RemoveRelease
        | M::ControlRollout
        | M::AddImageArchive
        | M::RemoveImageArchive => Some(Effect::Command),
        M::ControlUnit
        | M::CordonNode
        | M::UncordonNode
        | M::EtcdDisarm
        | M::EtcdDefrag
        | M::AbortEtcdRestore
        | M::EtcdForfeitLeadership => Some(Effect::Action),
        M::RemoveNode | M::RestoreEtcd | M::SetStandby | M::FenceNode | M::ResumeGitOps => {
            Some(Effect::Steps)
        }
        M::StartRollout | M::StartPrivilegedRollout | M::DrainNode | M::ChangeRole => {
            Some(Effect::ByHandler)
        }
        _ => None,
    }
}

/// Returns the id of a change. It covers the caller and the content, so it never yields the reply of another call.
pub(super) fn request_id(
    key: &OperatorKey,
    method: OperatorMethod,
    metadata: &MetadataMap,
    content: &dyn Fn() -> Vec<u8>,
) -> Result<Option<RequestId>, Status> {
    let value = |name: &str| metadata.get(name).map(MetadataValue::as_encoded_bytes);
    let Some(id) = effect(method).and(value(REQUEST_ID_METADATA)) else { return Ok(None) };
    if !(1..=MAX_ID).contains(&id.len()) {
        return Err(Status::invalid_argument(format!(
            "{REQUEST_ID_METADATA} must have 1 to {MAX_ID} characters; use a new UUID for each change"
        )));
    }
    let (method, node) = (method.as_str().as_bytes(), value(NODE_METADATA).unwrap_or_default());
    Ok(Some(RequestId::of(&[id, key.as_bytes(), method, node, &content()])))
}

/// A reply as it is kept for a repetition. The parameter only keeps the two implementations apart.
pub(super) trait KeptReply<const IS_STREAM: bool>: Sized {
    fn to_bytes(&self) -> Option<Vec<u8>> {
        None
    }

    fn from_bytes(_: &[u8]) -> Option<Self> {
        None
    }
}

impl<T> KeptReply<true> for BoxStream<T> {}

impl<M: Message + Default> KeptReply<false> for M {
    fn to_bytes(&self) -> Option<Vec<u8>> {
        (self.encoded_len() <= MAX_KEPT_REPLY).then(|| self.encode_to_vec())
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

/// Converts the first result of a request. `own` is the reply of this attempt, if it has one.
fn first_reply<const S: bool, R: KeptReply<S>>(
    first: RequestResult,
    own: Option<R>,
) -> Result<R, Status> {
    first.outcome.into_result().map_err(OperationError::audited)?;
    first.reply.and_then(|bytes| R::from_bytes(&bytes)).or(own).ok_or_else(|| {
        Status::already_exists(
            "the change was made, and its reply is not kept; see `musterctl audit`",
        )
    })
}

/// Returns the message of an error after which the action may have taken place.
fn uncertain_failure(status: &Status) -> Option<Vec<u8>> {
    let is_uncertain = matches!(status.code(), Code::DeadlineExceeded | Code::Unavailable)
        && !status.metadata().contains_key(NOT_BEGUN_METADATA);
    is_uncertain.then(|| status.message().into())
}

/// Returns true for a call that only one attempt may run. That attempt must outlive its connection.
pub(super) const fn is_claimed(method: OperatorMethod) -> bool {
    matches!(effect(method), Some(Effect::Action)) || matches!(method, OperatorMethod::DrainNode)
}

impl OperatorContext {
    /// Answers a call by its handler, unless its request has a result.
    pub(super) async fn answer_once<const S: bool, R: KeptReply<S>>(
        &self,
        caller: &CallContext,
        method: OperatorMethod,
        handler: BoxFuture<'_, Result<R, Status>>,
    ) -> Result<R, Status> {
        let effect = effect(method).filter(|effect| *effect != Effect::ByHandler);
        self.answer_with(caller, effect, handler).await
    }

    /// Completes [steps](Effect::Steps) for a handler, unless its request has a result.
    pub(super) async fn complete_once<R: KeptReply<false>>(
        &self,
        caller: &CallContext,
        steps: BoxFuture<'_, Result<R, Status>>,
    ) -> Result<R, Status> {
        self.answer_with(caller, Some(Effect::Steps), steps).await
    }

    async fn answer_with<const S: bool, R: KeptReply<S>>(
        &self,
        caller: &CallContext,
        effect: Option<Effect>,
        handler: BoxFuture<'_, Result<R, Status>>,
    ) -> Result<R, Status> {
        let (Some(id), Some(effect)) = (caller.request, effect) else {
            return handler.await;
        };
        let claim = self.begin_attempt(id, effect, caller.shorten(EARLIER_RESULT_TIMEOUT)).await;
        if let Some(first) = self.result_of(id) {
            return first_reply(first, None);
        }
        let claim = claim?;
        let result = handler.await;
        let ending = match &result {
            Ok(reply) => (effect != Effect::Command).then(|| (id, reply.to_bytes())),
            Err(status) => claim.map(|claim| (claim, uncertain_failure(status))),
        };
        if let Some((id, reply)) = ending {
            timeout(RECORD_TIMEOUT, self.record_result(id, reply)).await.ok();
        }
        // The handler has caught up. It may have failed because an earlier attempt has made the change.
        match self.result_of(id) {
            Some(first) => first_reply(first, result.ok()),
            None => result,
        }
    }

    fn result_of(&self, id: RequestId) -> Option<RequestResult> {
        self.group.state().request_result(id).cloned()
    }

    /// Makes sure that the handler cannot repeat an effect. Returns its claim, if it needs one.
    fn begin_attempt(
        &self,
        id: RequestId,
        effect: Effect,
        patience: Duration,
    ) -> BoxFuture<'_, Result<Option<RequestId>, Status>> {
        Box::pin(async move {
            if self.group.state().feature_level() < REQUEST_IDS || self.result_of(id).is_some() {
                return Ok(None);
            }
            match effect {
                Effect::Command | Effect::ByHandler => Ok(None),
                Effect::Steps => {
                    self.operations.before_change().await?;
                    Ok(None)
                }
                Effect::Action => self.claim(id, patience).await.map(Some),
            }
        })
    }

    /// Claims an action. A claim is a result whose reply is the id of the attempt. A result under that id
    /// is its failure. Unless that is [uncertain](uncertain_failure), the next attempt takes the next turn.
    async fn claim(&self, id: RequestId, patience: Duration) -> Result<RequestId, Status> {
        let deadline = Instant::now() + patience;
        let own = RequestId(rand::random(), rand::random());
        let mut turn = id.step(0);
        loop {
            if self.result_of(turn).is_none() {
                let claim = self.group.identify(turn, Command::Barrier, Some(encode(&own)));
                let mut claimed = self.operations.propose_audit(claim).await;
                if claimed.is_ok() && self.result_of(turn).is_none() {
                    claimed = self.operations.current().await.map(drop);
                }
                if let Err(error) = claimed {
                    // It may still be committed.
                    drop(self.record_result(own, None));
                    return Err(not_recorded(&error).into());
                }
            }
            let holder = self.result_of(turn).and_then(|claim| decode(&claim.reply?, "claim").ok());
            if holder == Some(own) {
                return Ok(own);
            }
            let mut states = self.group.watch_state();
            let has_ended = states.wait_for(|state| {
                holder.into_iter().chain([id]).any(|one| state.request_result(one).is_some())
            });
            timeout_at(deadline, has_ended).await.ok();
            let failure = holder.and_then(|holder| self.result_of(holder)).ok_or_else(|| {
                Status::unavailable("an earlier attempt of this call has begun, and has no result yet; see `musterctl audit`")
            })?;
            if let Some(why) = failure.reply {
                return Err(Status::unavailable(String::from_utf8_lossy(&why)));
            }
            turn = turn.step(0);
        }
    }

    /// Records a result in the background.
    fn record_result(&self, id: RequestId, reply: Option<Vec<u8>>) -> JoinHandle<()> {
        let group = self.group.clone();
        tokio::runtime::Handle::current().spawn(async move {
            if let Err(error) = group.propose_once(id, Command::Barrier, reply).await {
                debug!(error = chain(&error), "cannot record the result of a call");
            }
        })
    }
}
