//! What `uninstall --purge` deletes outside of the state directory: the files of pods, and the audit logs.

use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_kubernetes::host::REGISTRY_CONFIG_DIR;
use muster_types::kubernetes::KUBELET_PORT;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_change, unmount};

use super::staging::at;
use crate::membership::node_reset::{KUBELET_DIR, empty};
use crate::startup::prepare::{mount_points, real_path};

/// Has the files of the units, and the root file systems of containers.
const RUN_DIR: &str = "/run/muster";

const POD_LOGS: &str = "/var/log/pods";

/// Has kubelet's links to those. Other container engines keep their logs here too.
const CONTAINER_LOGS: &str = "/var/log/containers";

const API_AUDIT_LOGS: &str = "/var/log/kube-apiserver";

/// The directory, among those of registries, with the certificates and keys that Muster has written.
const REGISTRY_KEYS: &str = "_muster";

/// libcni's cache, and the beginnings of the names of Muster's files in it. They have the names and labels of pods.
const CNI_CACHE: (&str, [&str; 2]) = ("/var/lib/cni/results", ["muster-", "cni-loopback-"]);

/// Unmounts the volumes and root file systems of pods, whose processes have ended. Secrets are in those that are in
/// memory. The data of any other volume stays where it is.
pub(super) fn unmount_all() {
    let parents =
        [Path::new(KUBELET_DIR).join("pods"), RUN_DIR.into()].map(|path| real_path(&path));
    let is_below =
        |point: &PathBuf| parents.iter().any(|top| point.starts_with(top) && point != top);
    let points: Vec<_> = mount_points().into_iter().filter(is_below).collect();
    // A volume may be a directory of the host. An unmount below it would reach the host's own mount there, so all are
    // made private first.
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    let is_private = |point: &&PathBuf| mount_change(*point, private).is_ok();
    for point in points.iter().filter(is_private).collect::<Vec<_>>() {
        unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).ok(); // a reboot clears it
    }
}

/// Returns true if a kubelet runs on this machine.
pub(super) fn has_kubelet() -> bool {
    TcpStream::connect((Ipv4Addr::LOCALHOST, KUBELET_PORT)).is_ok()
}

/// Deletes the logs of pods and of the API server, and the records of the pod network.
pub(super) fn delete() -> io::Result<()> {
    for link in entries(Path::new(CONTAINER_LOGS)) {
        if fs::read_link(&link).is_ok_and(|target| target.starts_with(POD_LOGS)) {
            fs::remove_file(&link).map_err(at(&link))?;
        }
    }
    delete_files(Path::new(API_AUDIT_LOGS), |name| {
        name.starts_with("audit") && name.contains(".log")
    })?;
    // A containerd of the host would fail at the missing keys.
    let keys = Path::new(REGISTRY_CONFIG_DIR).join(REGISTRY_KEYS);
    for hosts in entries(Path::new(REGISTRY_CONFIG_DIR)).map(|registry| registry.join("hosts.toml"))
    {
        if fs::read_to_string(&hosts).is_ok_and(|text| text.contains(&*keys.to_string_lossy())) {
            fs::remove_file(&hosts).map_err(at(&hosts))?;
        }
    }
    // One may be a link or a mount point, so it is emptied first.
    for directory in [Path::new(POD_LOGS), &keys, Path::new(RUN_DIR)] {
        empty(directory, &[])?;
        fs::remove_dir(directory).ok();
    }
    let (cache, prefixes) = CNI_CACHE;
    delete_files(Path::new(cache), |name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
}

/// Deletes Muster's audit file, its rotated copies, and the file that names its cluster.
pub(super) fn delete_audit_file(path: &Path) -> io::Result<()> {
    let own = path.file_name().unwrap_or_default().to_string_lossy();
    let is_copy =
        |rest: &str| rest.strip_prefix('.').is_some_and(|number| number.parse::<u8>().is_ok());
    delete_files(muster_files::parent(path), |name| {
        name.strip_prefix(&*own)
            .is_some_and(|rest| ["", ".cluster"].contains(&rest) || is_copy(rest))
    })
}

/// Deletes no device and no link: the audit file may be `/dev/stdout`.
fn delete_files(directory: &Path, is_own: impl Fn(&str) -> bool) -> io::Result<()> {
    for path in entries(directory).filter(|path| path.is_file() && !path.is_symlink()) {
        if is_own(&path.file_name().unwrap_or_default().to_string_lossy()) {
            fs::remove_file(&path).map_err(at(&path))?;
        }
    }
    Ok(())
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_file_is_deleted_with_its_copies_and_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["audit", "audit.1", "audit.5", "audit.cluster", "audit.conf", "audit2"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        delete_audit_file(&directory.path().join("audit")).unwrap();
        let left = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut left: Vec<_> = left.collect();
        left.sort();
        assert_eq!(left, ["audit.conf", "audit2"]);
    }
}
