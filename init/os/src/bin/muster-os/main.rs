//! `muster-os` prepares a machine of Muster OS, starts `musterd` on it, and answers while that does not. The units in
//! deploy/os call it. It is also the machine's driver (docs/guide/drivers.md).

mod agent;
mod boot;
mod boot_entries;
mod console;
mod effects;
mod facts;
mod identity;
mod links;
mod listeners;
mod machine;
mod recovery;
mod requests;
mod step;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, anyhow};
use muster_boot::OTHER_IMAGE;
use muster_config::DEFAULT_STATE_DIR;
use muster_os::paths::is_muster_os;
use muster_os::run::{read_text, reason};
use muster_os::status::{StateCode, Status};
use muster_os::stored::MachineDefinition;
use muster_os::system_disk::SystemDisk;
use muster_os::{guard, host};

use self::console::{log, log_error};
use self::machine::{GUARDED, power, run_file};

const MAX_REASON_LINES: usize = 10;

fn main() -> ExitCode {
    let result = match std::env::args().nth(1).as_deref() {
        _ if !is_muster_os() => Err(anyhow!("this machine does not run Muster OS")),
        Some("boot") => boot::prepare(),
        Some("run") => agent::run(),
        Some("link") => links::configure(),
        Some("stopped") => on_stopped(),
        Some("reboot") => go_down("reboot"),
        // The next boot erases a machine that is reset, and then switches it off.
        Some("poweroff") if Path::new(DEFAULT_STATE_DIR).join("reset").exists() => power("reboot"),
        Some("poweroff") => go_down("poweroff"),
        Some("prepare" | "apply" | "status") => {
            Err(anyhow!("Muster OS is upgraded by `musterctl upgrade --image`"))
        }
        _ => Err(anyhow!("usage: muster-os boot | run | link | stopped | reboot | poweroff")),
    };
    result.map_or_else(
        |why| {
            log(&reason(&why));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// Writes the boot entries first: the agent may not have seen the newest kernel arguments yet.
fn go_down(action: &str) -> Result<()> {
    if run_file(GUARDED).exists() {
        SystemDisk::find()
            .and_then(|system| guard::synchronize(system.booted, guard::wanted_arguments(), false))
            .unwrap_or_else(log_error);
    }
    power(action)
}

/// Runs after each end of musterd.service.
fn on_stopped() -> Result<()> {
    let status = std::env::var("EXIT_STATUS").unwrap_or_default();
    if status == OTHER_IMAGE.to_string() {
        // If the entries cannot be written, a reboot would only lead here again.
        guard::synchronize(SystemDisk::find()?.booted, guard::wanted_arguments(), false)?;
        Status::new(StateCode::Rebooting, "reboots into its other image").publish()?;
        return power("reboot");
    }
    let log = read_text(Path::new(DEFAULT_STATE_DIR).join("log/musterd.log"));
    // Lines of the log begin with their time. The last words of a `musterd` that cannot go on do not.
    let last = log.lines().rev().take_while(|line| !line.starts_with(|c: char| c.is_ascii_digit()));
    let mut last: Vec<_> = last.take(MAX_REASON_LINES).map(str::trim).collect();
    last.reverse();
    let text = last.join(" ");
    let reason = text
        .rsplit_once("musterd: ")
        .map_or("see `musterctl os logs ADDRESS`", |(_, reason)| reason);
    Status::new(StateCode::Stopped, format!("has stopped ({status}): {reason}")).publish()?;
    // It may have ended during the trial of other settings.
    MachineDefinition::read()?
        .map_or(Ok(false), |stored| host::apply_live(&stored.config()?.host))
        .map(drop)
}
