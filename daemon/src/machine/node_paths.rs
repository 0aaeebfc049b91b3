//! The places of this node's files and programs.

use std::path::{Path, PathBuf};

/// The configuration of an installed node.
pub(crate) const DEFAULT_CONFIG: &str = "/etc/muster/node.yaml";

/// Paths as the command line and `node.yaml` give them.
#[derive(Debug, Clone, Default)]
pub struct NodePaths {
    pub state_dir: PathBuf,
    /// Directory of `node.yaml`, which also has the [hooks](crate::machine::hooks).
    pub config_dir: PathBuf,
    /// The installed etcd; `None` for the one on `PATH`.
    pub etcd: Option<PathBuf>,
    /// Directory of the programs of Kubernetes; `None` on a node without it.
    pub kubernetes: Option<PathBuf>,
}

/// Returns the absolute path of the directory of this `node.yaml`.
pub fn config_dir(config_file: &Path) -> PathBuf {
    let file = std::path::absolute(config_file).unwrap_or_else(|_| config_file.to_owned());
    file.parent().unwrap_or(&file).to_owned()
}
