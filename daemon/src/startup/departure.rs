//! The last steps of a node that was removed: it erases the cluster's keys and confirms that, and carries out its reset.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use muster_messages::hello::RenewRequest;
use muster_types::error::chain;
use tracing::{info, warn};

use super::args::Args;
use super::dialler;
use super::prepare::{self, ConfigFile};
use crate::audit::stop_notice;
use crate::config::worker_file;
use crate::machine::node_paths::config_dir;
use crate::machine::state_dir::StateDir;
use crate::membership::{key_erasure, node_reset};
use crate::pki::imported_authorities;
use crate::process::fatal::FatalError;

/// Time limit for the confirmation. It allows for an election.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// Carries out what the removal has ordered. Succeeds once the machine can start as a new node. Blocks.
///
/// # Errors
/// Those of [`node_reset::proceed`], and a failed erasure that no reset completes.
pub fn proceed(args: &Args, state_dir: &Path) -> Result<(), FatalError> {
    let erased = erase_keys(args, state_dir).inspect_err(|error| {
        warn!(error = chain(error), "the cluster's keys are not erased");
    });
    match node_reset::proceed(state_dir, &config_dir(&args.config)) {
        Err(FatalError::Removed(_)) if erased.is_err() => erased,
        reset => reset,
    }
}

fn erase_keys(args: &Args, state_dir: &Path) -> Result<(), FatalError> {
    // Another directory may have a file of that name, or another user may have put it there.
    StateDir::check_layout(state_dir)?;
    let failed = |error: io::Error| {
        FatalError::state(state_dir, format!("cannot erase the cluster's keys: {error}"), &error)
    };
    if !key_erasure::is_ordered(state_dir).map_err(failed)? {
        return Ok(());
    }
    let _lock = StateDir::lock(state_dir)?;
    key_erasure::erase(state_dir).map_err(failed)?;
    info!(
        path = %state_dir.display(),
        "this node has erased the cluster's keys and its member of etcd; backups and your own files stay there"
    );
    let file = ConfigFile::read(&args.config)?;
    if let Err(error) = worker_file::delete_keys(&args.config, file.text()) {
        let path = args.config.display();
        warn!(%path, error = chain(&error), "the configuration keeps its keys; delete them from this machine");
    }
    let mut files = [args.config.clone()].into_iter().chain(worker_file::source_of(&args.config));
    if let Some(path) = files.find(|path| has_authorities(args, path)) {
        // `health` must go on warning.
        warn!(path = %path.display(), "this file has keys of the CAs; delete them, and start musterd again");
        return Ok(());
    }
    match confirm(state_dir) {
        Ok(()) => key_erasure::finish(state_dir).map_err(failed)?,
        Err(error) => warn!(
            error = chain(&*error),
            "cannot confirm the erasure; start musterd again, or see `musterctl health`"
        ),
    }
    Ok(())
}

/// Returns true for a valid `node.yaml` with imported CAs.
fn has_authorities(args: &Args, path: &Path) -> bool {
    // A FIFO keeps nothing.
    let file = path.is_file().then(|| ConfigFile::read_source(path).ok()).flatten();
    let configs = file.and_then(|file| prepare::in_either_role(args, &file).ok());
    configs.iter().flatten().any(imported_authorities::has_any)
}

fn confirm(state_dir: &Path) -> Result<()> {
    let membership = prepare::load_membership(state_dir)?.context("it has no membership")?;
    let (identity, directory) = (dialler::own_key(state_dir)?, membership.directory());
    let me = identity.node_id();
    let others = stop_notice::control_plane(&directory, |node, _| *node != me);
    let request =
        RenewRequest { clock_only: true, has_erased_keys: true, ..RenewRequest::default() };
    let sent = dialler::with_endpoint(identity, &directory, async |endpoint| {
        stop_notice::tell_any(endpoint, others, &request, CONFIRM_TIMEOUT).await
    });
    sent?.map_err(anyhow::Error::msg)
}
