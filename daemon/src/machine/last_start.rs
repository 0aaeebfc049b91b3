//! Where the installed node had its state at its last start. The record lies outside of the state directory, so it is
//! there when that is not: a member must not start as a new machine.

use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_os::paths::is_muster_os;
use muster_types::NodeName;
use muster_types::error::chain;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::node_paths::DEFAULT_CONFIG;

pub(crate) const FILE: &str = "/etc/muster/last-start.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LastStart {
    pub(crate) name: NodeName,
    pub(crate) state_dir: PathBuf,
    pub(crate) mounts: Vec<MountedDirectory>,
}

/// The state directory or one of its stores, with the mount point of its file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MountedDirectory {
    pub(crate) directory: PathBuf,
    pub(crate) mount_point: PathBuf,
}

impl LastStart {
    /// A damaged file must not keep a member from starting.
    pub(crate) fn load() -> Option<Self> {
        let read = fs::read(FILE).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read.inspect_err(|error| {
            // Another user's node has nothing to do with the installed one.
            if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) {
                warn!(error = chain(error), "cannot read {FILE}");
            }
        })
        .ok()
    }

    /// Records the start of the installed node. Another configuration may be that of several nodes, and Muster OS
    /// forgets the changes of `/etc`.
    pub(crate) fn save(&self, config_file: &Path) {
        if config_file != Path::new(DEFAULT_CONFIG) || is_muster_os() {
            return;
        }
        let saved = serde_json::to_vec(self).map_err(io::Error::from).and_then(|bytes| {
            Ok(muster_files::replace_if_changed(
                Path::new(FILE),
                &bytes,
                muster_files::PRIVATE_MODE,
            )?)
        });
        if let Err(error) = saved {
            warn!(error = chain(&error), "cannot record the file systems of the state directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_read_as_it_was_written() {
        let mounted =
            MountedDirectory { directory: "/srv/muster".into(), mount_point: "/srv".into() };
        let start = LastStart {
            name: "cp-1".parse().unwrap(),
            state_dir: "/srv/muster".into(),
            mounts: vec![mounted],
        };
        let sample =
            muster_compat::check("node/last-start.json", &serde_json::to_vec(&start).unwrap());
        assert_eq!(serde_json::from_slice::<LastStart>(&sample).unwrap(), start);
    }
}
