//! Keeps systemd away from the guard's watchdog. With `RuntimeWatchdogSec`, systemd tries to open its device in every
//! round of its main loop (`watchdog_ping` in its `src/shared/watchdog.c`). So it would feed that of a killed guard.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_os::paths::is_muster_os;
use muster_os::run::run;

/// The watchdog that systemd opens. On a machine without hardware for it, that is `softdog`.
pub(super) const DEVICE: &str = "watchdog0";

/// Exists if systemd has booted this machine (`sd_booted(3)`).
const BOOTED: &str = "/run/systemd/system";

/// Makes systemd use the timeouts of its configuration again.
const NO_OVERRIDE: u64 = u64::MAX;

/// Succeeds if systemd has closed [`DEVICE`], and leaves it alone. Only the systemd of Muster OS is told to: another one
/// is the owner's, and that of Debian 12 ignores the order.
pub(super) fn take_watchdog() -> Result<()> {
    if is_muster_os() {
        return override_timeouts(0);
    }
    if Path::new(BOOTED).exists() {
        let mut show = Command::new("systemctl");
        show.args(["show", "--value", "--property=RuntimeWatchdogUSec"]);
        let shown = show.output().context("cannot run systemctl")?;
        ensure!(shown.status.success(), "`systemctl show` has failed ({})", shown.status);
        ensure!(shown.stdout.trim_ascii() == b"0", "systemd uses it (RuntimeWatchdogSec)");
    }
    Ok(())
}

/// Lets systemd reset a hung machine again. The guard must have closed [`DEVICE`].
pub(super) fn return_watchdog() -> Result<()> {
    if is_muster_os() { override_timeouts(NO_OVERRIDE) } else { Ok(()) }
}

/// systemd opens or closes the device before it replies. An override outlasts a reload, and the end of this process.
fn override_timeouts(microseconds: u64) -> Result<()> {
    let (service, object) = ("org.freedesktop.systemd1", "/org/freedesktop/systemd1");
    let (interface, value) = ("org.freedesktop.systemd1.Manager", microseconds.to_string());
    // With the second, the last step of a reboot would open the device, and give it ten minutes.
    for property in ["RuntimeWatchdogUSec", "RebootWatchdogUSec"] {
        run("busctl", &["set-property", service, object, interface, property, "t", &value])?;
    }
    Ok(())
}
