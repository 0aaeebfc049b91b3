//! Checks of the source tree: module cycles, crate layers, type names, licences, references
//! to files and headings, and the contract in the `.proto` files. It reads the tree only, so it
//! needs no root and no built binary. It does not check behaviour.

pub mod bans;
pub mod contract;
pub mod cycles;
pub mod files;
mod imports;
pub mod layers;
pub mod licences;
mod modules;
pub mod references;
pub mod type_names;

use std::path::{Path, PathBuf};

/// Root of the workspace.
pub fn workspace() -> PathBuf {
    let mut root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    root.pop();
    root.pop();
    root
}

/// `path` relative to the root of the workspace, for messages.
pub fn shown(path: &Path) -> String {
    path.strip_prefix(workspace()).unwrap_or(path).display().to_string()
}
