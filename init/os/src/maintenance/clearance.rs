//! Before a maintenance action on a member, the agent asks `musterd` to audit it and to take the disruption slot. Without a
//! leader the action goes ahead, because it may be the repair, and its record waits on the configuration partition.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use muster_files::PRIVATE_MODE;
use serde::{Deserialize, Serialize};

use super::access::Caller;
use crate::run::{names_in, read_text, remove_file, write_file};
use crate::stored;

/// The socket of `musterd`. A request and its answer are a line of JSON each.
pub const SOCKET: &str = "/run/muster-os/clearance";

/// Time for which `musterd` waits for the slot.
pub const SLOT_TIMEOUT: Duration = Duration::from_secs(75);

/// Time for its other steps. A `musterd` that hangs must not lock the admin out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Directory of the records that wait.
const WAITING: &str = "maintenance";

/// Records that wait, for actions that change the machine and for the others. Reading must not displace a change.
const MAX_WAITING: usize = 128;
const MAX_WAITING_READS: usize = 32;

/// What an action does to the node. Each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ActionEffect {
    Reads,
    Changes,
    /// `musterd` stops, and the pods go on.
    Stops,
    Reboots,
    /// The node does not come back.
    Erases,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ActionRecord {
    pub action: String,
    pub caller: Caller,
    pub effect: ActionEffect,
    /// Milliseconds since 1970. It orders the records, and tells a repetition.
    pub time: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Clearance {
    /// The action is audited, and has the slot if it needs that.
    Recorded,
    /// It may go ahead, and is not audited yet.
    Unrecorded,
    Refused(String),
}

impl ActionRecord {
    /// Returns the cluster's answer, as far as `musterd` runs and reaches it. `musterd` keeps the slot while the socket is open.
    pub fn ask(&self) -> (Clearance, Option<UnixStream>) {
        let ask = || {
            let mut socket = UnixStream::connect(SOCKET)?;
            let wait =
                if self.effect >= ActionEffect::Stops { SLOT_TIMEOUT } else { Duration::ZERO };
            socket.set_read_timeout(Some(wait + ANSWER_TIMEOUT))?;
            writeln!(socket, "{}", serde_json::to_string(self)?)?;
            let mut line = String::new();
            BufReader::new(&socket).read_line(&mut line)?;
            std::io::Result::Ok((serde_json::from_str(&line)?, Some(socket)))
        };
        ask().unwrap_or((Clearance::Unrecorded, None))
    }

    /// Keeps the record until `musterd` has a leader.
    pub fn defer(&self) -> Result<()> {
        let directory = stored::path(WAITING);
        let limit =
            if self.effect == ActionEffect::Reads { MAX_WAITING_READS } else { MAX_WAITING };
        if names_in(&directory).len() >= limit {
            bail!("too many maintenance actions wait for the audit log");
        }
        let json = serde_json::to_vec(self).context("cannot encode the record")?;
        write_file(self.path(), json, PRIVATE_MODE)
    }

    /// Returns the records that wait, the oldest first.
    pub fn waiting() -> Vec<Self> {
        let directory = stored::path(WAITING);
        let read = |name| serde_json::from_str(&read_text(directory.join(name))).ok();
        names_in(&directory).into_iter().filter_map(read).collect()
    }

    /// Deletes a record that has waited.
    pub fn forget(&self) -> Result<()> {
        remove_file(self.path())
    }

    fn path(&self) -> PathBuf {
        stored::path(WAITING).join(format!("{:020}.json", self.time))
    }
}
