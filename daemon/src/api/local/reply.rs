//! Replies to the calls about this node, encoded for either API.

use std::pin::Pin;

use futures::{Stream, StreamExt as _, stream};
use prost::Message;
use tonic::Status;

/// Stream of the encoded replies to one call.
pub type ReplyStream = Pin<Box<dyn Stream<Item = Result<Vec<u8>, Status>> + Send>>;

/// Decodes the request of a call.
fn decode<Q: Message + Default>(request: &[u8]) -> Result<Q, Status> {
    Q::decode(request).map_err(|error| Status::invalid_argument(format!("the request: {error}")))
}

/// Answers a call that has one reply.
pub(super) async fn unary<Q: Message + Default, A: Message>(
    request: &[u8],
    answer: impl AsyncFnOnce(Q) -> Result<A, Status>,
) -> Result<ReplyStream, Status> {
    let reply = answer(decode(request)?).await?.encode_to_vec();
    Ok(Box::pin(stream::iter([Ok(reply)])))
}

/// Answers a call that has a stream of replies.
pub(super) async fn streamed<Q: Message + Default, A: Message, S>(
    request: &[u8],
    answer: impl AsyncFnOnce(Q) -> Result<S, Status>,
) -> Result<ReplyStream, Status>
where
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let answers = answer(decode(request)?).await?;
    Ok(Box::pin(answers.map(|answer| answer.map(|reply| reply.encode_to_vec()))))
}

/// Runs `work`, which reads from the disk or the kernel, on a thread for that.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| Status::internal("the call failed in this node; its log has the reason"))
}
