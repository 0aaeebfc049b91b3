//! The thread that keeps the boot entries current.

use std::thread::sleep;

use muster_files::PRIVATE_MODE;
use muster_os::console_addresses::console_addresses;
use muster_os::run::{reason, write_file};
use muster_os::status::Status;
use muster_os::stored::{MachineDefinition, is_member};
use muster_os::system_disk::SystemDisk;
use muster_os::{entries, guard};

use crate::console::{log, log_error};
use crate::machine::{GUARDED, INTERVAL, STORAGE_PROBLEM, power, run_file};
use crate::step::has_passed_trial;

/// Follows the boot record and the configuration, for as long as the machine runs.
pub(crate) fn keep_current(system: &SystemDisk) {
    let is_verified =
        guard::verify_root(system.booted).inspect_err(|why| log(&reason(why))).is_ok();
    if run_file(STORAGE_PROBLEM).exists() {
        if guard::give_up_trial(system.booted).unwrap_or(false) {
            power("reboot").unwrap_or_else(log_error);
        } else if is_verified {
            guard::refill_without_record(system.booted).unwrap_or_else(log_error);
        }
        return;
    }
    let (mut known, mut arguments, mut last) = (Ok(None), guard::wanted_arguments(), Ok(()));
    loop {
        let definition = MachineDefinition::read().map_err(|error| reason(&error));
        if definition != known {
            (known, arguments) = (definition, guard::wanted_arguments());
        }
        if !run_file(GUARDED).exists() && is_guarded(system) {
            write_file(run_file(GUARDED), "", PRIVATE_MODE).unwrap_or_else(log_error);
        }
        if run_file(GUARDED).exists() {
            let result = guard::synchronize(system.booted, arguments.clone(), is_verified)
                .map_err(|error| reason(&error));
            if let Err(why) = &result
                && result != last
            {
                log(why);
            }
            last = result;
        }
        sleep(INTERVAL);
    }
}

fn is_guarded(system: &SystemDisk) -> bool {
    let daemon = Status::of_daemon().ok().flatten().map(|status| status.code);
    let is_image = guard::is_image_on_trial(system.booted);
    !entries::is_trial_boot()
        || has_passed_trial(is_image, is_member(), daemon, !console_addresses().is_empty())
}
