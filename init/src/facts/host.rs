//! Host name, disk space and memory.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A fact that could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FactError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("unexpected content in {}: {content}", path.display())]
    Unexpected { path: PathBuf, content: String },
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
    let path = Path::new("/proc/meminfo");
    let text = fs::read_to_string(path).map_err(FactError::read(path))?;
    let field = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|rest| rest.trim().strip_suffix(" kB")).map(str::trim);
        kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib.saturating_mul(1024)).ok_or_else(
            || FactError::Unexpected { path: path.to_owned(), content: format!("no {name}") },
        )
    };
    Ok(StorageCapacity { total: field("MemTotal:")?, free: field("MemAvailable:")? })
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
