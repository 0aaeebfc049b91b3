//! The repairs of a full or damaged state partition in maintenance mode. None needs free space.

#[cfg(test)]
mod tests;
mod tree;

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};
use muster_config::DEFAULT_STATE_DIR;
use muster_types::text::{sanitize, sanitize_within};
use rustix::fs::{AtFlags, OFlags, syncfs, unlinkat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use self::tree::{Survey, Treatment, open_below, walk};
use crate::encryption;
use crate::paths::STATE;
use crate::run::{names_in, remove_file, run};
use crate::space::{StateRoom, keeper};
use crate::system_disk::SystemDisk;

/// Time for the files of one request. The caller waits two minutes for its reply.
const TIME_LIMIT: Duration = Duration::from_mins(1);

/// Bytes of a path in a reply. With JSON's escapes it still fits a line that `musterctl` takes whole.
const MAX_PATH: usize = 240;

const POD_LOGS: &str = "/var/log/pods";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum RepairAction {
    /// Measure a directory. The reply is a [`SpaceReport`] in JSON.
    Measure { path: String },
    /// Delete a directory or a file. The reply is a [`Deletion`] in JSON.
    Delete { path: String },
    /// Delete the logs of pods and the older journals, with the same reply.
    DeleteLogs,
    /// Reboot, and delete all images and containers before anything uses them.
    DeleteImages,
    /// Reboot, and repair the configuration and the state before they are mounted.
    CheckFileSystems,
}

/// What uses the space below a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SpaceReport {
    #[serde(flatten)]
    pub room: StateRoom,
    pub has_paused_pods: bool,
    /// The directory itself, and then its large entries.
    pub entries: Vec<SpaceEntry>,
    /// It has more files than could be counted in time.
    pub is_partial: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SpaceEntry {
    pub path: String,
    pub bytes: u64,
    pub files: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Deletion {
    /// The room afterwards.
    pub room: StateRoom,
    /// Files are left, so the caller asks again.
    pub is_partial: bool,
}

impl RepairAction {
    pub const fn changes_machine(&self) -> bool {
        !matches!(self, Self::Measure { .. })
    }

    /// Returns the reason for the reboot that has to follow a success.
    pub const fn reboot_reason(&self) -> Option<&'static str> {
        match self {
            Self::DeleteImages => Some("its images are to be deleted"),
            Self::CheckFileSystems => Some("its file systems are to be checked"),
            Self::Measure { .. } | Self::Delete { .. } | Self::DeleteLogs => None,
        }
    }

    /// Returns the reply.
    pub fn carry_out(&self, system: Option<&SystemDisk>) -> Result<String> {
        let system = system.context(
            "it does not run from its disk; `musterctl os reboot ADDRESS` starts the installed node",
        )?;
        if encryption::is_locked() {
            bail!(
                "its disk is locked; run `musterctl os unlock ADDRESS --recovery-key FILE` first"
            );
        }
        let (state, deadline) = (StateFiles(Path::new(STATE)), Some(Instant::now() + TIME_LIMIT));
        let is_partial = match self {
            Self::CheckFileSystems => {
                system.update_seed(|seed| seed.must_check = true)?;
                return Ok(
                    "reboots, and repairs its file systems; its journal will have the result"
                        .to_owned(),
                );
            }
            Self::DeleteImages => {
                require_state()?;
                system.update_seed(|seed| seed.must_delete_images = true)?;
                return Ok("reboots, and deletes its images and containers".to_owned());
            }
            Self::Measure { path } => {
                let (room, has_paused_pods) = (require_state()?, keeper::has_paused_pods());
                return encode(&SpaceReport {
                    room,
                    has_paused_pods,
                    ..state.measure(path, deadline)?
                });
            }
            Self::Delete { path } => {
                require_state()?;
                let mounts = fs::read("/proc/self/mounts").context("cannot list the mounts")?;
                check_deletion(path, &String::from_utf8_lossy(&mounts))?;
                state.delete(path, deadline)?
            }
            Self::DeleteLogs => {
                require_state()?;
                let is_partial = state.empty_logs(deadline)?;
                // It takes only the archived files, so the present fault stays readable.
                run("journalctl", &["--vacuum-size=1"])?;
                is_partial
            }
        };
        // ext4 counts blocks as free only after its next commit.
        state.sync()?;
        encode(&Deletion { room: require_state()?, is_partial })
    }
}

/// A reply is taken line by line, and each line has a limit.
fn encode(reply: &impl Serialize) -> Result<String> {
    serde_json::to_string_pretty(reply).context("cannot encode the reply")
}

pub(crate) fn require_state() -> Result<StateRoom> {
    let advice =
        if encryption::is_locked() { "unlock ADDRESS --recovery-key FILE" } else { "fsck ADDRESS" };
    StateRoom::read().with_context(|| {
        format!(
            "its state partition is not mounted; on its own system, run `musterctl os {advice}`"
        )
    })
}

/// Deletes containerd's directory. To be called at the boot: a running containerd has mounts and open files in it.
pub fn delete_images() -> Result<()> {
    let (state, releases) = (StateFiles(Path::new(STATE)), format!("{DEFAULT_STATE_DIR}/releases"));
    // Without this mark (init/src/releases/stored.rs), `musterd` imports an archive that the cluster keeps again.
    for release in names_in(&releases) {
        let directory = Path::new(&releases).join(release);
        if directory.is_dir() {
            remove_file(directory.join("images.imported"))?;
        }
    }
    let images = format!("{DEFAULT_STATE_DIR}/kubernetes/containerd");
    if fs::exists(&images).with_context(|| format!("cannot read {images}"))? {
        state.delete(&images, None)?;
    }
    state.sync()
}

/// Returns the part of a path that follows `/var`.
fn below_state(path: &str) -> Result<PathBuf> {
    let rest = Path::new(path).strip_prefix(STATE).ok();
    let is_plain = |rest: &&Path| rest.components().all(|one| matches!(one, Component::Normal(_)));
    let refusal =
        || format!("{} is not a plain path in {STATE}; name one without `..`", sanitize(path));
    Ok(rest.filter(is_plain).with_context(refusal)?.components().collect())
}

/// Refuses a path that has the node's own data, or a mount of `/proc/self/mounts`.
fn check_deletion(path: &str, mounts: &str) -> Result<()> {
    let (shown, own) = (sanitize(path), Path::new(DEFAULT_STATE_DIR));
    let path = Path::new(STATE).join(below_state(path)?);
    let is_snapshot = path.parent() == Some(&own.join("snapshots"));
    if own.starts_with(&path) || path.starts_with(own) && !is_snapshot {
        bail!(
            "{shown} has data of the node itself, such as Raft's and etcd's, so nothing was deleted; \
             name another directory, or use --images or --logs"
        );
    }
    let unescape = |point: &str| {
        let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
        escapes.iter().fold(point.to_owned(), |point, (code, plain)| point.replace(code, plain))
    };
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(unescape);
    match points.find(|point| Path::new(point).starts_with(&path)) {
        Some(point) => Err(anyhow!(
            "a disk or a volume is mounted at {}, so nothing was deleted; name a directory beside it",
            sanitize(&point)
        )),
        None => Ok(()),
    }
}

/// The files of the state partition, which is mounted at this directory. Paths begin with `/var`.
struct StateFiles<'a>(&'a Path);

