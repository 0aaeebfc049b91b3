//! Files and trees of files. Links are followed: `etcd` and `raft` may be on other disks.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::error::{Result, io_error};

/// Reads a file. `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(io_error("read", path)),
    }
}

/// Replaces a private file durably.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    Ok(muster_files::replace(path, bytes, muster_files::PRIVATE_MODE)?)
}

/// Returns the sorted names in a directory, without `lost+found`. Empty if it does not exist.
pub(crate) fn names(dir: &Path) -> Result<Vec<OsString>> {
    let listed = fs::read_dir(dir).and_then(|all| all.map(|one| Ok(one?.file_name())).collect());
    let mut names: Vec<_> = match listed {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(io_error("list", dir))?,
    };
    names.retain(|name| name != "lost+found");
    names.sort();
    Ok(names)
}

/// Copies a file or a tree with its modes, without a sync.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    let meta = fs::metadata(from).map_err(io_error("inspect", from))?;
    if meta.is_file() {
        fs::copy(from, to).map_err(io_error("copy", from))?;
    } else if meta.is_dir() {
        fs::create_dir_all(to).map_err(io_error("create", to))?;
        fs::set_permissions(to, meta.permissions()).map_err(io_error("set the mode of", to))?;
        for name in names(from)? {
            copy(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

/// Removes a file or a tree, if it exists.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_error("remove", path)),
    }
}
