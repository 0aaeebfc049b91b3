//! The reset of this node, after the cluster has removed it. The file `reset` orders it, and goes last. So a
//! reset that is interrupted continues at the next start, and no node starts from a part of its state.
//!
//! The state is deleted before the driver runs, so a machine that stays off has no key. Nothing that is mounted
//! is deleted. So the rest of kubelet's directory follows in the next boot.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, boot_id};
use muster_os::paths::is_muster_os;
use muster_os::stored;
use muster_pki::token::TokenId;
use muster_state::PowerAction;
use muster_types::error::chain;
use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, ResolveFlags, openat2, syncfs, unlinkat};
use rustix::io::Errno;
use tracing::{info, warn};

use crate::machine::chosen_name;
use crate::machine::hooks::HookProgram;
use crate::machine::overwrite;
use crate::machine::state_dir::{NEW_IDENTITY, OWN_DISKS, RESET, StateDir};
use crate::process::fatal::FatalError;

/// Entries of the state directory that stay: the installed releases, the way to the cluster, the log, and the
/// machine's settings before Muster.
pub(super) const KEPT: [&str; 13] = [
    RESET,
    NEW_IDENTITY,
    chosen_name::FILE,
    "format",
    "lock",
    "lost+found",
    "log",
    "peers.json",
    "settings.json",
    "slots",
    "kubernetes-release",
    "kubernetes-stage",
    "kubernetes-former",
];

/// The name of the order once it is carried out.
pub(super) const JOIN_ONLY: &str = "join-only";

/// Id of the token of a member that `musterd uninstall --purge` has erased. It is no secret.
pub(crate) const PURGED_TOKEN_FILE: &str = "/var/lib/misc/muster-former-token";

pub(crate) const KUBELET_DIR: &str = "/var/lib/kubelet";

/// Levels of directories that are deleted. A pod can make any number, and each needs stack and descriptors.
const MAX_DEPTH: u32 = 256;

/// Time limit of the driver.
const DRIVER_TIMEOUT: Duration = Duration::from_mins(5);

/// Returns the call of the driver.
pub const fn driver_action(action: PowerAction) -> &'static str {
    match action {
        PowerAction::Reboot => "reboot",
        PowerAction::PowerOff => "poweroff",
    }
}

/// Refuses a reset on a machine that could not delete its state afterwards.
pub fn check_kernel() -> Result<(), String> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    check_openat2(openat2(CWD, "/", flags, Mode::empty(), ResolveFlags::NO_XDEV).err())
}

/// A seccomp filter that does not know the call may answer with `EPERM`.
fn check_openat2(error: Option<Errno>) -> Result<(), String> {
    match error {
        Some(error @ (Errno::NOSYS | Errno::PERM)) => Err(format!(
            "it cannot delete its state without openat2 of Linux 5.6: {error}; upgrade its kernel, or use \
             `musterctl node remove`"
        )),
        _ => Ok(()),
    }
}

/// Records the order. Blocks.
///
/// # Errors
/// [`FatalError::StateUnavailable`] on a full disk. The node then starts again, and gets the order again.
pub fn order(state_dir: &Path, then: PowerAction) -> Result<(), FatalError> {
    let text = encode(then, &boot_id().unwrap_or_default());
    muster_files::replace(&state_dir.join(RESET), text.as_bytes(), PRIVATE_MODE).map_err(|error| {
        FatalError::state(state_dir, format!("cannot begin the reset: {}", chain(&error)), &error)
    })
}

fn encode(then: PowerAction, boot: &str) -> String {
    format!("{}\n{boot}\n", driver_action(then))
}

/// Returns the last step, and the boot in which the order came. Later lines are ignored.
fn decode(text: &str) -> Option<(PowerAction, &str)> {
    let mut lines = text.lines();
    let (action, boot) = lines.next().zip(lines.next())?;
    let mut known = [PowerAction::Reboot, PowerAction::PowerOff].into_iter();
    Some((known.find(|then| driver_action(*then) == action)?, boot))
}

/// Returns true if this node has had a cluster before its last reset, or the cluster of this token before a purge.
pub fn was_reset(state_dir: &Path, token: &TokenId) -> bool {
    let was_purged =
        fs::read_to_string(PURGED_TOKEN_FILE).is_ok_and(|id| id.trim() == token.as_str());
    // Muster OS erases the whole state.
    was_purged
        || state_dir.join(JOIN_ONLY).exists()
        || is_muster_os() && stored::path(stored::JOIN_ONLY).exists()
}

