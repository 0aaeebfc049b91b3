//! Measures and deletes files that pods have made, and may still change. It follows no link and enters no mount, and it needs
//! neither stack nor descriptors for the depth of a tree.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, ftruncate, openat, openat2,
    statat, unlinkat,
};
use rustix::io::Errno;

/// Levels below the start that are listed.
const LISTED_DEPTH: usize = 5;

/// An entry is listed if it has this part of the bytes or of the files.
const LISTED_PART: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    Measure,
    /// Delete all below the start.
    Delete,
    /// Empty the files `*.log`, which containerd has open, and delete the rotated ones.
    EmptyLogs,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) bytes: u64,
    pub(super) files: u64,
}

impl Amount {
    fn of(found: &Stat) -> Self {
        let is_file = FileType::from_raw_mode(found.st_mode).is_file();
        let names = if is_file { found.st_nlink.max(1) } else { 1 };
        #[allow(clippy::useless_conversion, reason = "the type depends on the architecture")]
        Self { bytes: found.st_blocks.unsigned_abs() * 512 / u64::from(names), files: 1 }
    }

    const fn is_notable_in(self, total: Self) -> bool {
        self.bytes * LISTED_PART > total.bytes
            || self.files > 1 && self.files * LISTED_PART > total.files
    }
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) total: Amount,
    /// The large entries, by their paths from the start.
    pub(super) notable: Vec<(PathBuf, Amount)>,
    /// The time was up before the end.
    pub(super) is_partial: bool,
}

/// A directory between the start and the present one.
struct Level {
    name: PathBuf,
    inode: u64,
    /// The total when it was entered.
    before: Amount,
    unvisited: Vec<PathBuf>,
}

/// Opens a path below a directory. A link on the way gives `ELOOP`, and a mount `EXDEV`.
pub(super) fn open_below(
    directory: impl AsFd,
    path: &Path,
    flags: OFlags,
) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    openat2(directory, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)
}

/// Treats all below a directory, until the deadline.
pub(super) fn walk(
    mut directory: OwnedFd,
    treatment: Treatment,
    deadline: Option<Instant>,
) -> io::Result<Survey> {
    let mut walk = Walk { treatment, deadline, levels: Vec::new(), survey: Survey::default() };
    walk.enter(&directory, PathBuf::new())?;
    while let Some(level) = walk.levels.last_mut() {
        if let Some(name) = level.unvisited.pop().filter(|_| !walk.survey.is_partial) {
            match open_below(&directory, &name, OFlags::DIRECTORY) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => {}
                opened => {
                    directory = opened?;
                    walk.enter(&directory, name)?;
                }
            }
            continue;
        }
        let (name, before) = (std::mem::take(&mut level.name), level.before);
        walk.levels.pop();
        let Some(parent) = walk.levels.last() else { break };
        directory = openat(&directory, "..", OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        if fstat(&directory)?.st_ino != parent.inode {
            return Err(io::Error::other("a directory in it was moved meanwhile"));
        }
        let Amount { bytes, files } = walk.survey.total;
        walk.note(&name, Amount { bytes: bytes - before.bytes, files: files - before.files });
        if treatment == Treatment::Delete && !walk.survey.is_partial {
            unlinkat(&directory, &name, AtFlags::REMOVEDIR)?;
        }
    }
    let mut survey = walk.survey;
    survey.notable.retain(|(_, amount)| amount.is_notable_in(survey.total));
    survey.notable.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(survey)
}

struct Walk {
    treatment: Treatment,
    deadline: Option<Instant>,
    levels: Vec<Level>,
    survey: Survey,
}

impl Walk {
    /// Treats the files of a directory, and remembers its directories.
    fn enter(&mut self, directory: &OwnedFd, name: PathBuf) -> io::Result<()> {
        let (own, before) = (fstat(directory)?, self.survey.total);
        self.levels.push(Level { name, inode: own.st_ino, before, unvisited: Vec::new() });
        self.count(&own);
        let mut unvisited = Vec::new();
        for entry in Dir::read_from(directory)? {
            if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                self.survey.is_partial = true;
                break;
            }
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            let found = match statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => continue,
                found => found?,
            };
            if name == "." || name == ".." || found.st_dev != own.st_dev {
                continue;
            }
            if FileType::from_raw_mode(found.st_mode).is_dir() {
                unvisited.push(name.into());
                continue;
            }
            match self.treat(directory, name.as_ref(), &found) {
                Err(Errno::NOENT) => {}
                treated => treated?,
            }
            let amount = self.count(&found);
            self.note(name.as_ref(), amount);
        }
        self.levels.last_mut().expect("it was pushed above").unvisited = unvisited;
        Ok(())
    }

    fn treat(&self, directory: &OwnedFd, name: &Path, found: &Stat) -> Result<(), Errno> {
        let is_live_log = || {
            FileType::from_raw_mode(found.st_mode).is_file()
                && name.extension().is_some_and(|ending| ending == "log")
        };
        match self.treatment {
            Treatment::Measure => Ok(()),
            Treatment::EmptyLogs if is_live_log() => {
                let file = open_below(directory, name, OFlags::WRONLY | OFlags::NONBLOCK)?;
                // With a second name, it may be any file.
                if fstat(&file)?.st_nlink == 1 { ftruncate(file, 0) } else { Ok(()) }
            }
            Treatment::Delete | Treatment::EmptyLogs => unlinkat(directory, name, AtFlags::empty()),
        }
    }

    fn count(&mut self, found: &Stat) -> Amount {
        let amount = Amount::of(found);
        self.survey.total.bytes += amount.bytes;
        self.survey.total.files += amount.files;
        amount
    }

    /// Keeps an entry of the present directory if it may be notable. The total only grows.
    fn note(&mut self, name: &Path, amount: Amount) {
        if self.levels.len() <= LISTED_DEPTH && amount.is_notable_in(self.survey.total) {
            let parent: PathBuf = self.levels.iter().map(|level| &level.name).collect();
            self.survey.notable.push((parent.join(name), amount));
        }
    }
}
