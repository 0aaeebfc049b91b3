//! Proposals and linearizable reads on any control-plane node. Calls that need the leader are
//! forwarded to it. Every call has a deadline. It knows nothing of what a command does.

use std::sync::Arc;
use std::time::Duration;

use muster_messages::node::{
    ProposeReply, ProposeRequest, ReadIndexRequest, propose_reply, read_index_reply,
};
use muster_services::node::node_client::NodeClient;
use muster_state::command::{IdentifiedCommand, RequestId};
use muster_state::feature_level::REQUEST_IDS;
use muster_state::{
    ClusterState, Command, CommandOutcome, CommandRefusal, RefusalKind, TimestampedCommand,
};
use muster_transport::endpoint::NodeChannel;
use muster_types::NodeId;
use muster_types::text::sanitize;
use muster_types::wire::MAX_MESSAGE;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::rt::WatchReceiver as _;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;

use super::codec::{decode, encode};
use super::error::{GroupError, LocalRaftError};
use super::group::RaftGroup;
use super::quorum_watch::since_quorum;
use super::retry::{LEADER_POLL_INTERVAL, LeaderRetry};
use super::timing::{BULK_BYTES, RPC_TIMEOUT};
use super::types::LocalRaftMetrics;

/// Timeout of a proposal or a read, including an election.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// Maximum age of the state by which this node honours tokens and renews certificates.
const MAX_STATE_AGE: Duration = Duration::from_secs(2);

/// Timeout of confirming that state: longer than an election, shorter than strangers wait.
const RECENT_STATE_TIMEOUT: Duration = Duration::from_millis(1_200);

/// The largest command, in bytes of MessagePack. A leader's log refuses to write more than
/// [`muster_storage::MAX_ENTRY`] and its Raft stops, and then the next leader would get the command.
/// The largest command that the state accepts is a rollout of 10,000 members, with up to 71 bytes for each.
const MAX_COMMAND: usize = 768 << 10;

/// The result of a command that this node applied as the leader.
#[derive(Debug)]
pub struct AppliedCommand {
    pub outcome: CommandOutcome,
    /// Index of its log entry; 0 if it was refused before it was appended.
    pub index: u64,
}

impl AppliedCommand {
    fn refused(refusal: CommandRefusal) -> Self {
        Self { outcome: CommandOutcome::Refused(refusal), index: 0 }
    }
}

impl RaftGroup {
    /// Proposes a command to the leader and returns its outcome. Afterwards [`Self::state`] holds
    /// the change too, unless this node lags too far behind to apply it in time. An attempt without
    /// an answer is repeated if [`Command::is_repeatable`]. From level [`REQUEST_IDS`] on it takes effect once.
    pub async fn propose(&self, command: Command) -> Result<CommandOutcome, GroupError> {
        self.propose_within(command, CALL_TIMEOUT).await
    }

    /// Like [`Self::propose`], with an id that other proposals may share, and a reply to keep for them.
    pub(crate) async fn propose_once(
        &self,
        id: RequestId,
        command: Command,
        reply: Option<Vec<u8>>,
    ) -> Result<CommandOutcome, GroupError> {
        self.propose(self.identify(id, command, reply)).await
    }

    /// Gives a command an id, if the feature level allows that.
    pub(crate) fn identify(
        &self,
        id: RequestId,
        command: Command,
        reply: Option<Vec<u8>>,
    ) -> Command {
        let state = self.state();
        if state.feature_level() < REQUEST_IDS {
            return command;
        }
        Command::Once(Box::new(IdentifiedCommand {
            id,
            known_index: state.index(),
            command,
            reply,
        }))
    }

    /// Like [`Self::propose`], with the given timeout.
    pub(crate) async fn propose_within(
        &self,
        mut command: Command,
        limit: Duration,
    ) -> Result<CommandOutcome, GroupError> {
        if command.needs_id() {
            command = self.identify(RequestId(rand::random(), rand::random()), command, None);
        }
        let encoded = encode(&command);
        if let Err(refusal) = self.check_command(&command, encoded.len()) {
            return Ok(CommandOutcome::Refused(refusal));
        }
        let mut retry = LeaderRetry::new(self, limit);
        loop {
            let leader = retry.leader().await?;
            let attempt = Box::pin(self.propose_to(leader, &command, &encoded));
            if let Some(AppliedCommand { outcome, index }) = retry.attempt(leader, attempt).await? {
                let deadline = retry.deadline.min(Instant::now() + LEADER_POLL_INTERVAL);
                timeout_at(deadline, self.wait_applied(index)).await.ok(); // it is committed anyway
                return Ok(outcome);
            }
            if !command.is_repeatable() && !retry.was_rejected() {
                return Err(GroupError::Unconfirmed { leader: self.state().name_or_id(&leader) });
            }
        }
    }

