//! The messages: JSON after its length in four bytes. The machine sends a [`Hello`], the caller one [`Request`], and the
//! machine a [`Reply`]. Unknown fields are ignored.

use std::io::{self, Read, Write};

use muster_types::{NodeName, OperatorKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::hardware::{Disk, Link};
use crate::repair::RepairAction;
use crate::status::StateCode;

/// Bytes of a message: `node.yaml` with JSON's escapes, or the end of a journal.
const MAX_MESSAGE: usize = 2 << 20;

/// What anybody may know about a machine in maintenance mode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MachineDescription {
    pub name: String,
    pub version: String,
    pub architecture: String,
    pub uuid: Option<String>,
    /// It runs from a medium.
    pub is_live: bool,
    /// What it waits for.
    pub state: String,
    pub state_code: StateCode,
    /// It has joined a cluster.
    pub is_member: bool,
    /// It has joined as a worker.
    pub is_worker: bool,
    pub disks: Vec<Disk>,
    pub interfaces: Vec<Link>,
}

impl MachineDescription {
    /// Returns what [`crate::hardware::machine_ids`] returns on that machine.
    pub fn hardware_ids(&self) -> Vec<String> {
        self.uuid.iter().chain(self.interfaces.iter().map(|link| &link.mac)).cloned().collect()
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Hello {
    pub(super) machine: MachineDescription,
    pub(super) code_proof: Vec<u8>,
    pub(super) image_proof: Option<Vec<u8>>,
    /// Of a locked disk: [`crate::recovery`].
    pub(super) envelope: Option<String>,
    /// With it, a signature by the machine's TPM.
    pub(super) tpm_proof: Option<Vec<u8>>,
    /// The envelope of an encrypted disk that is open.
    pub(super) open_envelope: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Request {
    pub(super) code_proof: Option<Vec<u8>>,
    /// Of the passphrase in the open envelope.
    pub(super) passphrase_proof: Option<Vec<u8>>,
    pub(super) action: MaintenanceAction,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum MaintenanceAction {
    /// Take this `node.yaml`.
    Apply {
        node_file: String,
        /// The key of this machine alone.
        image_key: String,
        /// Names and sizes of the files of an image to install. Their bytes follow after [`Reply::Continue`].
        image: Vec<(String, u64)>,
        /// A member refuses a file that removes one of its settings.
        #[serde(default)]
        refuses_removals: bool,
    },
    Logs {
        previous: bool,
    },
    /// Erase the state and the configuration.
    Wipe,
    Reboot,
    /// Delete the files that keep a node with newer data, or a fenced one, from starting.
    Unblock,
    /// Let the member start on this machine. The key is that for its present hardware.
    KeepIdentity {
        image_key: String,
    },
    /// Erase the member's state, and join as a new worker with this token.
    NewIdentity {
        image_key: String,
        token: String,
        name: Option<NodeName>,
    },
    /// Send the database of etcd, or the newest saved snapshot: its size in eight bytes, then its bytes.
    Backup {
        snapshot: bool,
    },
    /// Look at a full or damaged disk, or repair it.
    Repair(RepairAction),
    /// Empty a disk other than the booted one. Without the fingerprint of an earlier reply it only describes the wipe.
    WipeDisk {
        disk: String,
        fingerprint: Option<String>,
    },
    /// Let the installed node consent to a new admin.
    RecoverAdmin {
        key: OperatorKey,
        name: String,
        /// Of an encrypted disk.
        passphrase: Option<String>,
    },
    /// Seal the disk to the TPM again, and reboot. The passphrase alone admits.
    Unlock {
        passphrase: String,
    },
}

/// Omits the values: some are secrets.
impl std::fmt::Debug for MaintenanceAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Apply { .. } => "apply",
            Self::Logs { .. } => "logs",
            Self::Wipe => "wipe",
            Self::WipeDisk { disk, fingerprint: Some(_) } => {
                return write!(f, "wipe disk {disk:?}");
            }
            Self::WipeDisk { .. } => "describe disk",
            Self::Reboot => "reboot",
            Self::Unblock => "unblock",
            Self::KeepIdentity { .. } => "identity keep",
            Self::NewIdentity { .. } => "identity new",
            Self::Backup { .. } => "backup",
            Self::Repair(action) => return action.fmt(f),
            Self::RecoverAdmin { .. } => "recover-admin",
            Self::Unlock { .. } => "unlock",
        })
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reply {
    /// The caller is admitted.
    Continue,
    Done(String),
    /// It is not.
    Refused(String),
    Failed(String),
}

/// The bytes between a request and its reply.
pub trait Transfer: Read + Write {}

impl<T: Read + Write> Transfer for T {}

pub(super) fn send(stream: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &json].concat())?;
    stream.flush()
}

pub(super) fn receive<T: DeserializeOwned>(stream: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_MESSAGE {
        return Err(io::Error::other("the message is too long"));
    }
    let mut json = vec![0; length];
    stream.read_exact(&mut json)?;
    // serde's error would quote the message.
    serde_json::from_slice(&json).map_err(|_| io::Error::other("the message is of another version"))
}
