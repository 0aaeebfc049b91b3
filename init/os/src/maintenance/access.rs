//! Who may do what on a machine in maintenance mode. Pure.

use std::net::IpAddr;

use muster_types::OperatorKey;
use serde::{Deserialize, Serialize};

use super::messages::MaintenanceAction;
use crate::repair::RepairAction;

/// Who may use a machine, and how it proves itself.
pub struct MachineAccess {
    pub is_in_maintenance: bool,
    pub code: String,
    pub image_key: Option<String>,
    /// Without one, only the code admits.
    pub operators: Vec<OperatorKey>,
    /// One of them may have been removed without the machine's knowledge, so a key counts only together with the code.
    pub has_stale_operators: bool,
    /// The key that a rescue medium names.
    pub rescue_key: Option<OperatorKey>,
    pub disk: DiskAccess,
}

/// Signs a message with the machine's TPM.
pub type TpmSigner = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send>;

/// The state of the disk's encryption.
pub enum DiskAccess {
    Plain,
    /// The TPM has opened it, as it would for a thief of the machine, who also has the console.
    Open(Option<OpenDisk>),
    Locked {
        envelope: String,
        sign: TpmSigner,
    },
}

/// With these, the holder of a recovery key proves that.
pub struct OpenDisk {
    pub envelope: String,
    pub passphrase: String,
}

/// What a caller has proved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Caller {
    pub address: IpAddr,
    /// The machine may not know it.
    pub key: Option<OperatorKey>,
    pub has_code: bool,
    pub has_recovery_key: bool,
}

impl MachineAccess {
    /// Returns the reason against a request.
    pub(super) fn refusal(
        &self,
        action: &MaintenanceAction,
        caller: Caller,
    ) -> Option<&'static str> {
        use MaintenanceAction::{Backup, Logs, Reboot, RecoverAdmin, Repair, Unlock, Wipe};
        let Caller { has_code, has_recovery_key, .. } = caller;
        let has_key = caller.key.is_some_and(|key| self.operators.contains(&key));
        let is_admin = has_recovery_key || has_key && (has_code || !self.has_stale_operators);
        match (action, &self.disk) {
            _ if !self.is_in_maintenance => Some("it has left the maintenance mode"),
            (Unlock { .. }, DiskAccess::Locked { .. }) => None,
            // An ordinary medium may stay in a machine, and show a code at every reboot.
            (RecoverAdmin { key, .. }, _) if self.rescue_key != Some(*key) => Some(
                "it is no rescue medium for this key; boot one from `musterctl os image --rescue PUBLIC -o rescue.iso`",
            ),
            // Neither the log of a console nor an admin who was removed meanwhile must get the cluster's data.
            (Backup { .. }, _) if !(has_code && is_admin) => {
                Some("a backup needs both an admin's key and the code")
            }
            _ if is_admin => None,
            // Its configuration does not mount, so it knows neither an admin nor its passphrase.
            (Repair(RepairAction::CheckFileSystems), DiskAccess::Open(None)) if has_code => None,
            (Logs { .. } | Reboot | Wipe, _)
            | (_, DiskAccess::Plain | DiskAccess::Locked { .. })
                if has_code =>
            {
                None
            }
            _ if has_code => Some(
                "its disk is encrypted, so the code alone only reads logs, reboots and wipes; add an admin's key or --recovery-key",
            ),
            _ if has_key => Some("it is a worker, which takes a key only together with the code"),
            _ if self.operators.is_empty() => Some("it takes no key"),
            _ => Some("it does not know this operator's key"),
        }
    }
}

/// Omits the secrets.
impl std::fmt::Debug for MachineAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MachineAccess").field("operators", &self.operators).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for DiskAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskAccess").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for OpenDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenDisk").finish_non_exhaustive()
    }
}
