//! Tells the cluster why a member refuses to start. It needs the node's key and its membership file, and changes nothing here.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_config::DEFAULT_STATE_DIR;
use muster_types::error::chain;
use tracing::debug;

use super::args::Args;
use super::{dialler, prepare};
use crate::audit::stop_notice;
use crate::machine::home::{Hardware, HomeMachine};
use crate::machine::state_dir::StateDir;
use crate::process::fatal::FatalError;

/// Longest time by which the notice delays the refusal. This node has not led, so there is no election to wait for.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Blocks. A failure is not worth a line beside the refusal itself.
pub fn send(args: &Args, fatal: &FatalError) {
    let Some(reason) = fatal.stop_reason() else { return };
    // The configuration may be the cause.
    let state_dir = prepare::state_dir(args).unwrap_or_else(|_| DEFAULT_STATE_DIR.into());
    if let Err(error) = try_send(&state_dir, &reason) {
        debug!(error = chain(&*error), "cannot tell the cluster why this node does not start");
    }
}

fn try_send(state_dir: &Path, reason: &str) -> Result<()> {
    // The node has not stopped if another process runs it.
    StateDir::check_not_in_use(state_dir)?;
    let is_copy = HomeMachine::load(state_dir).is_some_and(|home| home.holds(&Hardware::read()));
    anyhow::ensure!(!is_copy, "a clone does not speak for its original");
    let membership = prepare::load_membership(state_dir)?.context("it is no member")?;
    let (identity, directory) = (dialler::own_key(state_dir)?, membership.directory());
    let own = directory.get(&identity.node_id()).context("the key is not this member's")?;
    let sent = dialler::with_endpoint(identity, &directory, async |endpoint| {
        stop_notice::send(endpoint, (&own.name, &directory), reason, TIMEOUT).await
    });
    sent?.map_err(anyhow::Error::msg)
}
