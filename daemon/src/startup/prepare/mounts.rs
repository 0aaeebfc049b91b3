//! Finds a file system of the state directory that is not mounted yet. Without it, a member would look
//! like a new machine. Mounts nothing.

use std::fs;
use std::path::{Path, PathBuf};

/// Links that are followed in one path, as by the kernel.
const MAX_LINKS: u8 = 40;

/// Returns a mount point of /etc/fstab that the state needs and that is not mounted.
pub(super) fn missing(state_dir: &Path) -> Option<PathBuf> {
    let read =
        |path: &str| fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let (fstab, mounts) = (read("/etc/fstab")?, read("/proc/self/mounts")?);
    first_missing(state_dir, &fstab, &mounts, |path| follow_links(path, MAX_LINKS))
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

/// Returns the path without links. Neither it nor the target of a link has to exist.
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