/// Continues the reset of a removed node that has stopped. Succeeds once it can start as a new node. Blocks.
///
/// # Errors
/// [`FatalError::Removed`] if no reset is ordered, and [`FatalError::Machine`] until the machine has booted.
pub fn proceed(state_dir: &Path, config_dir: &Path) -> Result<(), FatalError> {
    // Another directory may have a file of that name, or another user may have put it there.
    StateDir::check_layout(state_dir)?;
    let failed = |error: io::Error| {
        FatalError::state(state_dir, format!("cannot reset this node: {error}"), &error)
    };
    let text = match fs::read_to_string(state_dir.join(RESET)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(failed)?,
    };
    let (then, ordered_in) =
        decode(&text).ok_or_else(|| FatalError::Removed(state_dir.to_owned()))?;
    let _lock = StateDir::lock(state_dir)?;
    // Muster OS overwrites the whole partition at its next boot.
    if !is_muster_os() {
        overwrite_pod_data(state_dir);
    }
    delete_member(state_dir).map_err(failed)?;
    if boot_id().is_ok_and(|boot| boot == ordered_in) {
        return Err(FatalError::Machine(match run_driver(config_dir, then) {
            Ok(()) => "this node was reset; it joins as a new node after the next boot".to_owned(),
            Err(why) => format!("this node was reset, but {why}; reboot the machine"),
        }));
    }
    fs::rename(state_dir.join(RESET), state_dir.join(JOIN_ONLY)).map_err(failed)?;
    info!("the reset is complete; starting as a new node");
    Ok(())
}

/// Deletes what a reset deletes, with no order of the cluster and no boot. The machine founds no cluster afterwards.
pub(super) fn forget_member(state_dir: &Path) -> io::Result<()> {
    delete_member(state_dir)?;
    Ok(muster_files::replace(&state_dir.join(JOIN_ONLY), b"", PRIVATE_MODE)?)
}

fn delete_member(state_dir: &Path) -> io::Result<()> {
    delete_state(state_dir)?;
    forget_feature_level(state_dir)?;
    empty_kubelet_dir(state_dir)
}

/// Keeps only the first line of `format`. The next cluster may have a lower level, and an older version.
pub(super) fn forget_feature_level(state_dir: &Path) -> io::Result<()> {
    let path = state_dir.join("format");
    let text = fs::read_to_string(&path)?;
    let first = text.split_inclusive('\n').next().unwrap_or_default();
    muster_files::replace_if_changed(&path, first.as_bytes(), PRIVATE_MODE)?;
    Ok(())
}

fn run_driver(config_dir: &Path, action: PowerAction) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (runtime, driver) =
        (runtime.map_err(|error| error.to_string())?, HookProgram::driver(config_dir)?);
    match runtime.block_on(driver.run(&[driver_action(action)], DRIVER_TIMEOUT)) {
        Err(error) if !error.is_interrupted => Err(error.to_string()),
        _ => Ok(()),
    }
}

/// Deletes the node's keys and data. Continues after a failure, and returns the first error.
fn delete_state(state_dir: &Path) -> io::Result<()> {
    let (mut kept, mut result) = (KEPT.to_vec(), Ok(()));
    for name in OWN_DISKS {
        let path = state_dir.join(name);
        let has_images = path == StateDir::kubernetes_in(state_dir);
        result = result.and(if has_images { empty(&path, &[]) } else { shred(&path, &[]) });
        // That of Kubernetes shows that kubelet has run.
        if path.is_symlink() || has_images {
            kept.push(name);
        }
    }
    result.and(shred(state_dir, &kept))
}

/// Overwrites the images, the containers and the files of pods. That takes long, and fills the thin disk of a clone.
fn overwrite_pod_data(state_dir: &Path) {
    let images = StateDir::kubernetes_in(state_dir);
    if !images.exists() {
        return;
    }
    if has_running_pods() {
        // They would read zeros from their open files, and could write them to a volume.
        warn!("containers still run, so the files of pods are deleted without being overwritten");
        return;
    }
    overwrite_files(&images, &[]);
    overwrite_files(Path::new(KUBELET_DIR), &[]);
}

/// The removal kills no container of another runtime, and a crash may have interrupted it.
fn has_running_pods() -> bool {
    let Ok(processes) = fs::read_dir("/proc") else { return true };
    let mut groups = processes
        .flatten()
        .filter_map(|process| fs::read_to_string(process.path().join("cgroup")).ok());
    groups.any(|group| group.contains("kubepods"))
}

