//! The file `went-back`. It exists from the moment at which a node knows that its disk has gone back, or gives up its
//! data, until the repair. So a restart in between does not let the node vote.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result};
use muster_files::PRIVATE_MODE;
use muster_storage::{SLED, StoreIdentity};
use muster_types::Timeline;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::set_aside;
use crate::machine::state_dir::StateDir;
use crate::process::clock;

const NAME: &str = "went-back";

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct WentBack {
    /// The node's timeline at that moment.
    pub(super) timeline: Timeline,
    /// That moment, in the names of the directories that are set aside.
    pub(super) time: String,
    /// The node gives up its Raft log too.
    pub(super) gives_up: bool,
    /// Its member of etcd stays until etcd serves without it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keeps_etcd: bool,
    /// Its former Raft log is set aside.
    has_moved: bool,
}

fn path(state_dir: &Path) -> PathBuf {
    state_dir.join(NAME)
}

impl WentBack {
    pub(super) fn new(timeline: Timeline) -> Self {
        let time = clock::now_millis().to_rfc3339().replace(['-', ':'], "");
        Self { timeline, time, ..Self::default() }
    }

    /// Orders the next start to set all data aside. Blocks.
    pub(crate) fn order_giving_up(state_dir: &Path) -> Result<()> {
        Self { gives_up: true, ..Self::new(Timeline::default()) }.write(state_dir)
    }

    /// Orders the next start to set only Raft's store aside. Blocks.
    pub(crate) fn order_giving_up_log(state_dir: &Path) -> Result<()> {
        Self { gives_up: true, keeps_etcd: true, ..Self::new(Timeline::default()) }.write(state_dir)
    }

    /// Blocks.
    pub(super) fn write(&self, state_dir: &Path) -> Result<()> {
        Ok(muster_files::replace(&path(state_dir), &serde_json::to_vec(self)?, PRIVATE_MODE)?)
    }

    /// Blocks.
    pub(super) fn remove(state_dir: &Path) -> Result<()> {
        fs::remove_file(path(state_dir)).context("cannot remove the file went-back")?;
        Ok(muster_files::sync_directory(state_dir)?)
    }

    /// Reads the file at a start, and carries out an order to give up. Each step may be repeated. Blocks.
    pub(crate) fn resume(state: &StateDir, store: &StoreIdentity) -> Result<Option<Self>> {
        let mut marker: Self = match fs::read(path(state.path())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => serde_json::from_slice(&read?).context("the file went-back is damaged")?,
        };
        if marker.gives_up && !marker.has_moved {
            crate::process::left_units::stop_unclaimed();
            if !marker.keeps_etcd {
                let etcd = set_aside::etcd(&state.etcd(), &marker.time)?;
                warn!(etcd = %etcd.display(), "this node's data of etcd are set aside");
            }
            let raft = set_aside::raft(&state.raft(), &marker.time)?;
            warn!(raft = %raft.display(), "this node's data are set aside");
            marker.has_moved = true;
            marker.write(state.path())?;
        }
        if marker.gives_up {
            muster_storage::create(&state.raft(), store, SLED)?;
        }
        Ok(Some(marker))
    }
}
