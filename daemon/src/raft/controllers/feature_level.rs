//! Follows the cluster's feature level on this node: records each raise in the state directory, so that
//! an older version refuses to start there, and stops the node if this build does not support it.

use std::sync::Arc;

use muster_state::feature_level::{SUPPORTED, too_old};
use muster_types::{FeatureLevel, VersionText};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::machine::state_dir::StateDir;
use crate::process::fatal::FatalError;
use crate::process::version::VERSION;
use crate::raft::RaftGroup;

/// Runs until `stop`.
pub async fn run(
    group: RaftGroup,
    state_dir: Arc<StateDir>,
    fatal_sender: mpsc::Sender<FatalError>,
    stop: CancellationToken,
) {
    let mut known = FeatureLevel::FIRST;
    while let Some(level) =
        stop.run_until_cancelled(group.wait_for_feature_level_above(known)).await
    {
        info!(%level, "the cluster uses a higher feature level");
        let state = group.state();
        let newer = state.version_with(level);
        // Not if only a message has named it: that is one member's word.
        if state.feature_level() >= level {
            record(&state_dir, level, newer.cloned()).await;
        }
        if level > SUPPORTED {
            let why = too_old(level, SUPPORTED, VERSION, newer.map(VersionText::as_str));
            fatal_sender.send(FatalError::Machine(why)).await.ok();
            break;
        }
        known = level;
    }
    stop.cancelled().await;
}

async fn record(state_dir: &Arc<StateDir>, level: FeatureLevel, version: Option<VersionText>) {
    let state_dir = Arc::clone(state_dir);
    let write =
        move || state_dir.record_feature_level(level, version.as_ref().map(VersionText::as_str));
    let written = tokio::task::spawn_blocking(write).await;
    if let Err(error) = written.expect("writing neither panics nor is aborted") {
        // The store refuses an older version too, once it has an entry of this level.
        warn!(error = muster_types::error::chain(&error), "cannot record the feature level");
    }
}
