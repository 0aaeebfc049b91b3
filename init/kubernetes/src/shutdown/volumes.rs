//! The network volumes of this node's pods. They come from the kernel's table of mounts, so this needs no API.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor, syncfs};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

/// kubelet's directory, unless a flag names another one.
const KUBELET_DIR: &str = "/var/lib/kubelet";

/// Has a link for each block device, named by its numbers.
const DEVICES: &str = "/sys/dev/block";

/// File systems that another machine serves. Those of FUSE count too: their program often runs in a pod.
const REMOTE_TYPES: [&str; 11] =
    ["9p", "beegfs", "ceph", "cifs", "fuse", "glusterfs", "gpfs", "lustre", "nfs", "nfs4", "smb3"];

/// Beginnings of a name in the path of a block device that the network or a program serves. `session` is iSCSI's.
const REMOTE_DEVICES: [&str; 6] = ["drbd", "nbd", "nvme-fabrics", "rbd", "session", "ublk"];

/// The kinds of network volumes. A file server may keep its data on a network disk, so the clients of files stop first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeKind {
    File,
    Block,
}

/// A line of `proc_pid_mountinfo(5)`.
#[derive(Debug)]
struct Mount {
    /// `MAJOR:MINOR`, which all mounts of one file system share.
    device: String,
    path: PathBuf,
    fs_type: String,
    source: String,
}

/// One file system, with the places where kubelet and its drivers have mounted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) source: String,
    /// In the order in which they were mounted. Never empty.
    paths: Vec<PathBuf>,
}

/// The mounts of this machine.
#[derive(Debug)]
pub(super) struct MountTable {
    mounts: Vec<Mount>,
    devices: PathBuf,
}

impl MountTable {
    /// Touches no mounted file system, so one that hangs cannot block it.
    pub(super) fn read() -> io::Result<Self> {
        let table = fs::read("/proc/self/mountinfo")?;
        Ok(Self::parse(&String::from_utf8_lossy(&table), Path::new(DEVICES)))
    }

    fn parse(table: &str, devices: &Path) -> Self {
        let mount = |line: &str| {
            let (before, after) = line.split_once(" - ")?;
            let (mut first, mut second) = (before.split(' '), after.split(' '));
            Some(Mount {
                device: first.nth(2)?.to_owned(),
                path: unescape(first.nth(1)?).into(),
                fs_type: second.next()?.to_owned(),
                source: unescape(second.next()?),
            })
        };
        Self { mounts: table.lines().filter_map(mount).collect(), devices: devices.to_owned() }
    }

    /// Returns the uids of the pods that use a volume of this kind.
    pub(super) fn clients(&self, kind: VolumeKind) -> BTreeSet<String> {
        let of_kind = self.of_kubelet(kind);
        let mut pods: BTreeSet<_> =
            of_kind.iter().filter_map(|mount| Some(pod_of(&mount.path)?.1.to_owned())).collect();
        if kind == VolumeKind::Block {
            let all = self.kubelet_dirs().into_iter().flat_map(|dir| entries(&dir.join("pods")));
            let raw = all.filter(|pod| self.has_remote_raw_disk(pod));
            pods.extend(raw.filter_map(|pod| Some(pod.file_name()?.to_str()?.to_owned())));
        }
        pods
    }

    pub(super) fn volumes(&self, kind: VolumeKind) -> Vec<Volume> {
        group(self.of_kubelet(kind))
    }

    /// Returns the file systems on this machine's own disks.
    pub(super) fn local(&self) -> Vec<Volume> {
        let is_disk = |mount: &&Mount| mount.source.starts_with("/dev/") || mount.fs_type == "zfs";
        group(self.mounts.iter().filter(is_disk).filter(|mount| self.kind(mount).is_none()))
    }

    fn of_kubelet(&self, kind: VolumeKind) -> Vec<&Mount> {
        let dirs = self.kubelet_dirs();
        let is_below = |mount: &&Mount| {
            let mut places = dirs.iter().flat_map(|dir| [dir.join("pods"), dir.join("plugins")]);
            places.any(|place| mount.path.starts_with(&place) && mount.path != place)
        };
        // A machine without disks has kubelet's own directory on the network.
        let holders =
            self.mounts.iter().filter(|it| dirs.iter().any(|dir| dir.starts_with(&it.path)));
        let own: BTreeSet<_> = holders.map(|mount| &mount.device).collect();
        let below = self.mounts.iter().filter(is_below);
        below.filter(|it| !own.contains(&it.device) && self.kind(it) == Some(kind)).collect()
    }

