//! What the programs of a machine tell its screen, through files in [`RUN`]. Only programs of one boot share them, so
//! they have no stable format. A file that cannot be written or read is only not shown.

use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_files::PRIVATE_MODE;
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::paths::RUN;
use crate::run::{names_in, read_text, write_file};
use crate::status::StateCode;

const REPORT: &str = "report.json";
const UNITS: &str = "units.json";
const STEP_PREFIX: &str = "step-";

/// The kernel counts in these, whatever the disk's own are.
const SECTOR: u64 = 512;

/// How a machine or a unit is doing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// It does something that ends by itself, such as an installation or a reboot.
    #[default]
    Working,
    /// It waits for a device, an operator, other nodes, or `musterd`.
    Waiting,
    Ready,
    Failed,
}

impl From<StateCode> for Condition {
    fn from(code: StateCode) -> Self {
        use StateCode as Code;
        match code {
            Code::Installing | Code::Rebooting => Self::Working,
            Code::Ready => Self::Ready,
            Code::Locked | Code::UnusableState | Code::Failed | Code::Stopped => Self::Failed,
            _ => Self::Waiting,
        }
    }
}

/// What the agent knows. It has no `Debug`, so that the code reaches no log.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_debug_implementations, reason = "it has the maintenance code")]
pub struct Report {
    pub version: String,
    /// `live`, or the slot, as in `slot a`.
    pub source: String,
    /// These three are empty until they are known.
    pub name: String,
    pub cluster: String,
    pub role: String,
    pub condition: Condition,
    /// A sentence whose subject is the machine.
    pub state: String,
    /// Only in maintenance mode.
    pub code: Option<String>,
}

/// A program that `musterd` supervises.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitReport {
    pub name: String,
    pub condition: Condition,
    /// One word, such as `starting`.
    pub phase: String,
}

/// What a step does to its device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskWork {
    Read,
    Write,
    /// Writes or discards.
    Erase,
}

/// Long work on a block device. The kernel's counters tell its progress, so the work itself reports nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStep {
    /// A sentence whose subject is the machine.
    pub text: String,
    /// The bytes that are expected, if that is known.
    pub total: Option<u64>,
    /// The machine's uptime at its start.
    pub started: Duration,
    work: DiskWork,
    counters: PathBuf,
    before: u64,
}

/// Returns the time since the kernel's start.
pub fn uptime() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// Returns the version of the running image.
pub fn image_version() -> String {
    let release = read_text("/usr/lib/os-release");
    let version = release.lines().find_map(|line| line.strip_prefix("IMAGE_VERSION="));
    version.unwrap_or_default().trim_matches('"').to_owned()
}

fn write(name: &str, value: &impl Serialize) {
    if let Ok(bytes) = serde_json::to_vec(value) {
        write_file(Path::new(RUN).join(name), bytes, PRIVATE_MODE).ok();
    }
}

fn read<T: DeserializeOwned>(name: &str) -> Option<T> {
    serde_json::from_str(&read_text(Path::new(RUN).join(name))).ok()
}

/// Reads a value that holds only while the process that has written it runs.
fn read_current<T: DeserializeOwned>(name: &str) -> Option<T> {
    let (pid, value): (u32, T) = read(name)?;
    Path::new(&format!("/proc/{pid}")).exists().then_some(value)
}

impl Report {
    pub fn store(&self) {
        write(REPORT, self);
    }

    /// Returns `None` until the agent has started.
    pub fn read() -> Option<Self> {
        read(REPORT)
    }
}

impl UnitReport {
    pub fn store_all(units: &[Self]) {
        write(UNITS, &(std::process::id(), units));
    }

    /// Returns `None` unless `musterd` runs.
    pub fn read_all() -> Option<Vec<Self>> {
        read_current(UNITS)
    }
}

impl DiskWork {
    /// Returns the bytes in a device's `stat` (Linux, Documentation/block/stat.rst).
    fn bytes_in(self, counters: &str) -> u64 {
        let columns: &[usize] = match self {
            Self::Read => &[2],
            Self::Write => &[6],
            Self::Erase => &[6, 13],
        };
        let sectors = |at: &usize| counters.split_whitespace().nth(*at)?.parse::<u64>().ok();
        columns.iter().filter_map(sectors).sum::<u64>().saturating_mul(SECTOR)
    }
}

/// Returns the bytes of a file or a block device.
pub fn size_of(path: impl AsRef<Path>) -> Option<u64> {
    File::open(path).and_then(|mut file| file.seek(SeekFrom::End(0))).ok()
}

impl DiskStep {
    /// Shows a step until the result is dropped.
    #[must_use]
    pub fn begin(
        text: &str,
        work: DiskWork,
        device: &str,
        total: Option<u64>,
    ) -> Option<NamedTempFile> {
        let device = Path::new(device).canonicalize().ok()?;
        let counters = Path::new("/sys/class/block").join(device.file_name()?).join("stat");
        let before = work.bytes_in(&read_text(&counters));
        let step = Self { text: text.to_owned(), total, started: uptime(), work, counters, before };
        let file = NamedTempFile::with_prefix_in(STEP_PREFIX, RUN).ok()?;
        serde_json::to_writer(&file, &(std::process::id(), step)).ok()?;
        Some(file)
    }

    /// Returns the running step that has begun last, and the bytes that it has done.
    pub fn current() -> Option<(Self, u64)> {
        let names = names_in(RUN).into_iter().filter(|name| name.starts_with(STEP_PREFIX));
        let steps = names.filter_map(|name| read_current::<Self>(&name));
        let step = steps.max_by_key(|step| step.started)?;
        let done = step.work.bytes_in(&read_text(&step.counters)).saturating_sub(step.before);
        Some((step, done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_work_has_its_own_counters() {
        let counters = "  11 12 1 14   15 16 20 18  0 19 21   22 23 300 25  26 27";
        let all = [DiskWork::Read, DiskWork::Write, DiskWork::Erase];
        assert_eq!(all.map(|work| work.bytes_in(counters) / SECTOR), [1, 20, 320]);
        assert_eq!(all.map(|work| work.bytes_in("")), [0; 3]);
    }
}
