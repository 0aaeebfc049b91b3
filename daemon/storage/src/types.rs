//! The types that openraft is used with, and the replicated state as the state machine.

use muster_types::{FeatureLevel, LogIndex, NodeId};

use crate::codec;
use crate::machine::ReplicatedState;
use crate::runtime::RaftRuntime;
use crate::snapshot::SnapshotBody;
use muster_state::{ClusterState, CommandOutcome, TimestampedCommand};

openraft::declare_raft_types!(
    /// Addresses are not part of Raft's membership: they are in the registry and the directory.
    pub TypeConfig:
        D = TimestampedCommand,
        R = CommandOutcome,
        NodeId = NodeId,
        Node = openraft::EmptyNode,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = SnapshotBody,
        AsyncRuntime = RaftRuntime,
);

impl ReplicatedState for ClusterState {
    type Command = TimestampedCommand;
    type Outcome = CommandOutcome;

    fn apply(&mut self, index: u64, command: &TimestampedCommand) -> CommandOutcome {
        ClusterState::apply(self, LogIndex(index), command)
    }

    fn empty_outcome() -> CommandOutcome {
        CommandOutcome::Unchanged
    }

    /// Not generic, so that it is compiled in this crate, which a release optimises for speed.
    fn pack(&self) -> Result<Vec<u8>, String> {
        codec::pack(self)
    }

    fn feature_level(&self) -> FeatureLevel {
        Self::feature_level(self)
    }

    fn command_feature_level(command: &TimestampedCommand) -> FeatureLevel {
        command.command.feature_level()
    }
}
