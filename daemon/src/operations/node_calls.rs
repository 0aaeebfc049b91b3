//! Calls about one node. This node answers those about itself, and forwards the others over the node API.

use std::sync::Arc;
use std::time::Duration;

use crate::operations::context::{Caller, Operations};
use bytes::Bytes;
use futures::StreamExt as _;
use muster_messages::OperatorMethod;
use muster_messages::node::ForwardRequest;
use muster_services::BoxStream;
use muster_services::node::node_client::NodeClient;
use muster_types::wire::{MAX_MESSAGE, SILENT_NODE_METADATA};
use muster_types::{NodeId, OperatorKey};
use prost::Message;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// Time limit for a node to answer a call about itself, or to begin a stream.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// The value of `ForwardRequest.operator` in a call that a controller makes.
pub(crate) const NO_OPERATOR: [u8; 32] = [0; 32];

impl Caller {
    /// Returns [`NODE_TIMEOUT`] after [`Self::shorten`].
    pub(crate) fn node_timeout(&self) -> Duration {
        self.shorten(NODE_TIMEOUT)
    }
}

impl Operations {
    /// Calls a node about itself. It may be this node.
    pub(crate) async fn call_node<Q: Message, A: Message + Default>(
        &self,
        caller: &Caller,
        node: NodeId,
        call: OperatorMethod,
        request: &Q,
    ) -> Result<A, Status> {
        self.call_node_within(caller, node, call, request, NODE_TIMEOUT).await
    }

    /// Like [`Self::call_node`], with another time limit.
    pub(crate) async fn call_node_within<Q: Message, A: Message + Default>(
        &self,
        caller: &Caller,
        node: NodeId,
        call: OperatorMethod,
        request: &Q,
        limit: Duration,
    ) -> Result<A, Status> {
        let answered = async {
            let mut answers = self.open(caller, node, call, request.encode_to_vec()).await?;
            answers.next().await.unwrap_or_else(|| Err(Status::internal("empty reply")))
        };
        let failure = self.failure(node);
        let answer = timeout(limit, answered).await.map_err(|_| failure.no_answer(limit))?;
        failure.decode(answer)
    }

    /// Calls a node for a stream of replies. They are fetched only as fast as the caller reads.
    pub(crate) async fn stream_from_node<Q: Message, A: Message + Default + 'static>(
        &self,
        caller: &Caller,
        node: NodeId,
        call: OperatorMethod,
        request: &Q,
    ) -> Result<BoxStream<A>, Status> {
        let opened = self.open(caller, node, call, request.encode_to_vec());
        let failure = self.failure(node);
        let limit = caller.node_timeout();
        let opened = timeout(limit, opened).await;
        let answers = opened
            .map_err(|_| failure.no_answer(limit))?
            .map_err(|status| failure.describe(&status))?;
        Ok(Box::pin(answers.map(move |answer| failure.decode(answer))))
    }

    async fn open(
        &self,
        caller: &Caller,
        node: NodeId,
        call: OperatorMethod,
        request: Vec<u8>,
    ) -> Result<BoxStream<Vec<u8>>, Status> {
        if node == self.group.me() {
            return Arc::clone(&self.local_calls).answer_locally(call, request).await;
        }
        let mut client = NodeClient::new(self.node.endpoint.operator_channel(node))
            .max_decoding_message_size(MAX_MESSAGE);
        let method = call.as_str().to_owned();
        let operator = caller.actor.operator().map_or(&NO_OPERATOR[..], OperatorKey::as_bytes);
        let forward = ForwardRequest { method, request, operator: operator.to_vec() };
        let answers = client.forward(forward).await?.into_inner();
        Ok(Box::pin(answers.map(|answer| answer.map(|reply| reply.response))))
    }

    fn failure(&self, node: NodeId) -> NodeFailure {
        let stop_reason = self.group.state().stop_reason(&node).map(str::to_owned);
        NodeFailure { name: self.name(&node), is_this_node: node == self.group.me(), stop_reason }
    }
}

/// Describes the failures of one node's calls.
struct NodeFailure {
    name: String,
    is_this_node: bool,
    /// The reason why the node has last stopped itself. It explains a silence better than the network does.
    stop_reason: Option<String>,
}

impl NodeFailure {
    fn decode<A: Message + Default>(&self, answer: Result<Vec<u8>, Status>) -> Result<A, Status> {
        let answer = answer.map_err(|status| self.describe(&status))?;
        let invalid =
            |error| Status::internal(format!("invalid reply from {}: {error}", self.name));
        A::decode(Bytes::from(answer)).map_err(invalid)
    }

    /// Returns the error of a call that the node answered with an error, or that did not reach it.
    fn describe(&self, status: &Status) -> Status {
        // With this code `musterctl` would blame the node that has taken the call.
        if status.code() == Code::Unimplemented {
            return Status::failed_precondition(format!(
                "{}: its musterd is too old for this call; `musterctl members` shows the versions",
                self.name
            ));
        }
        let why = in_plain_words(status.message());
        let failed = Status::new(status.code(), format!("{}: {why}", self.name));
        match status.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::Unauthenticated
                if !self.is_this_node =>
            {
                self.silent(failed)
            }
            _ => failed,
        }
    }

    fn no_answer(&self, limit: Duration) -> Status {
        let name = &self.name;
        self.silent(Status::deadline_exceeded(format!(
            "{name} did not answer within {limit:?}; check that it runs and that this node can reach it"
        )))
    }

    /// Marks the error of a call whose node did not answer. Another node would not help.
    fn silent(&self, mut status: Status) -> Status {
        if let Some(reason) = &self.stop_reason {
            status =
                Status::new(status.code(), format!("{} has stopped itself: {reason}", self.name));
        }
        status.metadata_mut().insert(SILENT_NODE_METADATA, MetadataValue::from_static("true"));
        status
    }
}

/// Describes a failed call to a member. A member without a certificate of this cluster is described
/// by the TLS library, in its own terms.
fn in_plain_words(message: &str) -> &str {
    if message.contains("invalid peer certificate") {
        "answers, but shows no certificate of this cluster: it was wiped, or has not finished joining"
    } else {
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_its_certificate_is_reported_in_plain_words() {
        let tls = "dial 10.0.0.15:50000: the cryptographic handshake failed: error 48: invalid peer \
                   certificate: UnknownIssuer";
        assert!(in_plain_words(tls).starts_with("answers, but shows no certificate"));
        assert_eq!(in_plain_words("no route to host"), "no route to host");
    }

    #[test]
    fn an_older_node_is_named_as_the_one_that_lacks_a_call() {
        let failure =
            NodeFailure { name: "worker-1".to_owned(), is_this_node: false, stop_reason: None };
        let described = failure.describe(&Status::unimplemented("unknown call"));
        assert_eq!(described.code(), Code::FailedPrecondition);
        assert!(described.message().starts_with("worker-1: its musterd is too old"));
    }

    #[test]
    fn only_another_node_can_be_silent() {
        let is_silent = |is_this_node, code| {
            let failure = NodeFailure { name: "cp-1".to_owned(), is_this_node, stop_reason: None };
            let described = failure.describe(&Status::new(code, "why"));
            assert_eq!(described.message(), "cp-1: why");
            described.metadata().contains_key(SILENT_NODE_METADATA)
        };
        assert!(is_silent(false, Code::Unavailable));
        assert!(!is_silent(true, Code::Unavailable));
        assert!(!is_silent(false, Code::NotFound));
    }
}
