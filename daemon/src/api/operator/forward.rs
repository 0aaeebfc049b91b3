//! Operator calls about the node that the caller names, or about this one.

use futures::TryStreamExt as _;
use muster_messages::OperatorMethod;
use muster_services::BoxStream;
use prost::Message;
use tonic::Status;

use super::OperatorContext;
use super::arguments::WithArguments as _;
use super::context::CallContext;

impl OperatorContext {
    pub(super) async fn call_target<Q: Message, A: Message + Default>(
        &self,
        caller: &CallContext,
        call: OperatorMethod,
        request: &Q,
    ) -> Result<A, Status> {
        let node = self.target(caller)?;
        self.operations.call_node_within(caller, node, call, request, caller.node_timeout()).await
    }

    pub(super) async fn stream_from_target<Q: Message, A: Message + Default + 'static>(
        &self,
        caller: &CallContext,
        call: OperatorMethod,
        request: &Q,
    ) -> Result<BoxStream<A>, Status> {
        self.operations.stream_from_node(caller, self.target(caller)?, call, request).await
    }
}

/// Defines the handlers of the calls with the option `forwarded`.
macro_rules! forward_calls {
    (
        unary { $($call:ident $method:ident $request:ty, $reply:ty;)* }
        streamed { $($stream_call:ident $stream_method:ident $stream_request:ty, $item:ty;)* }
    ) => {
        impl OperatorContext {
            $(
                pub(super) async fn $method(
                    &self,
                    caller: &CallContext,
                    request: $request,
                ) -> Result<$reply, Status> {
                    self.call_target(caller, OperatorMethod::$call, &request).await
                }
            )*
            $(
                pub(super) async fn $stream_method(
                    &self,
                    caller: &CallContext,
                    request: $stream_request,
                ) -> Result<BoxStream<$item>, Status> {
                    let call = OperatorMethod::$stream_call;
                    let replies = self.stream_from_target(caller, call, &request).await?;
                    if self.may_see_arguments(caller) {
                        return Ok(replies);
                    }
                    Ok(Box::pin(replies.map_ok(|mut reply: $item| {
                        reply.withhold_arguments();
                        reply
                    })))
                }
            )*
        }
    };
}

muster_services::for_each_forwarded_call!(forward_calls);
