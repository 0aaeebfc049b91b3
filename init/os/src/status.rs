//! The state of a machine: a code for programs, and a sentence for people.

use anyhow::{Context as _, Result};
use muster_files::PRIVATE_MODE;
use serde::{Deserialize, Serialize};

use crate::paths::STATUS;
use crate::run::{read_optional, write_file};

/// The codes are in the output of `musterctl discover`, so they are only added to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StateCode {
    /// Its encrypted disk waits for a recovery key.
    Locked,
    UnusableState,
    NoConfiguration,
    /// It is a medium beside an installed node.
    HasNode,
    /// It waits for something that may still come, such as a disk or a lease.
    Waiting,
    Installing,
    /// Only another configuration can help.
    Failed,
    Rebooting,
    Starting,
    /// `musterd` runs, and is no member yet.
    Outside,
    /// Like `Outside`, and other nodes reject it.
    Rejected,
    /// It is a member, and not ready.
    Joined,
    Ready,
    /// `musterd` has ended.
    Stopped,
    /// The machine runs another version.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub code: StateCode,
    /// Reads well after the machine's name.
    pub text: String,
}

impl Status {
    pub fn new(code: StateCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    /// Returns the status of `musterd`; `None` until it has spoken.
    pub fn of_daemon() -> Result<Option<Self>> {
        let parse = |text: String| {
            serde_json::from_str(&text).with_context(|| format!("cannot read {STATUS}"))
        };
        read_optional(STATUS)?.map(parse).transpose()
    }

    /// Makes this the status of `musterd`.
    pub fn publish(&self) -> Result<()> {
        write_file(
            STATUS,
            serde_json::to_vec(self).context("cannot encode the status")?,
            PRIVATE_MODE,
        )
    }
}
