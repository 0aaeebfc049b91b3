//! Compares the replicated state of the control-plane nodes. Nodes propose checkpoints ([`propose`]), each
//! reports the digest of its own state (`report`), and a node that a majority contradicts stops itself
//! ([`watch`]).

use std::collections::BTreeSet;
use std::time::Duration;

use muster_types::error::chain;
use muster_types::{LogIndex, NodeId};
use openraft::rt::WatchReceiver as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use crate::process::fatal::FatalError;
use crate::process::tick::next_tick;
use crate::raft::{GroupError, RaftGroup};
use muster_state::{ClusterState, Command};

use crate::process::version::VERSION;

/// Interval between two checkpoints of one leader.
const CHECKPOINT_INTERVAL: Duration = Duration::from_mins(10);

/// Interval at which a node checks if a checkpoint is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Proposes checkpoints until `stop`: one after the start, as a difference is most likely after an upgrade
/// or a repair; then regularly while this node leads, and after each of its snapshots.
pub async fn propose(group: RaftGroup, stop: CancellationToken) {
    let mut last: Option<Instant> = None;
    while stop.run_until_cancelled(next_tick(POLL_INTERVAL)).await.is_some() {
        let is_due =
            last.is_none_or(|last| group.is_leader() && last.elapsed() >= CHECKPOINT_INTERVAL);
        if !is_due && !has_unchecked_snapshot(&group) {
            continue;
        }
        match stop.run_until_cancelled(propose_one(&group)).await {
            Some(Ok(true)) => last = Some(Instant::now()),
            Some(Ok(false)) | None => {}
            Some(Err(error)) => debug!(error = chain(&error), "checkpoint not committed"),
        }
    }
}

/// Proposes a checkpoint if it could show something new. Returns false if there is no cluster yet.
async fn propose_one(group: &RaftGroup) -> Result<bool, GroupError> {
    let state = group.catch_up().await?;
    if state.needs_checkpoint() || has_unchecked_snapshot(group) {
        group.propose(Command::Checkpoint).await?;
    }
    Ok(state.birth().is_some())
}

/// Returns true on a leader whose snapshot is newer than the last checkpoint. No node gets that snapshot yet.
fn has_unchecked_snapshot(group: &RaftGroup) -> bool {
    let snapshot = group.metrics().borrow_watched().snapshot;
    let checked = group.state().checkpoint().map(|checkpoint| checkpoint.index.0);
    group.is_leader() && snapshot.map(|id| id.index) > checked
}

/// Stops the node if a majority contradicts its state.
pub async fn watch(
    group: RaftGroup,
    fatal_sender: mpsc::Sender<FatalError>,
    stop: CancellationToken,
) {
    let me = group.me();
    let mut states = group.watch_state();
    let find = |state: &ClusterState| state.own_divergence(&me);
    let diverged = async {
        let state = states.wait_for(|state| find(state).is_some()).await.ok()?;
        find(&state).map(|index| diverged_message(&state, &me, index))
    };
    if let Some(Some(why)) = stop.run_until_cancelled(diverged).await {
        fatal_sender
            .send(FatalError::Unfit { reason: ClusterState::DIVERGED, message: why })
            .await
            .ok();
    }
    stop.cancelled().await;
}

/// Logs each checkpoint after the start at which all control-plane nodes had the same state, until `stop`.
/// After the upgrade of a node, this shows the operator that both versions compute the same.
pub async fn log_agreement(group: RaftGroup, stop: CancellationToken) {
    let (mut states, mut last) = (group.watch_state(), group.index_at_start());
    loop {
        let agreed = states.wait_for(|state| state.agreed_after(last).is_some());
        let Some(Ok(state)) = stop.run_until_cancelled(agreed).await else { break };
        last = state.agreed_after(last).unwrap_or(last);
        info!(index = %last, "all control-plane nodes have the same state");
    }
    stop.cancelled().await;
}

/// The reason to stop, with the next step. A version that is the cause would diverge again.
fn diverged_message(state: &ClusterState, me: &NodeId, index: LogIndex) -> String {
    let others = state.members().filter(|member| member.is_control_plane() && member.id != *me);
    let versions: BTreeSet<_> = others.map(|member| member.version.as_str()).collect();
    let remedy = if versions.iter().all(|version| *version == VERSION) {
        "the cause is a defect or bad memory; test the machine's memory, and start musterd again: it then sets a \
         wrong state aside, and copies that of the others"
            .to_owned()
    } else {
        let versions: Vec<_> = versions.into_iter().collect();
        format!(
            "this is musterd {VERSION}; start the version of the others: {}",
            versions.join(", ")
        )
    };
    format!(
        "the state of this node differs from that of the other control-plane nodes since log entry \
         {index}; {remedy}"
    )
}
