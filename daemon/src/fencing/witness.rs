//! The calls between a machine, its witnesses and the leader, from both sides.

use std::time::Duration;

use muster_messages::node::{
    BeatReply, BeatRequest, TestifyReply, TestifyRequest, beat_reply, testify_reply,
};
use muster_services::node::node_client::NodeClient;
use muster_state::fencing::witness::{Beat, BeatAnswer, Testimony};
use muster_transport::endpoint::NodeChannel;
use muster_types::time::whole_millis;
use muster_types::{LogIndex, NodeId};
use tokio::time::timeout;
use tonic::Code;

use crate::process::clock::since_boot;
use crate::status::LocalNode;

/// Time limit of a call. Later ones do not wait for it.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn send_beat(witness: NodeChannel, beat: Beat) -> Result<BeatAnswer, Code> {
    let request = BeatRequest {
        record: beat.record.0,
        ticket: beat.ticket,
        sent_ns: beat.sent.as_nanos().try_into().unwrap_or(u64::MAX),
        silence_ms: beat.silence.map(whole_millis),
    };
    let reply = timeout(CALL_TIMEOUT, NodeClient::new(witness).beat(request)).await;
    let reply = reply.map_err(|_| Code::DeadlineExceeded)?.map_err(|status| status.code())?;
    Ok(match reply.into_inner().outcome {
        Some(beat_reply::Outcome::Accepted(is_leaving)) => BeatAnswer::Accepted { is_leaving },
        Some(beat_reply::Outcome::Ticket(ticket)) => BeatAnswer::Ticket(ticket),
        Some(beat_reply::Outcome::Refused(_)) => BeatAnswer::Refused,
        None => BeatAnswer::Outdated,
    })
}

pub(crate) fn answer_beat(own: &LocalNode, node: NodeId, request: &BeatRequest) -> BeatReply {
    let beat = Beat {
        record: LogIndex(request.record),
        ticket: request.ticket,
        sent: Duration::from_nanos(request.sent_ns),
        silence: request.silence_ms.map(Duration::from_millis),
    };
    let fencing = own.status.fencing();
    let answer = fencing.witness().hear(node, beat, since_boot(), rand::random());
    let outcome = match answer {
        BeatAnswer::Accepted { is_leaving } => Some(beat_reply::Outcome::Accepted(is_leaving)),
        BeatAnswer::Ticket(ticket) => Some(beat_reply::Outcome::Ticket(ticket)),
        BeatAnswer::Refused => Some(beat_reply::Outcome::Refused(true)),
        BeatAnswer::Outdated => None,
    };
    BeatReply { outcome }
}

/// Asks another witness. One that does not answer abstains.
pub(crate) async fn ask(witness: NodeChannel, node: NodeId, record: LogIndex) -> Testimony {
    let request = TestifyRequest { node: node.to_vec(), record: record.0 };
    let reply = timeout(CALL_TIMEOUT, NodeClient::new(witness).testify(request)).await;
    match reply.ok().and_then(Result::ok).and_then(|reply| reply.into_inner().outcome) {
        Some(testify_reply::Outcome::DueInMs(time)) => {
            Testimony::DueIn(Duration::from_millis(time))
        }
        Some(testify_reply::Outcome::OverdueMs(time)) => {
            Testimony::Overdue(Duration::from_millis(time))
        }
        None => Testimony::Abstains,
    }
}

/// Returns the testimony of this node.
pub(crate) fn testify(own: &LocalNode, node: &NodeId, record: LogIndex) -> Testimony {
    let fencing = own.status.fencing();
    let now = since_boot();
    fencing.witness().testify(node, record, now)
}

pub(crate) fn testimony_message(testimony: Testimony) -> TestifyReply {
    let outcome = match testimony {
        Testimony::Abstains => None,
        Testimony::DueIn(time) => Some(testify_reply::Outcome::DueInMs(whole_millis(time))),
        Testimony::Overdue(time) => Some(testify_reply::Outcome::OverdueMs(whole_millis(time))),
    };
    TestifyReply { outcome }
}
