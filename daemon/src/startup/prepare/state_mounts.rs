//! The mounts that the state directory needs. Without them, a member would look like a new machine.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use muster_types::Role;

use super::mounts::{real_path, unescape};
use crate::machine::last_start::{self, LastStart, MountedDirectory};

/// The directories that may have disks of their own.
const STORES: [&str; 2] = ["raft", "etcd"];

/// Returns the mount that the state waits for. Reads well after "waiting for".
pub(super) fn awaited(state_dir: &Path) -> Option<String> {
    let table = MountTable::read()?;
    let mut needed = vec![Directory::at(state_dir, state_dir.join("format").exists())];
    for store in STORES.map(|name| state_dir.join(name)) {
        let mut entries = fs::read_dir(&store).into_iter().flatten().flatten();
        needed.push(Directory::at(&store, entries.any(|entry| entry.file_name() != "lost+found")));
    }
    let fstab = read_text("/etc/fstab").unwrap_or_default();
    if let Some(point) = missing_of_fstab(&needed, &fstab, &table, real_path) {
        return Some(format!(
            "the mount of {}, which the state directory needs; mount it, or remove it from /etc/fstab",
            point.display()
        ));
    }
    let recorded = LastStart::load()?.mounts;
    let MountedDirectory { directory, mount_point } =
        missing_of_record(&needed, &recorded, &table)?;
    Some(format!(
        "the mount of {}, which had {} at the last start; mount it, or to start without its data, run `rm {}`",
        mount_point.display(),
        directory.display(),
        last_start::FILE
    ))
}

/// Returns the directories with the data of this role that have a file system of their own now.
pub(super) fn present(state_dir: &Path, role: Role) -> Vec<MountedDirectory> {
    let Some(table) = MountTable::read() else { return Vec::new() };
    let stores =
        STORES.iter().filter(|_| role == Role::ControlPlane).map(|name| state_dir.join(name));
    let mut found: Vec<MountedDirectory> = Vec::new();
    for directory in [state_dir.to_owned()].into_iter().chain(stores) {
        let directory = real_path(&directory);
        let point = directory.ancestors().find(|above| table.has_file_system_at(above));
        let is_new = |point: &&Path| {
            *point != Path::new("/") && found.iter().all(|known| known.mount_point != *point)
        };
        if let Some(mount_point) = point.filter(is_new).map(Path::to_owned) {
            found.push(MountedDirectory { directory, mount_point });
        }
    }
    found
}

fn read_text(path: &str) -> Option<String> {
    fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// The state directory, or one of its stores.
#[derive(Debug)]
struct Directory {
    /// Without links.
    path: PathBuf,
    has_data: bool,
}

impl Directory {
    fn at(path: &Path, has_data: bool) -> Self {
        Self { path: real_path(path), has_data }
    }
}

/// The mount points of this process.
#[derive(Debug)]
struct MountTable {
    /// Those that show other files than were there before.
    real: Vec<PathBuf>,
    /// Those that are bound onto themselves, as `ReadWritePaths` of systemd does. They only look mounted.
    apparent: Vec<PathBuf>,
}

impl MountTable {
    fn read() -> Option<Self> {
        Some(Self::parse(&read_text("/proc/self/mountinfo")?))
    }

    /// The fields begin with the id, the parent's id, the device, the directory of the device, and the mount point.
    fn parse(mountinfo: &str) -> Self {
        let fields =
            |line| <[&str; 5]>::try_from(str::split(line, ' ').take(5).collect::<Vec<_>>()).ok();
        let mounts: Vec<_> = mountinfo.lines().filter_map(fields).collect();
        let by_id: HashMap<_, _> = mounts.iter().map(|mount| (mount[0], mount)).collect();
        // A chroot does not list its root.
        let mut table = Self { real: vec!["/".into()], apparent: Vec::new() };
        for [_, parent, device, source, point] in &mounts {
            let point = unescape(point);
            let is_apparent = by_id.get(parent).is_some_and(|[_, _, under, root, at]| {
                let hidden = point.strip_prefix(unescape(at)).map(|rest| unescape(root).join(rest));
                under == device && hidden == Ok(unescape(source))
            });
            if is_apparent { &mut table.apparent } else { &mut table.real }.push(point);
        }
        table
    }

    fn has_file_system_at(&self, point: &Path) -> bool {
        self.real.iter().any(|real| real == point)
    }
}

/// A line of fstab(5).
#[derive(Debug)]
struct FstabEntry {
    point: PathBuf,
    /// The boot does not mount it.
    is_manual: bool,
    /// It may show the same files as are there without it.
    may_be_apparent: bool,
}

impl FstabEntry {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let (source, point) = (fields.next()?, unescape(fields.next()?));
        let mut options = fields.nth(1).unwrap_or_default().split(',');
        let is_manual = options.clone().any(|option| option == "noauto");
        let may_be_apparent =
            unescape(source) == point || options.any(|option| option.starts_with("subvol"));
        (!source.starts_with('#') && point.is_absolute()).then_some(Self {
            point,
            is_manual,
            may_be_apparent,
        })
    }
}