/// Deletes kubelet's state, if this node has run it.
pub(super) fn empty_kubelet_dir(state_dir: &Path) -> io::Result<()> {
    if StateDir::kubernetes_in(state_dir).exists() {
        empty(Path::new(KUBELET_DIR), &[])?;
    }
    Ok(())
}

/// Deletes all of a stopped node's state, and kubelet's. Mounts stay. The format goes last, so that it can be repeated.
pub(crate) fn erase(state_dir: &Path) -> io::Result<()> {
    empty_kubelet_dir(state_dir)?;
    delete_state(state_dir)?;
    let links = OWN_DISKS.into_iter().filter(|name| state_dir.join(name).is_symlink());
    let mut kept: Vec<_> = links.chain(["lost+found", "format"]).collect();
    shred(state_dir, &kept)?;
    kept.pop();
    empty(state_dir, &kept)
}

/// Like [`empty`], and overwrites the files first.
pub(super) fn shred(path: &Path, kept: &[&str]) -> io::Result<()> {
    overwrite_files(path, kept);
    empty(path, kept)
}

/// A failure must not prevent the deletion: a full disk that copies on write takes no zeros.
fn overwrite_files(path: &Path, kept: &[&str]) {
    if let Err(error) = apply(Pass::Overwrite, path, kept) {
        let path = path.display();
        warn!(%path, error = chain(&error), "cannot overwrite all files; the disk may keep their content");
    }
}

/// Deletes the content of a directory, except for the entries `kept`.
pub(crate) fn empty(path: &Path, kept: &[&str]) -> io::Result<()> {
    apply(Pass::Delete, path, kept).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot empty {}: {error}", path.display()))
    })
}

/// What happens to the entries of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    Overwrite,
    Delete,
}

fn apply(pass: Pass, path: &Path, kept: &[&str]) -> io::Result<()> {
    let directory = match fs::File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // A deletion drops the zeros that are not written yet. And the order must not be gone while a deletion can
    // still be lost.
    Ok(visit(pass, directory.as_fd(), kept, MAX_DEPTH).and(syncfs(&directory))?)
}

