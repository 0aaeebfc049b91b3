//! All that the screen shows, from the reports of the other programs and from the kernel.

use std::time::Duration;

use muster_os::console_addresses::console_addresses;
use muster_os::report::{Condition, DiskStep, Report, UnitReport, image_version, uptime};
use muster_os::run::read_text;
use procfs::{Current as _, Meminfo};

/// `EXT4_SUPER_MAGIC` of `linux/magic.h`.
const EXT4: rustix::fs::FsWord = 0xef53;

/// Bytes of a whole.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Share {
    pub(crate) part: u64,
    pub(crate) whole: u64,
}

#[derive(Debug)]
pub(crate) struct StepProgress {
    pub(crate) text: String,
    pub(crate) done: u64,
    pub(crate) total: Option<u64>,
    pub(crate) elapsed: Duration,
}

#[derive(Default)]
pub(crate) struct Facts {
    pub(crate) report: Report,
    pub(crate) addresses: Vec<String>,
    pub(crate) step: Option<StepProgress>,
    /// `None` unless `musterd` runs.
    pub(crate) units: Option<Vec<UnitReport>>,
    pub(crate) uptime: Duration,
    /// The averages of 1, 5 and 15 minutes.
    pub(crate) load: String,
    pub(crate) memory: Option<Share>,
    pub(crate) disk: Option<Share>,
}

impl Facts {
    pub(crate) fn read() -> Self {
        let (report, uptime) = (Report::read(), uptime());
        let starting =
            || Report { version: image_version(), state: "starts".to_owned(), ..Report::default() };
        Self {
            // Until the agent runs, /var may be unmounted at any moment, and a look at it would make that fail.
            disk: report.as_ref().and_then(|_| disk()),
            report: report.unwrap_or_else(starting),
            addresses: console_addresses(),
            step: DiskStep::current().map(|(step, done)| StepProgress {
                elapsed: uptime.saturating_sub(step.started),
                text: step.text,
                total: step.total,
                done,
            }),
            units: UnitReport::read_all(),
            uptime,
            load: read_text("/proc/loadavg").split(' ').take(3).collect::<Vec<_>>().join("  "),
            memory: memory(),
        }
    }

    /// Returns the last frame. It keeps the reason for a reboot that the agent has announced.
    pub(crate) fn going_down(mut self) -> Self {
        if self.report.condition != Condition::Working || self.step.is_some() {
            "shuts down".clone_into(&mut self.report.state);
        }
        (self.report.condition, self.report.code) = (Condition::Working, None);
        Self { step: None, units: None, ..self }
    }
}

fn memory() -> Option<Share> {
    let Meminfo { mem_total: whole, mem_available, .. } = Meminfo::current().ok()?;
    Some(Share { part: whole.saturating_sub(mem_available?), whole })
}

/// A live system, and one whose state is unusable, has /var in memory.
fn disk() -> Option<Share> {
    let found = rustix::fs::statfs("/var").ok().filter(|found| found.f_type == EXT4)?;
    let block = u64::try_from(found.f_bsize).ok()?;
    let used = found.f_blocks.saturating_sub(found.f_bfree);
    // As `df`: reserved blocks count for neither.
    Some(Share { part: used * block, whole: (used + found.f_bavail) * block })
}
