//! Results of recent commands by their id, so that a repeated command takes effect once (Ongaro, "Consensus:
//! Bridging Theory and Practice", section 6.3).

mod reply;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use muster_types::LogIndex;
use muster_types::text::sanitize_within;
use serde::{Deserialize, Serialize};

use super::command::{IdentifiedCommand, RequestId};
use super::limits::MAX_AUDIT_OUTCOME;
use super::{ApplyContext, ClusterState, CommandOutcome, CommandRefusal, RefusalKind};

/// Number of results that are kept at least.
pub const KEPT_RESULTS: usize = 4096;

/// Largest reply that is kept, in bytes.
pub const MAX_KEPT_REPLY: usize = 64 << 10;

/// Bytes of all kept replies. Older results lose their reply, and still prevent a repetition.
const MAX_REPLY_BYTES: usize = 1 << 20;

/// Results that are shared between copies of the state, and evicted, together.
const CHUNK: usize = 32;

/// The first result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestResult {
    id: RequestId,
    index: LogIndex,
    pub outcome: CommandOutcome,
    /// The encoded reply of the operator API; `None` if it is not kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<Arc<[u8]>>,
}

/// The newest results, oldest first. Replies and refusals may differ between versions, so this is no part of the
/// digest, and only the number of results decides which ids are kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RecentRequests {
    chunks: VecDeque<Arc<Vec<RequestResult>>>,
    reply_bytes: usize,
    /// Log index of the last evicted result.
    evicted_index: LogIndex,
}

fn reply_size(result: &RequestResult) -> usize {
    result.reply.as_ref().map_or(0, |reply| reply.len())
}

impl RecentRequests {
    fn push(&mut self, result: RequestResult) {
        self.reply_bytes = self.reply_bytes.saturating_add(reply_size(&result));
        match self.chunks.back_mut().filter(|chunk| chunk.len() < CHUNK) {
            Some(chunk) => Arc::make_mut(chunk).push(result),
            None => self.chunks.push_back(Arc::new(vec![result])),
        }
        if self.chunks.len() > KEPT_RESULTS / CHUNK + 1 {
            for evicted in self.chunks.pop_front().unwrap_or_default().iter() {
                self.reply_bytes = self.reply_bytes.saturating_sub(reply_size(evicted));
                self.evicted_index = evicted.index;
            }
        }
        for chunk in &mut self.chunks {
            while self.reply_bytes > MAX_REPLY_BYTES
                && let Some(at) = chunk.iter().position(|result| reply_size(result) > 0)
            {
                self.reply_bytes -= reply_size(&chunk[at]).min(self.reply_bytes);
                Arc::make_mut(chunk)[at].reply = None;
            }
        }
    }
}

impl ClusterState {
    /// Returns the result of a recent command.
    pub fn request_result(&self, id: RequestId) -> Option<&RequestResult> {
        let mut chunks = self.requests.chunks.iter().rev();
        chunks.find_map(|chunk| chunk.iter().find(|result| result.id == id))
    }

    /// Applies a command unless its id has a result, and returns the first outcome.
    pub(super) fn apply_once(
        &mut self,
        at: ApplyContext,
        once: &IdentifiedCommand,
    ) -> CommandOutcome {
        if let Some(first) = self.request_result(once.id) {
            return first.outcome.clone();
        }
        if once.known_index < self.requests.evicted_index {
            return CommandOutcome::Refused(CommandRefusal::new(
                RefusalKind::NotNow,
                "the change was delayed for too long, and may have been made; see `musterctl audit`",
            ));
        }
        let outcome = self.apply_command(at, &once.command);
        let (kept, reply) = match &outcome {
            // It asks for another attempt.
            CommandOutcome::Refused(refusal) if refusal.kind == RefusalKind::NotNow => {
                return outcome;
            }
            CommandOutcome::Refused(refusal) if refusal.message.len() > MAX_AUDIT_OUTCOME => {
                let message = sanitize_within(&refusal.message, MAX_AUDIT_OUTCOME);
                (CommandOutcome::Refused(CommandRefusal::new(refusal.kind, message)), None)
            }
            CommandOutcome::Refused(_) => (outcome.clone(), None),
            _ => (outcome.clone(), reply::complete(self, once, &outcome)),
        };
        let reply = reply.filter(|reply| reply.len() <= MAX_KEPT_REPLY).map(Arc::from);
        self.requests.push(RequestResult { id: once.id, index: at.index, outcome: kept, reply });
        outcome
    }
}
