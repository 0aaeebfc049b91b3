//! State of the first release: the refusal to start on it, and `musterd migrate`.

use std::path::Path;

use muster_migrate::{BACKUP, MigrationError, MigrationStage};
use muster_types::error::chain;

use crate::machine::state_dir::StateDir;
use crate::process::fatal::FatalError;

/// Rejects a directory that needs `musterd migrate`.
pub fn check(path: &Path) -> Result<(), FatalError> {
    let command = format!("`musterd migrate --state-dir {}`", path.display());
    let problem = match MigrationStage::of(path) {
        MigrationStage::NotNeeded => return Ok(()),
        MigrationStage::Interrupted => {
            format!("its migration was interrupted; run {command} again")
        }
        MigrationStage::Needed => format!(
            "it was written by an older Muster (b9955d2); nothing was changed\n\
             stop musterd on all nodes, run {command} on each, then start them"
        ),
    };
    Err(FatalError::StateDir { path: path.to_owned(), problem })
}

/// Migrates the directory of a stopped node. Returns a message for the operator.
pub fn run(path: &Path) -> Result<String, FatalError> {
    if MigrationStage::of(path) != MigrationStage::Interrupted {
        StateDir::check_layout(path)?;
    }
    if !path.join("format").exists() {
        let problem = "it has no state of Muster; give the node's directory with --state-dir";
        return Err(FatalError::StateDir { path: path.to_owned(), problem: problem.to_owned() });
    }
    let _lock = StateDir::lock(path)?;
    let found = muster_migrate::migrate(path).map_err(|error| {
        let outcome = match error {
            MigrationError::Incomplete(_) => "remove the cause, and run `musterd migrate` again",
            MigrationError::Io { .. } | MigrationError::Write(_) => {
                "nothing was changed; the migration needs free space for a copy of the directory"
            }
            _ => "nothing was changed",
        };
        FatalError::state(path, format!("{}\n{outcome}", chain(&error)), &error)
    })?;
    Ok(match found {
        MigrationStage::NotNeeded => format!("{} needs no migration", path.display()),
        MigrationStage::Needed | MigrationStage::Interrupted => format!(
            "migrated {}; start musterd once all nodes are migrated\n\
             the original is kept in {}; it contains keys, so delete it when the cluster is healthy",
            path.display(),
            path.join(BACKUP).display()
        ),
    })
}
