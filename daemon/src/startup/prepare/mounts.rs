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
    String::from_utf8_lossy(&mounts).lines().filter_map(mount_point).collect()
}

/// Returns the path without links. Neither it nor the target of a link has to exist.
pub(crate) fn real_path(path: &Path) -> PathBuf {
    follow_links(path, MAX_LINKS)
}

/// Returns a mount point of /etc/fstab that the state needs and that is not mounted. Without it, a member would look
/// like a new machine.
pub(super) fn missing(state_dir: &Path) -> Option<PathBuf> {
    let read =
        |path: &str| fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let (fstab, mounts) = (read("/etc/fstab")?, read("/proc/self/mounts")?);
    first_missing(state_dir, &fstab, &mounts, real_path)
}

fn first_missing(
    state_dir: &Path,
    fstab: &str,
    mounts: &str,
    resolve: impl Fn(&Path) -> PathBuf,
) -> Option<PathBuf> {
    // Raft and etcd may have disks of their own.
    let needed = ["", "raft", "etcd"].map(|name| resolve(&state_dir.join(name)));
    // A chroot does not list its root.
    let present: Vec<_> =
        mounts.lines().filter_map(mount_point).chain([PathBuf::from("/")]).collect();
    // A mounted one is not resolved: its server may not answer.
    let absent = fstab.lines().filter_map(mount_point).filter(|point| !present.contains(point));
    absent
        .map(|point| resolve(&point))
        .find(|point| !present.contains(point) && needed.iter().any(|path| path.starts_with(point)))
}

/// Returns the mount point in a line of fstab(5), unless the boot does not mount it.
fn mount_point(line: &str) -> Option<PathBuf> {
    let mut fields = line.split_ascii_whitespace();
    let (source, point) = (fields.next()?, fields.next()?);
    let is_manual = fields.nth(1).unwrap_or_default().split(',').any(|option| option == "noauto");
    let point = point.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\134", r"\");
    (!source.starts_with('#') && point.starts_with('/') && !is_manual).then(|| PathBuf::from(point))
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
    fn only_automatic_mounts_that_the_state_needs_are_missing() {
        for (fstab, expected) in [
            (r"/dev/b /srv/my\040disk/ ext4 nofail 0 2", Some("/srv/my disk")),
            (r"/dev/b /srv/my\040disk/state ext4", Some("/srv/my disk/state")),
            (r"/dev/b /srv/my\040disk/state/etcd ext4 rw", Some("/srv/my disk/state/etcd")),
            (r"/dev/b /srv/my\040disk/state/backup ext4 rw", None),
            (r"/dev/b /srv/my\040disk ext4 rw,noauto", None),
            (r"#/dev/b /srv/my\040disk ext4 rw", None),
            ("/dev/b /srv/my ext4 rw", None),
            ("/dev/a /srv ext4 rw\n\n/dev/c / ext4 rw\n/dev/d none swap sw", None),
        ] {
            let state = Path::new("/srv/my disk/state");
            let found = first_missing(state, fstab, "/dev/a /srv ext4 rw 0 0", Path::to_path_buf);
            assert_eq!(found, expected.map(PathBuf::from), "{fstab}");
        }
    }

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