/// Enters no mount and follows no link, also if a container that still runs changes the directory meanwhile.
fn visit(pass: Pass, directory: BorrowedFd<'_>, kept: &[&str], depth: u32) -> Result<(), Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut result = Ok(());
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if depth == 0 || [".", ".."].iter().chain(kept).any(|one| one.as_bytes() == name.to_bytes())
        {
            continue;
        }
        let opened = openat2(directory, name, flags, Mode::empty(), ResolveFlags::NO_XDEV);
        let done = match (opened, pass) {
            (Ok(below), Pass::Overwrite) => visit(pass, below.as_fd(), &[], depth - 1),
            (Ok(below), Pass::Delete) => visit(pass, below.as_fd(), &[], depth - 1)
                .and_then(|()| unlinkat(directory, name, AtFlags::REMOVEDIR)),
            (Err(Errno::NOTDIR | Errno::LOOP), Pass::Overwrite) => {
                overwrite::with_zeros(directory, name)
            }
            (Err(Errno::NOTDIR | Errno::LOOP), Pass::Delete) => {
                unlinkat(directory, name, AtFlags::empty())
            }
            (Err(error), _) => Err(error),
        };
        // A mount, a directory above one, or the work of such a container.
        if !matches!(done, Err(Errno::XDEV | Errno::BUSY | Errno::NOTEMPTY | Errno::NOENT)) {
            result = result.and(done);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn create(root: &Path, files: &[&str]) {
        for file in files {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), "1").unwrap();
        }
    }

    #[test]
    fn the_order_is_read_as_it_was_written() {
        let text = encode(PowerAction::PowerOff, "a-b");
        let sample = muster_compat::check("node/reset.txt", text.as_bytes());
        let newer = String::from_utf8(sample).unwrap() + "a new line\n";
        assert_eq!(decode(&newer), Some((PowerAction::PowerOff, "a-b")));
    }

    #[test]
    fn a_reset_deletes_the_keys_at_once_and_ends_in_another_boot() {
        let root = tempfile::tempdir().unwrap();
        let (root, state) = (root.path(), root.path().join("state"));
        drop(StateDir::open(&state).unwrap());
        fs::write(state.join("format"), "1\nfeature-level 2\n").unwrap();
        let (gone, kept) = (
            ["state/identity.key", "state/raft/data/db", "disk/g0/wal"],
            ["state/slots/a/musterd", "other/file"],
        );
        create(root, &[&gone[..], &kept].concat());
        symlink(root.join("disk"), state.join("etcd")).unwrap();
        symlink(root.join("other"), state.join("raft/link")).unwrap();
        symlink(root.join("other"), state.join("backups")).unwrap();
        fs::write(state.join(RESET), "").unwrap();
        assert!(matches!(proceed(&state, root), Err(FatalError::Removed(_))));
        assert!(gone.iter().all(|file| root.join(file).exists()), "without an order");

        order(&state, PowerAction::Reboot).unwrap();
        let error = proceed(&state, root).unwrap_err().to_string();
        assert!(error.ends_with("reboot the machine"), "{error}");
        assert_eq!(gone.map(|file| root.join(file).exists()), [false; 3]);
        assert_eq!(kept.map(|file| root.join(file).exists()), [true; 2]);
        assert!(StateDir::check(&state).is_err());

        fs::write(state.join(RESET), encode(PowerAction::Reboot, "earlier")).unwrap();
        proceed(&state, root).unwrap();
        StateDir::check(&state).unwrap();
        assert!(was_reset(&state, muster_pki::token::Token::generate().id()));
        // The bug: the level of the former cluster kept an older version from starting.
        assert_eq!(fs::read_to_string(state.join("format")).unwrap(), "1\n");
    }

    #[test]
    fn only_the_own_files_are_overwritten_and_their_holes_stay() {
        use std::os::unix::fs::{FileExt as _, MetadataExt as _};
        let root = tempfile::tempdir().unwrap();
        let (root, state) = (root.path(), root.path().join("state"));
        create(root, &["state/raft/db", "state/kept", "state/linked", "target"]);
        fs::hard_link(state.join("linked"), root.join("copy")).unwrap();
        symlink(root.join("target"), state.join("link")).unwrap();
        let mut options = fs::File::options();
        let sparse = options.read(true).write(true).open(state.join("raft/db")).unwrap();
        sparse.write_all_at(b"2", 1 << 30).unwrap();
        shred(&state, &["kept"]).unwrap();
        for at in [0, 1 << 30] {
            let mut byte = [1];
            sparse.read_exact_at(&mut byte, at).unwrap();
            assert_eq!(byte, [0]);
        }
        assert!(sparse.metadata().unwrap().blocks() < 1 << 15, "the hole was filled");
        let others =
            ["state/kept", "copy", "target"].map(|file| fs::read(root.join(file)).unwrap());
        assert_eq!(others, [b"1"; 3]);
    }

    #[test]
    fn an_order_in_another_directory_deletes_nothing() {
        let root = tempfile::tempdir().unwrap();
        create(root.path(), &["file"]);
        order(root.path(), PowerAction::Reboot).unwrap();
        assert!(matches!(proceed(root.path(), root.path()), Err(FatalError::StateDir { .. })));
        assert!(root.path().join("file").exists());
    }

    /// The bug: such a node was removed from the cluster, and kept its keys and data.
    #[test]
    fn a_reset_is_refused_on_a_kernel_that_cannot_delete_the_state() {
        assert_eq!(check_kernel(), Ok(()));
        assert!(check_openat2(Some(Errno::NOSYS)).unwrap_err().contains("Linux 5.6"));
    }

    /// The bug: the node ended with code 78, and kept its keys and data.
    #[test]
    fn an_order_that_cannot_be_read_or_written_now_is_not_dropped() {
        let root = tempfile::tempdir().unwrap();
        let (root, state) = (root.path(), root.path().join("state"));
        let unwritten = order(&state, PowerAction::Reboot);
        drop(StateDir::open(&state).unwrap());
        // A loop of links stands for an I/O error.
        symlink(RESET, state.join(RESET)).unwrap();
        for failed in [unwritten, proceed(&state, root)] {
            assert!(matches!(failed, Err(FatalError::StateUnavailable { .. })), "{failed:?}");
        }
    }

    /// The bug: one bad file of etcd left the cluster's keys on the removed machine.
    #[test]
    fn a_reset_that_fails_on_one_file_deletes_the_others() {
        let root = tempfile::tempdir().unwrap();
        let (root, keys) = (root.path(), ["identity.key", "raft/data/db"]);
        create(root, &keys);
        symlink("etcd", root.join("etcd")).unwrap();
        delete_state(root).unwrap_err();
        assert_eq!(keys.map(|file| root.join(file).exists()), [false; 2]);
    }
}
