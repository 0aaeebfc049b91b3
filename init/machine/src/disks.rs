//! Block devices, and mounted file systems with their sizes.

use std::fs;
use std::io::Read as _;
use std::path::Path;

use muster_messages::operator::{Disk, FileSystem};
use procfs::process::{MountInfo, Process};
use procfs::{DiskStat, ProcResult};

/// Size of a sector in /proc and /sys, for every device (Documentation/block/stat.rst of Linux).
const SECTOR: u64 = 512;

/// File systems of other machines: their server may not answer, and the call would wait indefinitely.
const REMOTE: [&str; 9] =
    ["nfs", "nfs4", "cifs", "smb3", "ceph", "9p", "afs", "glusterfs", "autofs"];

/// Lists the block devices that have a size, and their partitions.
pub(crate) fn list() -> ProcResult<Vec<Disk>> {
    Ok(procfs::diskstats()?
        .iter()
        .filter_map(|stat| disk(Path::new("/sys/class/block"), stat))
        .collect())
}

fn disk(devices: &Path, stat: &DiskStat) -> Option<Disk> {
    // The name of a device with a slash in it has a `!` in /sys.
    let path = devices.join(stat.name.replace('/', "!"));
    let read = |name: &str| {
        fs::read_to_string(path.join(name))
            .map_or_else(|_| String::new(), |text| text.trim().to_owned())
    };
    let parent = (!read("partition").is_empty()).then(|| fs::canonicalize(&path).ok()).flatten();
    let parent = parent.and_then(|path| Some(path.parent()?.file_name()?.to_string_lossy().into()));
    let first = |names: [&str; 2]| names.map(read).into_iter().find(|id| !id.is_empty());
    let disk = Disk {
        name: stat.name.clone(),
        size: read("size").parse().unwrap_or(0u64).saturating_mul(SECTOR),
        model: read("device/model"),
        parent: parent.unwrap_or_default(),
        read_only: read("ro") == "1",
        rotational: read("queue/rotational") == "1",
        reads: stat.reads,
        writes: stat.writes,
        bytes_read: stat.sectors_read.saturating_mul(SECTOR),
        bytes_written: stat.sectors_written.saturating_mul(SECTOR),
        busy_ms: stat.time_in_progress,
        serial: first(["serial", "device/serial"]).unwrap_or_default(),
        wwid: first(["device/wwid", "wwid"]).unwrap_or_default(),
        id_path: String::new(),
    };
    // Each path to an NVMe disk is a hidden device beside the disk.
    (disk.size > 0 && read("hidden") != "1").then_some(disk)
}

/// Lists the mounts of the machine's first process. A service manager may show `musterd` others, such as a
/// read-only /usr. Only root may read them; another user gets its own.
pub(crate) fn file_systems() -> ProcResult<Vec<FileSystem>> {
    let first = Path::new("/proc/1/root");
    let (process, root) = match fs::read_dir(first) {
        Ok(_) => (Process::new(1)?, first),
        Err(_) => (Process::myself()?, Path::new("/")),
    };
    let mut table = Vec::new();
    process.open_relative("mountinfo")?.read_to_end(&mut table)?;
    Ok(mounts(&table)?.into_iter().map(|mount| file_system(mount, root)).collect())
}

/// Parses `proc_pid_mountinfo(5)`. A path may have any bytes; one that is not UTF-8 is listed without sizes.
fn mounts(table: &[u8]) -> ProcResult<Vec<MountInfo>> {
    String::from_utf8_lossy(table).lines().map(MountInfo::from_line).collect()
}

fn file_system(mount: MountInfo, root: &Path) -> FileSystem {
    let MountInfo { mount_point, mount_options, fs_type, mount_source, .. } = mount;
    let mut options: Vec<_> = mount_options
        .into_iter()
        .map(|(name, value)| value.map_or(name.clone(), |value| format!("{name}={value}")))
        .collect();
    options.sort();
    let described = FileSystem {
        source: mount_source.unwrap_or_default(),
        mount_point: mount_point.to_string_lossy().into_owned(),
        r#type: fs_type.clone(),
        options: options.join(","),
        ..FileSystem::default()
    };
    if REMOTE.contains(&fs_type.as_str()) || fs_type.starts_with("fuse") {
        return described;
    }
    let path = root.join(mount_point.strip_prefix("/").unwrap_or(&mount_point));
    let Ok(sizes) = rustix::fs::statvfs(&path) else { return described };
    let bytes = |blocks: u64| blocks.saturating_mul(sizes.f_frsize);
    FileSystem {
        size: bytes(sizes.f_blocks),
        used: bytes(sizes.f_blocks.saturating_sub(sizes.f_bfree)),
        available: bytes(sizes.f_bavail),
        files: sizes.f_files,
        files_free: sizes.f_ffree,
        ..described
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: it was also listed as nvme0c0n1.
    #[test]
    fn an_nvme_disk_is_listed_once_with_its_ids() {
        let devices = tempfile::tempdir().unwrap();
        let listed = [("nvme0c0n1", "1"), ("nvme0n1", "0")].map(|(name, hidden)| {
            let path = devices.path().join(name);
            fs::create_dir_all(path.join("device")).unwrap();
            for (file, text) in
                [("size", "8"), ("hidden", hidden), ("device/serial", "S1  \n"), ("wwid", "eui.1")]
            {
                fs::write(path.join(file), text).unwrap();
            }
            let stat = DiskStat::from_line(&format!("259 0 {name} 0 0 0 0 0 0 0 0 0 0 0")).unwrap();
            disk(devices.path(), &stat).map(|disk| [disk.serial, disk.wwid].join(" "))
        });
        assert_eq!(listed, [None, Some("S1 eui.1".to_owned())]);
    }

    /// The bug: no mount was listed.
    #[test]
    fn a_mount_whose_name_is_not_utf8_is_listed() {
        let table =
            b"25 1 8:1 / / rw - ext4 /dev/sda1 rw\n26 25 8:17 / /caf\xE9 rw - vfat /dev/sdb1 rw\n";
        let points: Vec<_> =
            mounts(table).unwrap().into_iter().map(|mount| mount.mount_point).collect();
        assert_eq!(points, ["/", "/caf\u{FFFD}"].map(Path::new));
    }
}
