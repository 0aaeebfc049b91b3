//! Calls of systemctl, and the lock that admits one installer at a time.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use muster_types::text::sanitize_lines;

use crate::process::fatal::FatalError;

pub(super) const SERVICE: &str = "musterd.service";

/// It is in memory: a boot starts the service from the current files anyway.
const LOCK_FILE: &str = "/run/muster-install.lock";

/// The right to change the service. The file is not empty while the service runs from outdated files, so that
/// a repeated run finishes an interrupted one.
pub(super) struct InstallLock(File);

impl InstallLock {
    /// Fails without root, without systemd, and while another installer runs.
    pub(super) fn acquire(command: &str) -> Result<Self, FatalError> {
        let refuse = |why: &str| FatalError::Machine(format!("cannot {command}: {why}"));
        if !rustix::process::geteuid().is_root() {
            return Err(refuse("it needs root; run it with sudo"));
        }
        // As in sd_booted(3).
        if !Path::new("/run/systemd/system").is_dir() {
            return Err(refuse(
                "this machine does not run systemd; let its service manager run \
                 `muster-init -- musterd --config FILE`",
            ));
        }
        let file = File::options().create(true).append(true).open(LOCK_FILE);
        let file = file.map_err(|error| refuse(&format!("{LOCK_FILE}: {error}")))?;
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(FatalError::Missing(format!(
                "cannot {command}: another `musterd install` or `uninstall` runs; try again after it"
            ))),
            Err(TryLockError::Error(error)) => Err(refuse(&format!("{LOCK_FILE}: {error}"))),
        }
    }

    pub(super) fn needs_restart(&self) -> bool {
        self.0.metadata().is_ok_and(|found| found.len() > 0)
    }

    pub(super) fn set_needs_restart(&self, is_needed: bool) -> io::Result<()> {
        self.0.set_len(is_needed.into())
    }
}

/// Runs systemctl, and returns its output.
pub(super) fn systemctl(arguments: &[&str]) -> Result<String, FatalError> {
    let failed = |why: &str| {
        FatalError::Missing(format!(
            "`systemctl {}` failed: {}\nsee `journalctl -u musterd`, then repeat this command",
            arguments.join(" "),
            sanitize_lines(why.trim())
        ))
    };
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The service, as systemd sees it.
pub(super) struct ServiceState {
    pub(super) is_running: bool,
    /// The node's last status line.
    pub(super) status: String,
}

impl ServiceState {
    pub(super) fn query() -> Result<Self, FatalError> {
        let shown = systemctl(&["show", "--property=SubState,StatusText", SERVICE])?;
        let value =
            |name| shown.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        Ok(Self {
            is_running: value("SubState=") == "running",
            status: value("StatusText=").to_owned(),
        })
    }
}
