//! Claims the cluster, so that it never gives way to another one of its file.

use std::time::Duration;

use muster_state::command::RecordAudit;
use muster_state::merging::Standing;
use muster_state::{Command, CommandRefusal};
use tonic::Status;

use crate::raft::{GroupError, RaftGroup};

/// Time limit of a claim: longer than an election, and shorter than a first contact waits.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The reason why a claim is not committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClaimError {
    /// Such as in a cluster that has given way.
    #[error(transparent)]
    Refused(#[from] CommandRefusal),
    #[error(transparent)]
    NoQuorum(#[from] GroupError),
}

impl From<ClaimError> for Status {
    fn from(error: ClaimError) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// Returns once the cluster is claimed. That costs nothing if it is already. `reason` is for the audit log.
pub(crate) async fn claim(group: &RaftGroup, reason: &str) -> Result<(), ClaimError> {
    if group.state().standing() == Standing::Claimed {
        return Ok(());
    }
    let command = Command::RecordAudit(RecordAudit::claim(group.me(), reason.to_owned()));
    Box::pin(group.propose_within(command, TIMEOUT)).await?.into_result()?;
    Ok(())
}
