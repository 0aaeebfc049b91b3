//! The file systems below a node's directories. Mounts nothing.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statvfs};

/// Links that are followed in one path, as by the kernel.
const MAX_LINKS: u8 = 40;

/// The file system on which a path is, or would be created.
pub(crate) struct Mount {
    pub(crate) point: PathBuf,
    pub(crate) allows_programs: bool,
    pub(crate) is_read_only: bool,
    pub(crate) free_mib: u64,
}

impl Mount {
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let path = real_path(path);
        let found = path.ancestors().find_map(|above| statvfs(above).ok())?;
        let points = mount_points();
        let point = path.ancestors().find(|above| points.iter().any(|point| point == above));
        Some(Self {
            point: point.unwrap_or(Path::new("/")).to_owned(),
            allows_programs: !found.f_flag.contains(StatVfsMountFlags::NOEXEC),
            is_read_only: found.f_flag.contains(StatVfsMountFlags::RDONLY),
            free_mib: found.f_bavail.saturating_mul(found.f_frsize) >> 20,
        })
    }
}

/// Returns the mount points, the oldest first.
pub(crate) fn mount_points() -> Vec<PathBuf> {
    let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
    let points = String::from_utf8_lossy(&mounts);
    points.lines().filter_map(|line| line.split(' ').nth(1)).map(unescape).collect()
}

/// Returns the path without links. Neither it nor the target of a link has to exist.
pub(crate) fn real_path(path: &Path) -> PathBuf {
    follow_links(path, MAX_LINKS)
}

/// Reads a path of fstab(5), or of the kernel's tables of mounts.
pub(super) fn unescape(field: &str) -> PathBuf {
    field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\134", r"\").into()
}

fn follow_links(path: &Path, limit: u8) -> PathBuf {
    let mut resolved = PathBuf::new();
    for part in path.components() {
        resolved.push(part);
        if let Ok(real) = fs::canonicalize(&resolved) {
            resolved = real;
        } else if limit > 0
            && let Ok(target) = fs::read_link(&resolved)
        {
            resolved.pop();
            resolved = follow_links(&resolved.join(target), limit - 1);
        }
    }
    resolved
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_is_followed_to_a_target_that_is_absent() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        symlink("disk/muster", root.join("link")).unwrap();
        assert_eq!(follow_links(&root.join("link/etcd"), MAX_LINKS), root.join("disk/muster/etcd"));
        symlink("loop", root.join("loop")).unwrap();
        assert_eq!(follow_links(&root.join("loop"), MAX_LINKS), root.join("loop"));
    }
}