    /// Waits until this node has applied the entry at `index`; `None` if its Raft has ended.
    pub(crate) async fn wait_applied(&self, index: u64) -> Option<()> {
        let mut metrics = self.raft.metrics();
        let applied = metrics.wait_until(|m| m.last_applied.is_some_and(|id| id.index >= index));
        applied.await.ok().map(|_| ())
    }

    /// Proposes a command to `leader` only, without a deadline.
    pub(super) async fn propose_to(
        &self,
        leader: NodeId,
        command: &Command,
        encoded: &[u8],
    ) -> Result<AppliedCommand, LocalRaftError> {
        if leader == self.me {
            return self.propose_as_leader(command.clone()).await;
        }
        let request = ProposeRequest { command: encoded.to_vec() };
        // A large command must not delay this node's replies to heartbeats.
        let mut client = if encoded.len() < BULK_BYTES {
            self.client(leader)
        } else {
            NodeClient::new(self.endpoint.bulk_channel(leader))
        };
        let reply = client.propose(request).await?;
        let ProposeReply { outcome, index } = reply.into_inner();
        match outcome {
            Some(propose_reply::Outcome::Applied(bytes)) => {
                let outcome = decode(&bytes, "outcome")?;
                Ok(AppliedCommand { outcome, index })
            }
            Some(propose_reply::Outcome::NotLeader(_)) | None => Err(LocalRaftError::NotLeader),
        }
    }

    /// Proposes a command if this node is the leader.
    pub async fn propose_as_leader(
        &self,
        command: Command,
    ) -> Result<AppliedCommand, LocalRaftError> {
        if !self.is_leader() {
            return Err(LocalRaftError::NotLeader);
        }
        if let Err(refusal) = self.check_command(&command, encode(&command).len()) {
            return Ok(AppliedCommand::refused(refusal));
        }
        // Held until the command is applied.
        let _membership_lock = match self.prepare_membership(command.inner()).await? {
            Ok(lock) => lock,
            Err(refusal) => return Ok(AppliedCommand::refused(refusal)),
        };
        self.write(command).await
    }

    /// Refuses a command that a log could not hold, or that a member could not read. The proposer
    /// and the leader check this: an older leader could not even decode the command.
    fn check_command(&self, command: &Command, length: usize) -> Result<(), CommandRefusal> {
        if length > MAX_COMMAND {
            let message = format!("a command of {length} bytes is larger than {MAX_COMMAND}");
            return Err(CommandRefusal::new(RefusalKind::Invalid, message));
        }
        self.state().check_feature_level(command.feature_level())
    }

    /// Appends a command to the log and waits until it is applied.
    pub(super) async fn write(&self, command: Command) -> Result<AppliedCommand, LocalRaftError> {
        let now = self.agreed_time().await?;
        self.append(TimestampedCommand { now, command }).await
    }