impl StateFiles<'_> {
    fn root(&self) -> Result<File> {
        File::open(self.0).with_context(|| format!("cannot open {STATE}"))
    }

    fn sync(&self) -> Result<()> {
        syncfs(self.root()?).with_context(|| format!("cannot write {STATE}"))
    }

    fn open(&self, below: &Path) -> Result<Result<OwnedFd, Errno>> {
        Ok(open_below(self.root()?, &Path::new(".").join(below), OFlags::DIRECTORY))
    }

    fn measure(&self, path: &str, deadline: Option<Instant>) -> Result<SpaceReport> {
        let directory = self.open(&below_state(path)?)?.map_err(|error| refusal(path, error))?;
        let Survey { total, notable, is_partial } =
            walk(directory, Treatment::Measure, deadline)
                .with_context(|| format!("cannot measure {}", sanitize(path)))?;
        let all = notable.into_iter().map(|(below, amount)| (Path::new(path).join(below), amount));
        let entries = [(path.into(), total)].into_iter().chain(all).map(|(path, amount)| {
            let path = sanitize_within(&path.to_string_lossy(), MAX_PATH);
            SpaceEntry { path, bytes: amount.bytes, files: amount.files }
        });
        Ok(SpaceReport { entries: entries.collect(), is_partial, ..SpaceReport::default() })
    }

    /// Returns true if files are left at the deadline.
    fn delete(&self, path: &str, deadline: Option<Instant>) -> Result<bool> {
        let (below, refuse) = (below_state(path)?, |error| refusal(path, error));
        let (parent, name) =
            below.parent().zip(below.file_name()).ok_or_else(|| refuse(Errno::BUSY))?;
        let parent = self.open(parent)?.map_err(refuse)?;
        let deleted = match open_below(&parent, name.as_ref(), OFlags::DIRECTORY) {
            Ok(directory) => walk(directory, Treatment::Delete, deadline).and_then(|survey| {
                if !survey.is_partial {
                    unlinkat(&parent, name, AtFlags::REMOVEDIR)?;
                }
                Ok(survey.is_partial)
            }),
            Err(Errno::NOTDIR) => {
                unlinkat(&parent, name, AtFlags::empty()).map(|()| false).map_err(io::Error::from)
            }
            Err(error) => return Err(refuse(error)),
        };
        deleted.with_context(|| format!("cannot delete all of {}", sanitize(path)))
    }

    /// Returns true if files are left at the deadline.
    fn empty_logs(&self, deadline: Option<Instant>) -> Result<bool> {
        let directory = match self.open(&below_state(POD_LOGS)?)? {
            Err(Errno::NOENT | Errno::XDEV) => return Ok(false),
            opened => opened.map_err(|error| refusal(POD_LOGS, error))?,
        };
        let survey = walk(directory, Treatment::EmptyLogs, deadline);
        Ok(survey.context("cannot delete the logs of pods")?.is_partial)
    }
}

fn refusal(path: &str, error: Errno) -> anyhow::Error {
    let why = match error {
        Errno::NOENT => "does not exist".to_owned(),
        Errno::NOTDIR => "is no directory".to_owned(),
        Errno::LOOP => "leads through a link".to_owned(),
        Errno::XDEV => "is on another disk or volume".to_owned(),
        other => format!("cannot be opened: {other}"),
    };
    anyhow!("{} {why}; name a path that `musterctl os space ADDRESS` shows", sanitize(path))
}
