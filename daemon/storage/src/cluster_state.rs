//! The cluster's state as the replicated state of the state machine.

use muster_state::{ClusterState, Command, CommandOutcome, TimestampedCommand};
use muster_types::{FeatureLevel, LogIndex};

use crate::codec;
use crate::machine::ReplicatedState;

impl ReplicatedState for ClusterState {
    type Command = TimestampedCommand;
    type Outcome = CommandOutcome;

    fn apply(&mut self, index: u64, command: &TimestampedCommand) -> CommandOutcome {
        ClusterState::apply(self, LogIndex(index), command)
    }

    fn is_quiet(command: &TimestampedCommand) -> bool {
        matches!(command.command, Command::RecordProgress(_))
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