/// `needed` has the state directory first.
fn missing_of_fstab(
    needed: &[Directory],
    fstab: &str,
    table: &MountTable,
    resolve: impl Fn(&Path) -> PathBuf,
) -> Option<PathBuf> {
    // A mounted one is not resolved: its server may not answer.
    let entries = fstab.lines().filter_map(FstabEntry::parse);
    entries.filter(|entry| !table.has_file_system_at(&entry.point)).find_map(|entry| {
        let point = resolve(&entry.point);
        let looks_mounted = table.apparent.contains(&point);
        if table.has_file_system_at(&point) || looks_mounted && entry.may_be_apparent {
            return None;
        }
        // A node that has its data without such a mount has run that way before. The stores of a worker are always empty.
        let is_doubtful = entry.is_manual || looks_mounted;
        let candidates = if entry.is_manual { &needed[..1] } else { needed };
        let waits =
            |one: &Directory| one.path.starts_with(&point) && !(is_doubtful && one.has_data);
        let has_state_there =
            is_doubtful && needed[0].has_data && needed[0].path.starts_with(&point);
        (!has_state_there && candidates.iter().any(waits)).then_some(point)
    })
}

/// A directory that has its data has been moved to another file system.
fn missing_of_record<'a>(
    needed: &[Directory],
    recorded: &'a [MountedDirectory],
    table: &MountTable,
) -> Option<&'a MountedDirectory> {
    recorded.iter().find(|mount| {
        !table.has_file_system_at(&mount.mount_point)
            && needed.iter().any(|one| one.path == mount.directory && !one.has_data)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATE: &str = "/srv/my disk/state";

    const MOUNTS: &str = "1 0 8:1 / / rw - ext4 /dev/c rw\n2 1 8:2 /@ /srv rw - btrfs /dev/a rw\n";

    /// The state directory in `ReadWritePaths`, and a directory of the same disk that is bound there.
    const SANDBOX: &str = r"3 2 8:2 /@/my\040disk/state /srv/my\040disk/state rw - btrfs /dev/a rw";
    const BOUND: &str = r"3 2 8:2 /@/other /srv/my\040disk/state rw - btrfs /dev/a rw";

    fn needed(has_state: bool) -> [Directory; 2] {
        [(STATE.into(), has_state), (Path::new(STATE).join("etcd"), false)]
            .map(|(path, has_data)| Directory { path, has_data })
    }

    #[test]
    fn a_mount_of_fstab_is_awaited_unless_the_node_runs_without_it() {
        let state = r"/dev/b /srv/my\040disk/state ext4";
        for (fstab, mount, has_state, expected) in [
            (r"/dev/b /srv/my\040disk/ ext4 nofail 0 2", "", true, Some("/srv/my disk")),
            (state, "", false, Some(STATE)),
            (state, SANDBOX, false, Some(STATE)),
            (state, SANDBOX, true, None),
            (state, BOUND, false, None),
            (r"/dev/a /srv/my\040disk/state btrfs subvol=state", SANDBOX, false, None),
            (
                r"/dev/b /srv/my\040disk/state/etcd ext4 rw",
                "",
                true,
                Some("/srv/my disk/state/etcd"),
            ),
            (r"/dev/b /srv/my\040disk/state/etcd ext4 noauto", "", true, None),
            (r"/dev/b /srv/my\040disk/state/backup ext4 rw", "", false, None),
            (r"/dev/b /srv/my\040disk ext4 rw,noauto", "", false, Some("/srv/my disk")),
            (r"/dev/b /srv/my\040disk ext4 rw,noauto", "", true, None),
            (r"#/dev/b /srv/my\040disk ext4 rw", "", false, None),
            ("/dev/b /srv/my ext4 rw", "", false, None),
            ("/dev/a /srv ext4 rw\n\n/dev/c / ext4 rw\n/dev/d none swap sw", "", false, None),
        ] {
            let table = MountTable::parse(&format!("{MOUNTS}{mount}"));
            let found = missing_of_fstab(&needed(has_state), fstab, &table, Path::to_path_buf);
            assert_eq!(found, expected.map(PathBuf::from), "{fstab} {mount} {has_state}");
        }
    }

    #[test]
    fn a_mount_of_the_last_start_is_awaited_unless_the_data_have_moved() {
        let recorded = [MountedDirectory { directory: STATE.into(), mount_point: STATE.into() }];
        let waits = |mount, has_state| {
            let table = MountTable::parse(&format!("{MOUNTS}{mount}"));
            missing_of_record(&needed(has_state), &recorded, &table).is_some()
        };
        assert!(waits("", false) && waits(SANDBOX, false));
        assert!(!waits("", true) && !waits(BOUND, false));
    }
}