    /// Like [`Self::write`], with the given time.
    pub(crate) async fn append(
        &self,
        stamped: TimestampedCommand,
    ) -> Result<AppliedCommand, LocalRaftError> {
        self.wait_until_writable().await;
        let _append = self.appends.read().await;
        if *self.channels.stepping_down.borrow() {
            return Err(LocalRaftError::NotLeader);
        }
        match self.raft.client_write(stamped).await {
            Ok(written) => {
                Ok(AppliedCommand { outcome: written.data, index: written.log_id.index })
            }
            Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
            )) => Err(LocalRaftError::NotLeader),
            Err(other) => Err(LocalRaftError::Stopped(other.to_string())),
        }
    }

    /// Waits while this node is a new leader that no majority has answered: openraft would refuse a write.
    async fn wait_until_writable(&self) {
        let is_new = |now: &LocalRaftMetrics| now.state.is_leader() && since_quorum(now).is_none();
        let mut metrics = self.raft.metrics();
        if is_new(&metrics.borrow_watched()) {
            timeout(RPC_TIMEOUT, metrics.wait_until(|now| !is_new(now))).await.ok(); // the write reports a failure
        }
    }

    /// Waits until this node has applied every write acknowledged before the call: a read of
    /// [`Self::state`] afterwards is linearizable.
    pub async fn catch_up(&self) -> Result<Arc<ClusterState>, GroupError> {
        self.catch_up_within(CALL_TIMEOUT).await
    }

    /// Like [`Self::catch_up`], with the given timeout.
    pub(crate) async fn catch_up_within(
        &self,
        limit: Duration,
    ) -> Result<Arc<ClusterState>, GroupError> {
        let mut retry = LeaderRetry::new(self, limit);
        let index = loop {
            let leader = retry.leader().await?;
            if let Some(index) = retry.attempt(leader, self.read_index_from(leader)).await? {
                break index;
            }
        };
        match timeout_at(retry.deadline, self.wait_applied(index)).await {
            Ok(Some(())) => Ok(self.state()),
            Ok(None) => Err(GroupError::Stopped("it no longer publishes metrics".to_owned())),
            Err(_) => Err(retry.timeout_error()),
        }
    }

    /// Returns a state that has every write acknowledged until `MAX_STATE_AGE` ago. For decisions
    /// about strangers, which must not cause a read from the leader each time.
    pub async fn recent_state(&self) -> Result<Arc<ClusterState>, GroupError> {
        let mut confirmed_at = self.confirmed_at.lock().await;
        let now = Instant::now();
        if confirmed_at.is_none_or(|at| now - at >= MAX_STATE_AGE) {
            let waited = self.leaderless_for();
            if waited > RECENT_STATE_TIMEOUT {
                return Err(GroupError::NoLeader { waited });
            }
            self.catch_up_within(RECENT_STATE_TIMEOUT).await?;
            *confirmed_at = Some(now);
        }
        Ok(self.state())
    }

    async fn read_index_from(&self, leader: NodeId) -> Result<u64, LocalRaftError> {
        if leader == self.me {
            return self.read_index_as_leader().await;
        }
        let request = ReadIndexRequest {};
        let reply = self.client(leader).read_index(request).await?;
        match reply.into_inner().outcome {
            Some(read_index_reply::Outcome::Index(index)) => Ok(index),
            Some(read_index_reply::Outcome::NotLeader(_)) | None => Err(LocalRaftError::NotLeader),
        }
    }

    /// The log index that a read must wait for, confirmed by a majority, if this node leads.
    pub(crate) async fn read_index_as_leader(&self) -> Result<u64, LocalRaftError> {
        if !self.is_leader() {
            return Err(LocalRaftError::NotLeader);
        }
        self.reads.join(Box::pin(self.confirm_read_index())).await
    }

    async fn confirm_read_index(&self) -> Result<u64, LocalRaftError> {
        let confirmed =
            LinearizerOption::from(openraft::ReadPolicy::ReadIndex).with_wait_timeout(RPC_TIMEOUT);
        match self.raft.get_read_log_id(confirmed).await {
            Ok((read, _applied)) => Ok(read.log_id().index),
            Err(RaftError::APIError(_)) => Err(LocalRaftError::NotLeader),
            Err(fatal @ RaftError::Fatal(_)) => Err(LocalRaftError::Stopped(fatal.to_string())),
        }
    }

    pub(super) fn client(&self, node: NodeId) -> NodeClient<NodeChannel> {
        NodeClient::new(self.endpoint.channel(node))
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE)
    }
}

/// A leader that does not answer counts as none: look for a leader again.
impl From<tonic::Status> for LocalRaftError {
    fn from(status: tonic::Status) -> Self {
        match status.code() {
            Code::InvalidArgument
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
            | Code::OutOfRange
            | Code::ResourceExhausted => Self::Rejected(sanitize(status.message())),
            _ => Self::NotLeader,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Any error of the leader was reported as "no leader answered; a majority must be up".
    #[test]
    fn a_rejected_call_is_told_from_a_leader_that_does_not_answer() {
        let rejected = LocalRaftError::from(tonic::Status::invalid_argument("unknown command"));
        assert!(matches!(rejected, LocalRaftError::Rejected(why) if why == "unknown command"));
        let silent = LocalRaftError::from(tonic::Status::unavailable("no answer"));
        assert!(matches!(silent, LocalRaftError::NotLeader));
    }
}
