//! A process that outlives this `musterd`, as a child of `muster-init`.

use std::io::{self, PipeReader};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use muster_boot::keeper::{Keeper, KeptProcess};
use muster_types::error::chain;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::pipe::fcntl_setpipe_size;
use tracing::{debug, warn};

use super::command::CommandSpec;
use super::lifeline::Lifeline;

/// Output that a unit can write while no `musterd` reads it. Then it waits.
const PIPE_SIZE: usize = 1 << 20;

pub(super) fn spawn(
    keeper: &'static Keeper,
    unit: &str,
    mut command: CommandSpec,
) -> io::Result<KeptProcess> {
    command.note.set_program(&command.program)?;
    let (mut process, output) = command.build()?;
    enlarge(&output);
    keeper.adopt(&mut process);
    let lifeline = Lifeline::tie(&mut process)?.map(OwnedFd::from);
    keeper.spawn(process, (unit, serde_json::to_string(&command.note)?), output, lifeline)
}

fn enlarge(output: &PipeReader) {
    if let Err(error) = fcntl_setpipe_size(output, PIPE_SIZE) {
        debug!(error = chain(&error), "the output of a unit keeps the usual buffer");
    }
}

/// Blocks until the process has ended.
pub(super) fn wait(pidfd: &OwnedFd) {
    if let Err(error) = retry_on_intr(|| poll(&mut [PollFd::new(pidfd, PollFlags::IN)], None)) {
        // `collect` then stops it.
        warn!(error = chain(&error), "cannot wait for a unit");
    }
}

/// Returns the status of a process that has ended, and whose output has been read.
pub(super) fn collect(keeper: &Keeper, unit: &str) -> Option<ExitStatus> {
    let status = keeper.collect(unit).inspect_err(|error| {
        warn!(unit, error = chain(error), "muster-init does not report the end of a unit");
    });
    status.ok()?.map(ExitStatus::from_raw)
}
