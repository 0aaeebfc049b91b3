//! The call `Watch` with its own reader. The generated client would hold all members as messages. And
//! tonic keeps a buffer of up to twice the largest message for as long as a stream lasts.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, TE};
use hyper::{Request, Version};
use muster_transport::endpoint::{ClusterTrust, MemberDirectory, NodeChannel};
use muster_types::limits::MAX_VIEW;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::machine::convert::{ReceivedView, decode_view};

/// Path of the call.
const PATH: &str = "/muster.node.v1.Node/Watch";

/// Bytes before each message of gRPC: a flag for compression, and the length.
const PREFIX: usize = 5;

/// A `WatchRequest` with its prefix. It accepts deltas.
const REQUEST: &[u8] = &[0, 0, 0, 0, 2, 8, 1];

/// A stream of views.
#[derive(Debug)]
pub(super) struct Views {
    body: Incoming,
    /// The start of the next message.
    partial: Vec<u8>,
    /// The rest of the last frame.
    unread: Bytes,
    /// The members of the last view.
    previous: Option<MemberDirectory>,
    trust: watch::Receiver<Arc<ClusterTrust>>,
}

/// Opens the stream of views. They share the unchanged entries of the directory in `trust`.
pub(super) async fn open(
    channel: NodeChannel,
    trust: watch::Receiver<Arc<ClusterTrust>>,
) -> Result<Views, Status> {
    let request = Request::post(PATH)
        .version(Version::HTTP_2)
        .header(TE, "trailers")
        .header(CONTENT_TYPE, "application/grpc")
        .body(Body::new(Full::new(Bytes::from_static(REQUEST))))
        .expect("the path and the headers are valid");
    let response = channel.oneshot(request).await?;
    // A rejected call has its status in the headers.
    if let Some(status) = Status::from_header_map(response.headers()) {
        return Err(status);
    }
    Ok(Views {
        body: response.into_body(),
        partial: Vec::new(),
        unread: Bytes::new(),
        previous: None,
        trust,
    })
}

impl Views {
    /// Returns the next view, or `None` at the end of the stream. Loses nothing if it is cancelled.
    pub(super) async fn message(&mut self) -> Result<Option<ReceivedView>, Status> {
        loop {
            if let Some(message) = assemble(&mut self.partial, &mut self.unread)? {
                let known = Arc::clone(&self.trust.borrow());
                let view = decode_view(&mut &message[PREFIX..], &known.directory)
                    .map_err(|error| Status::internal(error.to_string()))?
                    .complete(self.previous.as_ref())
                    .ok_or_else(|| Status::internal("cannot read a delta as the first view"))?;
                self.previous = Some(view.registry.clone());
                return Ok(Some(view));
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            match frame.map_err(|error| Status::from_error(Box::new(error)))?.into_data() {
                Ok(data) => self.unread = data,
                Err(last) => {
                    let status = last.trailers_ref().and_then(Status::from_header_map);
                    return status.filter(|status| status.code() != Code::Ok).map_or(Ok(None), Err);
                }
            }
        }
    }
}

/// Moves the bytes of one message from `unread` to `partial`. Returns the message with its prefix once it
/// is complete.
fn assemble(partial: &mut Vec<u8>, unread: &mut Bytes) -> Result<Option<Vec<u8>>, Status> {
    loop {
        let length = match partial.first_chunk::<PREFIX>().copied() {
            None => 0,
            Some([0, length @ ..]) => u32::from_be_bytes(length) as usize,
            Some(_) => return Err(Status::internal("cannot read a compressed view")),
        };
        if length > MAX_VIEW {
            let why = format!("cannot read a view of {length} bytes: the limit is {MAX_VIEW}");
            return Err(Status::out_of_range(why));
        }
        let missing = PREFIX + length - partial.len();
        if missing == 0 {
            return Ok(Some(std::mem::take(partial)));
        }
        if unread.is_empty() {
            return Ok(None);
        }
        let count = missing.min(unread.len());
        partial.reserve_exact(missing);
        partial.extend_from_slice(&unread.split_to(count));
    }
}

#[cfg(test)]
mod tests {
    use muster_messages::node::WatchRequest;
    use prost::Message as _;

    use super::*;

    #[test]
    fn the_request_accepts_deltas() {
        let message = assemble(&mut Vec::new(), &mut Bytes::from_static(REQUEST)).unwrap().unwrap();
        assert_eq!(message[PREFIX..], WatchRequest { accepts_deltas: true }.encode_to_vec());
    }

    #[test]
    fn messages_are_assembled_from_frames_of_any_size_and_leave_no_buffer() {
        let sent = [vec![0, 0, 0, 0, 3, 7, 8, 9], vec![0; PREFIX], vec![0, 0, 0, 0, 1, 6]];
        let stream = sent.concat();
        for size in 1..=stream.len() {
            let (mut partial, mut received) = (Vec::new(), Vec::new());
            for frame in stream.chunks(size) {
                let mut unread = Bytes::copy_from_slice(frame);
                while let Some(message) = assemble(&mut partial, &mut unread).unwrap() {
                    received.push(message);
                }
            }
            assert_eq!(received, sent, "frames of {size} bytes");
            assert_eq!(partial.capacity(), 0);
        }
    }

    #[test]
    fn a_message_that_is_compressed_or_too_long_is_refused_by_its_prefix() {
        let refusal = |flag: u8, length: usize| {
            let mut prefix = vec![flag];
            prefix.extend(u32::try_from(length).unwrap().to_be_bytes());
            assemble(&mut Vec::new(), &mut Bytes::from(prefix)).err().map(|status| status.code())
        };
        assert_eq!(refusal(0, MAX_VIEW), None);
        assert_eq!(refusal(0, MAX_VIEW + 1), Some(Code::OutOfRange));
        assert_eq!(refusal(1, 1), Some(Code::Internal));
    }
}
