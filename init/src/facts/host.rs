//! Host name, disk space and memory.

use std::io;
use std::path::{Path, PathBuf};

use procfs::{Current as _, Meminfo};

/// A fact that could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FactError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
}

impl FactError {
    fn read(path: &Path) -> impl FnOnce(io::Error) -> Self + '_ {
        move |source| Self::Read { path: path.to_owned(), source }
    }
}

/// Host name from the kernel, lower case, up to the first dot. It may not be a valid DNS label.
pub fn hostname() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    name.split('.').next().unwrap_or_default().to_ascii_lowercase()
}

/// Size in bytes: total and free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StorageCapacity {
    pub total: u64,
    /// Bytes that an unprivileged process can still use.
    pub free: u64,
}

/// Space on the file system that holds this path.
pub fn space(path: &Path) -> Result<StorageCapacity, FactError> {
    let stat = rustix::fs::statvfs(path).map_err(|e| FactError::read(path)(e.into()))?;
    let block = stat.f_frsize;
    let bytes = |blocks: u64| blocks.saturating_mul(block);
    Ok(StorageCapacity { total: bytes(stat.f_blocks), free: bytes(stat.f_bavail) })
}

/// Main memory; `free` is what the kernel could hand out without swapping.
pub fn memory() -> Result<StorageCapacity, FactError> {
    let failed = |error| FactError::read(Path::new(Meminfo::PATH))(io::Error::other(error));
    let Meminfo { mem_total, mem_available, mem_free, .. } = Meminfo::current().map_err(failed)?;
    Ok(StorageCapacity { total: mem_total, free: mem_available.unwrap_or(mem_free) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_answers() {
        assert!(!hostname().is_empty() && !hostname().contains('.'));
        let memory = memory().unwrap();
        assert!(memory.free > 0 && memory.free <= memory.total);
        let disk = space(Path::new("/")).unwrap();
        assert!(disk.total > 0 && disk.free <= disk.total);
        assert!(space(Path::new("/nowhere")).unwrap_err().to_string().contains("/nowhere"));
    }
}
