//! The node's part: finds a request, signs the consent, proposes it, and answers.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_pki::identity::IdentityKey;
use muster_state::command::ConsentToReset;
use muster_state::{ClusterState, Command, PendingOperatorReset, RESET_WINDOW, ResetConsent};
use muster_types::OperatorRole;
use muster_types::error::chain;
use rustix::fs::{FlockOperation, flock};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::{ResetAnswer, ResetOutcome, ResetRequest, read, request_file};
use crate::process::clock::cluster_now;
use crate::process::tick::next_tick;
use crate::raft::RaftGroup;

/// Interval at which the file is looked for.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Answers requests until `stop`.
pub async fn run(
    state_dir: PathBuf,
    identity: Arc<IdentityKey>,
    group: RaftGroup,
    stop: CancellationToken,
) {
    let path = request_file(&state_dir);
    while stop.run_until_cancelled(next_tick(POLL_INTERVAL)).await.is_some() {
        let (request, mut file) = match find(&path) {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(error) => {
                debug!(error = chain(&error), "cannot read the request of an operator reset");
                continue;
            }
        };
        warn!(name = request.name, key = %request.public_key, "root asks for a new admin");
        let answered = consent(request, &identity, &group);
        let Some(answer) = stop.run_until_cancelled(answered).await else { return };
        warn!(answer = answer.message, "operator reset");
        if let Err(error) = write_answer(&mut file, &answer) {
            warn!(error = chain(&error), "cannot answer an operator reset");
        }
    }
}

/// Returns a request that waits for its answer. Removes one whose command has ended.
fn find(path: &Path) -> io::Result<Option<(ResetRequest, File)>> {
    let mut file = match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    if flock(&file, FlockOperation::NonBlockingLockShared).is_ok() {
        fs::remove_file(path)?;
        return Ok(None);
    }
    Ok(match read(&mut file)? {
        Some((request, None)) => Some((request, file)),
        Some((_, Some(_))) | None => None,
    })
}

fn write_answer(file: &mut File, answer: &ResetAnswer) -> io::Result<()> {
    file.seek(SeekFrom::End(0))?;
    writeln!(file, "{}", serde_json::to_string(answer)?)
}

/// Proposes this node's consent.
async fn consent(request: ResetRequest, identity: &IdentityKey, group: &RaftGroup) -> ResetAnswer {
    let refused = |message: String| ResetAnswer { message, outcome: ResetOutcome::Refused };
    let state = group.state();
    let Some(birth) = state.birth() else {
        return refused("there is no cluster yet".to_owned());
    };
    let ResetRequest { public_key, name } = request;
    let consent = ResetConsent { public_key, name, given_at: cluster_now(&state) };
    let signature = identity.sign(&consent.signed_bytes(&birth.cluster_id)).to_vec();
    let command = ConsentToReset { node: group.me(), consent: consent.clone(), signature };
    let proposed = group.propose(Command::ConsentToReset(command)).await;
    match proposed.map(muster_state::CommandOutcome::into_result) {
        Ok(Ok(_)) => describe(&group.state(), &consent),
        Ok(Err(refusal)) => refused(refusal.message),
        Err(error) => refused(format!(
            "the cluster cannot record the consent: {error}; a majority of its control-plane nodes must \
             run"
        )),
    }
}

/// Describes the reset after a consent to it.
fn describe(state: &ClusterState, consent: &ResetConsent) -> ResetAnswer {
    let ResetConsent { name, public_key, .. } = consent;
    let operator = state.operator(public_key);
    if operator.is_some_and(|operator| operator.role == OperatorRole::Admin) {
        let message = format!("{name} is an admin of the cluster now");
        return ResetAnswer { message, outcome: ResetOutcome::Done };
    }
    let pending = state.pending_resets(cluster_now(state));
    let pending = pending.iter().find(|reset| reset.public_key == *public_key);
    let (given, needed) =
        pending.map_or((1, 2), |PendingOperatorReset { nodes, needed, .. }| (nodes.len(), *needed));
    ResetAnswer {
        message: format!(
            "{given} of {needed} machines have consented to the admin {name}; run the same command on \
             another control-plane machine within {} minutes",
            RESET_WINDOW.as_secs() / 60
        ),
        outcome: ResetOutcome::Pending,
    }
}