    fn kubelet_dirs(&self) -> BTreeSet<&Path> {
        let found = self.mounts.iter().filter_map(|mount| Some(pod_of(&mount.path)?.0));
        found.chain([Path::new(KUBELET_DIR)]).collect()
    }

    fn kind(&self, mount: &Mount) -> Option<VolumeKind> {
        if REMOTE_TYPES.contains(&mount.fs_type.split('.').next()?) {
            return Some(VolumeKind::File);
        }
        // Btrfs shows numbers of its own.
        let is_remote = is_remote_disk(&self.devices.join(&mount.device))
            || mount.source.starts_with("/dev/") && self.is_remote_node(Path::new(&mount.source));
        is_remote.then_some(VolumeKind::Block)
    }

    fn has_remote_raw_disk(&self, pod: &Path) -> bool {
        let plugins = entries(&pod.join("volumeDevices"));
        plugins.iter().flat_map(|plugin| entries(plugin)).any(|link| self.is_remote_node(&link))
    }

    fn is_remote_node(&self, node: &Path) -> bool {
        let Ok(found) = fs::metadata(node) else { return false };
        let numbers = format!("{}:{}", major(found.rdev()), minor(found.rdev()));
        is_remote_disk(&self.devices.join(numbers))
    }
}

impl Volume {
    /// Writes the cached data. Blocks, without an end if the storage is gone.
    pub(super) fn sync(&self) -> io::Result<()> {
        match File::open(&self.paths[0]) {
            Ok(file) => Ok(syncfs(file)?),
            // A server may refuse root. The unmount writes the data too.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Blocks like [`Self::sync`], which it calls first: another mount namespace may keep the file system alive.
    pub(super) fn unmount(&self) -> io::Result<()> {
        self.sync().and(self.unmount_with(UnmountFlags::empty()))
    }

    /// Fails the requests that wait for the storage, and takes the mounts out of the table. The shutdown of the operating
    /// system would wait for them again.
    pub(super) fn abandon(&self) -> io::Result<()> {
        self.unmount_with(UnmountFlags::FORCE | UnmountFlags::DETACH)
    }

    fn unmount_with(&self, flags: UnmountFlags) -> io::Result<()> {
        let mut result = Ok(());
        for path in self.paths.iter().rev() {
            match unmount(path, flags | UnmountFlags::NOFOLLOW) {
                // It has gone with another one of its peer group.
                Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
                Err(error) => result = result.and(Err(error.into())),
            }
        }
        result
    }
}

fn group<'a>(mounts: impl IntoIterator<Item = &'a Mount>) -> Vec<Volume> {
    let mut volumes = BTreeMap::new();
    for Mount { device, path, source, .. } in mounts {
        let new = || Volume { source: source.clone(), paths: Vec::new() };
        volumes.entry(device).or_insert_with(new).paths.push(path.clone());
    }
    volumes.into_values().collect()
}

/// Returns kubelet's directory and the pod's uid, for a path at which kubelet mounts a volume.
fn pod_of(path: &Path) -> Option<(&Path, &str)> {
    let (dir, rest) = path.to_str()?.split_once("/pods/")?;
    let (uid, inside) = rest.split_once('/')?;
    let is_volume = ["volumes/", "volume-subpaths/"].iter().any(|it| inside.starts_with(it));
    is_volume.then_some((Path::new(dir), uid))
}

/// Decides by the device's directory in sysfs. A device of LVM, dm-crypt or multipath is remote if one below it is.
fn is_remote_disk(link: &Path) -> bool {
    let Ok(device) = link.canonicalize() else { return false };
    let mut names = device.iter().filter_map(|name| name.to_str());
    // With native multipathing, an NVMe disk belongs to a subsystem, which links to its controllers.
    let is_fabric = |controller: &PathBuf| {
        let transport = fs::read_to_string(controller.join("transport"));
        transport.is_ok_and(|name| ["tcp", "rdma", "fc"].contains(&name.trim()))
    };
    names.any(|name| REMOTE_DEVICES.iter().any(|remote| name.starts_with(remote)))
        || entries(&device.join("device")).iter().any(is_fabric)
        || entries(&device.join("slaves")).iter().any(|below| is_remote_disk(below))
}

/// Returns none for a directory that does not exist.
fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn unescape(field: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(field.to_owned(), |text, (code, plain)| text.replace(code, plain))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const TABLE: &str = "\
20 1 8:1 / / rw - ext4 /dev/none1 rw
21 20 0:50 / /mnt/archive rw shared:3 - nfs4 nas:/archive rw
22 20 0:51 / /k\\040s/plugins/kubernetes.io/csi/nfs/1/globalmount rw shared:4 - nfs4 10.96.0.9:/ rw
23 20 0:51 / /k\\040s/pods/web/volumes/kubernetes.io~csi/a/mount rw shared:4 - nfs4 10.96.0.9:/ rw
24 20 0:51 /x /k\\040s/pods/web/volume-subpaths/a/main/0 rw shared:4 - nfs4 10.96.0.9:/ rw
25 20 0:52 / /k\\040s/pods/s3/volumes/kubernetes.io~csi/b/mount rw - fuse.rclone bucket: rw
26 20 253:0 / /k\\040s/pods/nfs-server/volumes/kubernetes.io~csi/c/mount rw - xfs /dev/none2 rw
27 20 253:1 / /k\\040s/pods/replica/volumes/kubernetes.io~csi/d/mount rw - xfs /dev/none3 rw
28 20 0:53 / /k\\040s/pods/replica/volumes/kubernetes.io~projected/token rw - tmpfs tmpfs rw
29 20 259:0 / /k\\040s/pods/db/volumes/kubernetes.io~csi/e/mount rw - ext4 /dev/none4 rw";

    /// An encrypted disk of iSCSI, a logical volume on a local disk, and a disk of `nvme-tcp`.
    fn sysfs() -> tempfile::TempDir {
        let sys = tempfile::tempdir().unwrap();
        let at = |path: &str| sys.path().join(path);
        for (numbers, device, below) in [
            ("253:0", "virtual/dm-0", "platform/host3/session1/target3/block/sdb"),
            ("253:1", "virtual/dm-1", "pci0/ata1/host0/target0/block/sda"),
        ] {
            fs::create_dir_all(at(device).join("slaves")).unwrap();
            fs::create_dir_all(at(below)).unwrap();
            symlink(at(below), at(device).join("slaves/disk")).unwrap();
            symlink(at(device), at(numbers)).unwrap();
        }
        fs::create_dir_all(at("259:0/device/nvme1")).unwrap();
        fs::write(at("259:0/device/nvme1/transport"), "tcp\n").unwrap();
        sys
    }

    fn sources(volumes: &[Volume]) -> Vec<&str> {
        volumes.iter().map(|volume| volume.source.as_str()).collect()
    }

    #[test]
    fn clients_of_files_and_of_disks_are_told_from_the_pods_that_may_serve_them() {
        let sys = sysfs();
        let table = MountTable::parse(TABLE, sys.path());
        assert_eq!(Vec::from_iter(table.clients(VolumeKind::File)), ["s3", "web"]);
        assert_eq!(Vec::from_iter(table.clients(VolumeKind::Block)), ["db", "nfs-server"]);
        assert_eq!(sources(&table.local()), ["/dev/none3", "/dev/none1"]);
    }

    #[test]
    fn a_volume_has_all_mounts_of_kubelet_and_none_of_the_administrator() {
        let files = MountTable::parse(TABLE, sysfs().path()).volumes(VolumeKind::File);
        assert_eq!(sources(&files), ["10.96.0.9:/", "bucket:"]);
        assert_eq!(files[0].paths.len(), 3);
        assert!(files[0].paths[0].starts_with("/k s/plugins"));
    }

    #[test]
    fn a_root_on_the_network_is_no_volume() {
        let text = "1 0 0:9 / / rw - nfs boot:/ rw\n\
                    2 1 0:9 /x /var/lib/kubelet/pods/a/volume-subpaths/b/c/0 rw - nfs boot:/ rw";
        let table = MountTable::parse(text, sysfs().path());
        assert!(table.clients(VolumeKind::File).is_empty());
        assert!(table.volumes(VolumeKind::File).is_empty());
    }
}
