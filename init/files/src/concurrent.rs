//! Atomic writes of a file that several processes may write at the same time, as `musterctl` does. Each writer
//! has a temporary file of its own.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::NamedTempFile;

use crate::{PRIVATE_MODE, parent, sync_parent};

/// A file with mode 0600 that is being written. Dropping it removes it.
#[derive(Debug)]
pub struct TemporaryFile(Temporary);

impl TemporaryFile {
    /// Creates the file in the directory of `target`.
    pub fn next_to(target: &Path) -> io::Result<Self> {
        Temporary::create_in(parent(target)).map(Self)
    }

    pub fn as_file(&self) -> &File {
        self.0.as_file()
    }

    /// Syncs the file, gives it the name `target` and syncs the directory. Fails if `target` exists.
    pub fn commit_new(self, target: &Path) -> io::Result<()> {
        self.as_file().sync_all()?;
        self.0.persist_noclobber(target)?;
        Ok(sync_parent(target)?)
    }

    /// Syncs the file, renames it over `target` and syncs the directory.
    pub fn commit(self, target: &Path) -> io::Result<()> {
        self.as_file().sync_all()?;
        self.0.persist(target)?;
        Ok(sync_parent(target)?)
    }
}

#[derive(Debug)]
enum Temporary {
    /// Without a name (`O_TMPFILE`): nothing is left of it, however this process ends.
    Unnamed(File),
    /// Next to its target, on a file system that has no unnamed files.
    Named(NamedTempFile),
}

impl Temporary {
    fn create_in(directory: &Path) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        if let Ok(file) = rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)
            && path_of(&file).exists()
        {
            return Ok(Self::Unnamed(file.into()));
        }
        name()
            .permissions(Permissions::from_mode(PRIVATE_MODE))
            .tempfile_in(directory)
            .map(Self::Named)
    }

    fn as_file(&self) -> &File {
        match self {
            Self::Unnamed(file) => file,
            Self::Named(file) => file.as_file(),
        }
    }

    /// Gives the file its final name. Fails if there is such a file.
    fn persist_noclobber(self, target: &Path) -> io::Result<()> {
        match self {
            Self::Unnamed(file) => link(&file, target),
            Self::Named(file) => file.persist_noclobber(target).map(drop).map_err(|e| e.error),
        }
    }

    /// Gives the file its final name, in place of another file.
    fn persist(self, target: &Path) -> io::Result<()> {
        match self {
            // Only a file with a name can replace another.
            Self::Unnamed(file) => {
                let named = name().make_in(parent(target), |path| link(&file, path))?;
                named.persist(target).map_err(|e| e.error)
            }
            Self::Named(file) => file.persist(target).map(drop).map_err(|e| e.error),
        }
    }
}

/// Form of temporary names.
fn name() -> tempfile::Builder<'static, 'static> {
    let mut name = tempfile::Builder::new();
    name.prefix(".musterctl-");
    name
}

/// Path of an open file, with or without a name.
fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn link(file: &File, path: &Path) -> io::Result<()> {
    Ok(rustix::fs::linkat(CWD, path_of(file), CWD, path, AtFlags::SYMLINK_FOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    /// After SIGKILL, or Ctrl-C during `etcd snapshot`, gigabytes or an operator's key stayed under a
    /// hidden name.
    #[test]
    fn nothing_is_left_of_a_file_whose_writer_was_killed() {
        let dir = tempfile::tempdir().unwrap();
        let file = TemporaryFile::next_to(&dir.path().join("x")).unwrap();
        file.as_file().write_all(b"half").unwrap();
        let has_name = fs::read_dir(dir.path()).unwrap().next().is_some();
        assert_eq!(has_name, matches!(file.0, Temporary::Named(_)));
        let unnamed = rustix::fs::open(dir.path(), OFlags::TMPFILE | OFlags::WRONLY, Mode::RUSR);
        assert_eq!(has_name, unnamed.is_err(), "a name is only for systems without O_TMPFILE");
        file.commit_new(&dir.path().join("x")).unwrap();
        assert_eq!(fs::read(dir.path().join("x")).unwrap(), b"half");
    }
}
