//! The settings of a cluster's virtual machines, and what they need of the host.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::firmware::Firmware;
use crate::local::bridge::{Bridge, MachineError, host_problems};

pub(super) const PROGRAM: &str = "qemu-system-x86_64";

/// Programs that run a virtual machine, each with its Debian package.
const TOOLS: [(&str, &str); 5] = [
    (PROGRAM, "qemu-system-x86"),
    ("bash", "bash"),
    ("ip", "iproute2"),
    ("nsenter", "util-linux"),
    ("unshare", "util-linux"),
];

const TPM_TOOLS: [(&str, &str); 2] = [("swtpm", "swtpm"), ("setpriv", "util-linux")];

/// The part of a cluster's record that only a cluster in QEMU has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QemuRecord {
    pub(crate) kubernetes: bool,
    /// MiB of each machine.
    pub(crate) memory: u32,
    #[serde(default)]
    pub(crate) bridge: Bridge,
}

impl QemuRecord {
    pub(crate) fn new(kubernetes: bool, memory: Option<u32>) -> Self {
        let memory = memory.unwrap_or(if kubernetes { 2048 } else { 1024 });
        Self { kubernetes, memory, bridge: Bridge::default() }
    }

    /// Fails with all reasons why this host cannot start the machines of a cluster.
    pub(crate) fn check_host(cluster: &Path) -> Result<(), MachineError> {
        let problems = problems(cluster, &[]);
        if problems.is_empty() { Ok(()) } else { Err(MachineError::UnfitForVms(problems)) }
    }

    /// The same for a new cluster, whose machines also need a copy of the firmware.
    pub(crate) fn check_new(cluster: &Path, is_secure: bool) -> Result<Firmware, MachineError> {
        let mut problems = problems(cluster, if is_secure { &TPM_TOOLS } else { &[] });
        match Firmware::find(is_secure) {
            Some(firmware) if problems.is_empty() => return Ok(firmware),
            Some(_) => {}
            None => problems.push(
                "the machine lacks the UEFI firmware OVMF (Debian: apt install ovmf)".to_owned(),
            ),
        }
        Err(MachineError::UnfitForVms(problems))
    }
}

fn problems(cluster: &Path, further: &[(&str, &str)]) -> Vec<String> {
    let mut problems = host_problems(cluster, &[&TOOLS, further].concat());
    if !Path::new("/dev/net/tun").exists() {
        problems.push("the machine lacks /dev/net/tun: modprobe tun".to_owned());
    }
    problems
}

/// Returns true if the machines can run on the host's processor. The first call takes up to five seconds.
pub(crate) fn has_kvm() -> bool {
    static WORKS: LazyLock<bool> = LazyLock::new(|| {
        let probe = Command::new("bash").args(["-c", include_str!("probe.sh")]).output();
        probe.is_ok_and(|output| output.status.success())
    });
    *WORKS
}
