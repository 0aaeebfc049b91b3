//! What `uninstall --purge` deletes outside of the state directory: the files of pods, and the audit logs.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};

use super::staging::at;
use crate::membership::node_reset::{KUBELET_DIR, empty};
use crate::startup::prepare::{mount_points, real_path};

/// Has the files of the units, and the root file systems of containers.
const RUN_DIR: &str = "/run/muster";

/// Directories that only Kubernetes writes to. One may be a link or a mount point, so it is emptied first.
const DIRECTORIES: [&str; 5] = [
    "/var/log/pods",
    "/var/log/containers",
    "/var/log/kube-apiserver",
    "/etc/containerd/certs.d/_muster",
    RUN_DIR,
];

/// libcni's cache, and the beginnings of the names of Muster's files in it. They have the names and labels of pods.
const CNI_CACHE: (&str, [&str; 2]) = ("/var/lib/cni/results", ["muster-", "cni-loopback-"]);

/// Unmounts the volumes and root file systems of pods, whose processes have ended. Secrets are in those that are in
/// memory. The data of any other volume stays where it is.
pub(super) fn unmount_all() {
    let parents =
        [Path::new(KUBELET_DIR).join("pods"), RUN_DIR.into()].map(|path| real_path(&path));
    let is_below =
        |point: &PathBuf| parents.iter().any(|top| point.starts_with(top) && point != top);
    for point in mount_points().into_iter().rev().filter(is_below) {
        // A volume may be a directory of the host, whose own mounts must not follow.
        let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        if mount_change(&point, private).is_ok() {
            unmount(&point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).ok(); // a reboot clears it
        }
    }
}

/// Deletes the logs of pods and of the API server, and the records of the pod network.
pub(super) fn delete() -> io::Result<()> {
    for directory in DIRECTORIES.map(Path::new) {
        empty(directory, &[])?;
        fs::remove_dir(directory).ok();
    }
    let (cache, prefixes) = CNI_CACHE;
    delete_files(Path::new(cache), |name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
}

/// Deletes Muster's audit file, and its rotated copies.
pub(super) fn delete_audit_file(path: &Path) -> io::Result<()> {
    let own = path.file_name().unwrap_or_default().to_string_lossy();
    let is_copy =
        |rest: &str| rest.strip_prefix('.').is_some_and(|number| number.parse::<u8>().is_ok());
    delete_files(muster_files::parent(path), |name| {
        name.strip_prefix(&*own).is_some_and(|rest| rest.is_empty() || is_copy(rest))
    })
}

/// Deletes no device and no link: the audit file may be `/dev/stdout`.
fn delete_files(directory: &Path, is_own: impl Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if is_own(&entry.file_name().to_string_lossy()) && entry.file_type()?.is_file() {
            fs::remove_file(entry.path()).map_err(at(&entry.path()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_file_is_deleted_with_its_copies_and_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["audit", "audit.1", "audit.5", "audit.conf", "audit2"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        delete_audit_file(&directory.path().join("audit")).unwrap();
        let left = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut left: Vec<_> = left.collect();
        left.sort();
        assert_eq!(left, ["audit.conf", "audit2"]);
    }
}
