//! The directory of a node's persistent state. Owns its layout, permissions, format version and
//! lock. Rejects an unknown layout, and a cluster's feature level that this build does not support,
//! before it changes anything.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use muster_boot::state_format::{self, FEATURE_LEVEL};
use muster_state::feature_level::{SUPPORTED, too_old};
use muster_types::error::chain;
use muster_types::format::NewerFormat;
use muster_types::{FeatureLevel, Timeline};
use muster_units::logs::{LogConfig, ProcessLog};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tracing::warn;

use crate::process::fatal::FatalError;
use crate::process::log_output::LogOutput;
use crate::process::version::VERSION;

/// Format version that this build reads and writes. A directory with a higher one is rejected.
const FORMAT: u32 = 1;

/// Beginning of the line of `format` that names a version which supports the cluster's feature level. Like
/// the line with the level, it is absent at the first level.
const SUPPORTED_BY: &str = "musterd ";

/// Name of the file that a running `musterd` holds locked.
const LOCK: &str = "lock";

/// Name of the file that keeps a node off once a recovery has removed it. Its text is for people.
const FENCED: &str = "fenced";

/// Name of the file that orders the deletion of the others ([`crate::membership::node_reset`]).
pub(crate) const RESET: &str = "reset";

/// Name of the file that orders a removed node to erase the cluster's keys ([`crate::membership::key_erasure`]). It stays.
pub(crate) const REMOVED: &str = "removed";

/// Name of the file that orders the node to set its state aside, and its name afterwards
/// ([`crate::membership::former_cluster`]).
pub(crate) const GIVE_WAY: &str = "give-way";
pub(crate) const REJOIN: &str = "rejoin";

/// The directory of the data of clusters that have given way.
pub(crate) const FORMER_CLUSTERS: &str = "former-clusters";

/// Name of the file that orders a new identity ([`crate::membership::new_identity`]).
pub(crate) const NEW_IDENTITY: &str = "new-identity";

/// Entries allowed in a directory without `format`: from a new file system or an interrupted first
/// start.
const LEFT_BY_INTERRUPTED_START: [&str; 3] = ["lost+found", LOCK, ".format.new"];

/// A valid state directory. The lock is released on drop.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    _lock: File,
}

/// Directories that may be a disk of their own, or a link to one. Any other link or mount may be a backup.
pub(crate) const OWN_DISKS: [&str; 3] = ["etcd", "raft", "kubernetes"];

/// The copy of etcd's data that the leader saves before a rollout.
pub(crate) const ETCD_BEFORE_ROLLOUT: &str = "etcd-before-rollout.snapshot";

/// The directory of etcd's scheduled snapshots.
pub(crate) const SNAPSHOTS: &str = "snapshots";

/// The directory of etcd's data from before the last restores.
pub(crate) const ETCD_BEFORE_RESTORE: &str = "etcd-before-restore";

/// Exists while the cluster may have a record by which this machine fences itself.
pub(crate) const FENCING_MARKER: &str = "fencing";

/// The entries that a worker needs. A demotion erases all others, so a new file of workers must be added here.
pub(crate) const WORKER_ENTRIES: [&str; 30] = [
    "format",
    FENCING_MARKER,
    LOCK,
    "identity.key",
    "birth",
    "membership.json",
    "peers.json",
    super::home::FILE,
    super::chosen_name::FILE,
    "settings.json",
    "log",
    // The images, and the containers of the pods, which keep running.
    "kubernetes",
    "kubelet.json",
    "releases",
    "slots",
    "kubernetes-release",
    "kubernetes-stage",
    "kubernetes-former",
    FORMER_CLUSTERS,
    // Markers.
    GIVE_WAY,
    FENCED,
    RESET,
    NEW_IDENTITY,
    "join-only",
    "reboot",
    "retry",
    "second-start",
    "updater",
    // Those of the drivers in deploy/drivers.
    "bootc-target",
    "flatcar",
];

fn is_empty_disk(entry: &fs::DirEntry) -> bool {
    let is_of_mkfs = |inner: io::Result<fs::DirEntry>| {
        inner.is_ok_and(|inner| inner.file_name() == "lost+found")
    };
    OWN_DISKS.iter().any(|name| entry.file_name() == *name)
        && fs::read_dir(entry.path()).is_ok_and(|mut all| all.all(is_of_mkfs))
}

impl StateDir {
    /// Checks the directory without changing it. `Ok` if it is valid or does not exist yet.
    pub fn check(path: &Path) -> Result<(), FatalError> {
        if path.join(NEW_IDENTITY).exists() {
            return Err(FatalError::NewIdentity(path.to_owned()));
        }
        if [FENCED, RESET, REMOVED, GIVE_WAY].iter().any(|name| path.join(name).exists()) {
            return Err(FatalError::Removed(path.to_owned()));
        }
        Self::check_layout(path)
    }

    /// The same, also for the directory of a removed node.
    pub(crate) fn check_layout(path: &Path) -> Result<(), FatalError> {
        let problem = |problem: String| FatalError::StateDir { path: path.to_owned(), problem };
        let failed = |what: &str, error: io::Error| failed(path, what, &error);
        let meta = match fs::symlink_metadata(path) {
            Ok(meta) => meta,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(failed("cannot inspect it", error)),
        };
        // A link to a directory, such as one on another disk, is followed.
        let meta = if meta.is_symlink() { fs::metadata(path) } else { Ok(meta) };
        let meta = meta.map_err(|error| failed("cannot follow the link", error))?;
        if !meta.is_dir() {
            return Err(problem("it is not a directory; give another with --state-dir".into()));
        }
        let me = rustix::process::geteuid().as_raw();
        if meta.uid() != me {
            return Err(problem(format!(
                "it belongs to user {} but musterd runs as user {me}; run `chown -R {me}` on it or \
                 start musterd as its owner",
                meta.uid()
            )));
        }
        let mode = meta.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(problem(format!(
                "its mode is {mode:04o}, so other users can read the cluster's keys; if none has, \
                 run `chmod 0700` on it"
            )));
        }
        match fs::read_to_string(path.join("format")) {
            Ok(text) => check_format(&text).map_err(problem),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mut entries = fs::read_dir(path).map_err(|e| failed("cannot list it", e))?;
                let foreign = |entry: &fs::DirEntry| {
                    !LEFT_BY_INTERRUPTED_START.iter().any(|name| entry.file_name() == *name)
                        && !is_empty_disk(entry)
                };
                match entries.find_map(|entry| entry.ok().filter(foreign)) {
                    Some(entry) => Err(problem(format!(
                        "it contains {} but no file `format`, so it is not a state directory of \
                         Muster; give an empty one with --state-dir",
                        entry.file_name().display()
                    ))),
                    None => Ok(()),
                }
            }
            Err(error) => Err(failed("cannot read its file `format`", error)),
        }
    }

    /// Rejects a directory that a running `musterd` holds locked. Changes nothing.
    pub fn check_not_in_use(path: &Path) -> Result<(), FatalError> {
        // No lock file: no musterd runs. `open` reports other problems of the file.
        let Ok(lock) = File::open(path.join(LOCK)) else { return Ok(()) };
        flock(&lock, FlockOperation::NonBlockingLockShared).map_err(|error| not_locked(path, error))
    }

    /// Creates the directory if it does not exist, and locks it.
    pub fn open(path: &Path) -> Result<Self, FatalError> {
        Self::check(path)?;
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
            .map_err(|e| failed(path, "cannot create it", &e))?;
        // Another user may have created it meanwhile.
        Self::check(path)?;
        sync_with_ancestors(path)?;
        let dir = Self::lock(path)?;
        if !path.join("format").exists() {
            // Every user may read the root of a new file system.
            for name in ["etcd", "raft"].into_iter().filter(|name| path.join(name).exists()) {
                fs::set_permissions(path.join(name), fs::Permissions::from_mode(0o700))
                    .map_err(|e| failed(path, &format!("cannot make {name} private"), &e))?;
            }
            let text = format!("{FORMAT}\n");
            muster_files::replace(
                &path.join("format"),
                text.as_bytes(),
                muster_files::PRIVATE_MODE,
            )
            .map_err(|e| FatalError::state(path, chain(&e), &e))?;
        }
        sync_subdirectories(path);
        Ok(dir)
    }

    /// Locks a directory, without any check.
    pub(crate) fn lock(path: &Path) -> Result<Self, FatalError> {
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(path.join(LOCK))
            .map_err(|e| failed(path, "cannot open its lock file", &e))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|error| not_locked(path, error))?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Records the cluster's feature level, and a version that supports it, for older versions that
    /// are started on this directory.
    pub fn record_feature_level(
        &self,
        level: FeatureLevel,
        version: Option<&str>,
    ) -> Result<(), muster_files::WriteError> {
        let path = self.path.join("format");
        let version = version.map(|version| format!("{SUPPORTED_BY}{version}\n"));
        let text = format!("{FORMAT}\n{FEATURE_LEVEL}{level}\n{}", version.unwrap_or_default());
        if fs::read_to_string(&path).is_ok_and(|known| known == text) {
            return Ok(());
        }
        muster_files::replace(&path, text.as_bytes(), muster_files::PRIVATE_MODE)
    }

    /// Keeps this node from starting again: with others that a recovery has removed, it could have a majority.
    /// Blocks.
    pub fn fence(path: &Path, timeline: Timeline) -> Result<(), muster_files::WriteError> {
        let text = format!("This node is not a member of the cluster's timeline {timeline}.\n");
        muster_files::replace(&path.join(FENCED), text.as_bytes(), muster_files::PRIVATE_MODE)
    }

    /// Returns true if a directory at this path is on a tmpfs, or would be.
    pub fn is_volatile(path: &Path) -> bool {
        let file_system = path.ancestors().find_map(|path| rustix::fs::statfs(path).ok());
        // `TMPFS_MAGIC` of statfs(2).
        file_system.is_some_and(|found| found.f_type == 0x0102_1994)
    }

    /// Path of the node's Ed25519 key (PKCS #8).
    pub fn identity(&self) -> PathBuf {
        Self::identity_in(&self.path)
    }

    /// Same path, for a directory that is not open.
    pub fn identity_in(path: &Path) -> PathBuf {
        path.join("identity.key")
    }

    /// Path of the images and logs of Kubernetes, in a state directory.
    pub fn kubernetes_in(path: &Path) -> PathBuf {
        path.join("kubernetes")
    }

    /// Path of the directory. The birth record lies directly in it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Path of the membership file ([`crate::machine::membership_file`]).
    pub fn membership(&self) -> PathBuf {
        Self::membership_in(&self.path)
    }

    /// Same path, for a directory that is not open.
    pub fn membership_in(path: &Path) -> PathBuf {
        path.join("membership.json")
    }

    /// Path of the restore marker ([`crate::etcd::restore`]).
    pub fn restore_in(path: &Path) -> PathBuf {
        path.join("restore-etcd")
    }

    /// Path of the file with remembered peers.
    pub fn peers(&self) -> PathBuf {
        self.path.join("peers.json")
    }

    /// Keeps the log of `musterd` in this directory from now on, and returns it. A failure is no reason
    /// not to start.
    pub fn keep_log(&self, output: &LogOutput) -> ProcessLog {
        let log = ProcessLog::new(LogConfig::new(self.path.join("log/musterd.log")));
        if let Err(error) = output.start_log(&log) {
            warn!(error = chain(&error), "cannot keep musterd's log yet");
        }
        log
    }

    /// Directory of Raft's log and snapshots.
    pub fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// Directory of etcd's data, certificates and log.
    pub fn etcd(&self) -> PathBuf {
        Self::etcd_in(&self.path)
    }

    /// Same path, for a directory that is not open.
    pub fn etcd_in(path: &Path) -> PathBuf {
        path.join("etcd")
    }
}

/// Syncs the names that a killed `musterd` may have left unsynced. This one finds them, and does not write them again.
/// The store syncs its own. A directory that cannot be synced is reported at the next write to it.
fn sync_subdirectories(path: &Path) {
    for name in ["etcd", "kubernetes", "kubernetes-former", "releases", "slots"] {
        let directory = path.join(name);
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        for directory in below.map(|entry| entry.path()).chain([directory]) {
            muster_files::sync_directory(&directory).ok();
        }
    }
}

/// Checks the contents of `format`. Returns the problem. Lines that this version does not know are
/// ignored.
fn check_format(text: &str) -> Result<(), String> {
    let Ok(found) = text.lines().next().unwrap_or_default().trim().parse::<u32>() else {
        return Err("its file `format` does not begin with a number".to_owned());
    };
    NewerFormat::check(found, FORMAT).map_err(|newer| format!("it was {newer}"))?;
    let level = state_format::feature_level(text);
    if level <= SUPPORTED {
        return Ok(());
    }
    let version = text.lines().find_map(|line| line.strip_prefix(SUPPORTED_BY));
    Err(too_old(level, SUPPORTED, VERSION, version) + "; nothing was changed")
}

fn failed(path: &Path, what: &str, error: &io::Error) -> FatalError {
    FatalError::state(path, format!("{what}: {error}"), error)
}

fn not_locked(path: &Path, error: Errno) -> FatalError {
    if error != Errno::WOULDBLOCK {
        return failed(path, "cannot lock it", &error.into());
    }
    FatalError::StateUnavailable {
        path: path.to_owned(),
        problem: "another musterd is using it; stop that one or give another with --state-dir"
            .to_owned(),
    }
}

/// Syncs the directory and its ancestors, even if an earlier start created them. That start may
/// have been killed before it synced, and this one acts on the directory's contents.
fn sync_with_ancestors(path: &Path) -> Result<(), FatalError> {
    muster_files::sync_directory(path).map_err(|e| FatalError::state(path, chain(&e), &e))?;
    for around in path.ancestors().skip(1).filter(|around| !around.as_os_str().is_empty()) {
        if let Err(error) = muster_files::sync_directory(around) {
            // An ancestor of another owner cannot be synced; it existed before this node.
            tracing::debug!(
                error = chain(&error),
                "cannot sync an ancestor of the state directory"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh() -> (tempfile::TempDir, PathBuf) {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("state");
        (root, path)
    }

    #[test]
    fn a_missing_directory_is_fit_and_is_made_private() {
        let (_root, path) = fresh();
        StateDir::check(&path).unwrap();
        assert!(!path.exists(), "a check changes nothing");
        let _open = StateDir::open(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(fs::read_to_string(path.join("format")).unwrap(), "1\n");
    }

    /// The process that wrote the fence may have died before it killed the containers.
    #[test]
    fn a_fenced_directory_is_refused_with_a_warning_of_pods() {
        let (_root, path) = fresh();
        drop(StateDir::open(&path).unwrap());
        fs::write(path.join(FENCED), "").unwrap();
        let refused = StateDir::check(&path).unwrap_err().operator_message();
        assert!(refused.contains("pods may still run; reboot"), "{refused}");
    }

    #[test]
    fn a_second_daemon_is_refused() {
        let (_root, path) = fresh();
        let _first = StateDir::open(&path).unwrap();
        let refused = StateDir::open(&path).unwrap_err().to_string();
        assert!(refused.contains("another musterd is using it"), "{refused}");
    }

    /// The state was refused with "it is not a directory".
    #[test]
    fn a_link_to_a_directory_is_followed() {
        let (root, path) = fresh();
        drop(StateDir::open(&path).unwrap());
        let link = root.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let open = StateDir::open(&link).unwrap();
        assert!(StateDir::open(&path).is_err(), "the directory is locked");
        drop(open);
        fs::remove_dir_all(&path).unwrap();
        let refused = StateDir::open(&link).unwrap_err().to_string();
        assert!(refused.contains("cannot follow the link"), "{refused}");
    }

    #[test]
    fn unknown_lines_of_the_format_are_ignored() {
        let (_root, path) = fresh();
        drop(StateDir::open(&path).unwrap());
        fs::write(path.join("format"), "1\nlevel 7\n").unwrap();
        StateDir::open(&path).unwrap();
    }

    /// An older version opened its store and then reported a log that it could not read.
    #[test]
    fn the_state_of_a_newer_cluster_is_refused_with_the_version_to_start() {
        let (_root, path) = fresh();
        let open = StateDir::open(&path).unwrap();
        open.record_feature_level(SUPPORTED, Some("0.1.0")).unwrap();
        StateDir::check(&path).unwrap();
        let newer = FeatureLevel(SUPPORTED.0 + 1);
        open.record_feature_level(newer, Some("0.2.0")).unwrap();
        let refused = StateDir::check(&path).unwrap_err();
        let words = refused.to_string();
        assert!(words.contains(&format!("uses feature level {newer}")), "{words}");
        assert!(words.contains("install musterd 0.2.0; nothing was changed"), "{words}");
        assert!(matches!(refused, FatalError::StateDir { .. }), "exit code 78");
    }

    #[test]
    fn an_unfit_directory_is_refused_and_left_as_it_was() {
        type Damage = fn(&Path);
        let invalid: [(&str, Damage); 3] = [
            ("newer Muster (format 2, this version reads up to 1)", |p| {
                fs::write(p.join("format"), "2\n").unwrap();
            }),
            ("not a state directory", |p| fs::write(p.join("photo.jpg"), "").unwrap()),
            ("mode is 0755", |p| {
                fs::set_permissions(p, fs::Permissions::from_mode(0o755)).unwrap();
            }),
        ];
        for (sentence, damage) in invalid {
            let (_root, path) = fresh();
            fs::DirBuilder::new().mode(0o700).create(&path).unwrap();
            damage(&path);
            let before = fs::read_dir(&path).unwrap().count();
            let refused = StateDir::open(&path).unwrap_err().to_string();
            assert!(refused.contains(sentence), "{refused}");
            assert_eq!(fs::read_dir(&path).unwrap().count(), before);
        }
    }

    /// Another user could create the directory between its check and its creation.
    #[test]
    fn a_directory_that_appears_after_the_check_is_checked_too() {
        let (root, path) = fresh();
        fs::create_dir(&path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).unwrap();
        // This path leads to it only once `open` has created the parents.
        let late = root.path().join("absent/../state");
        StateDir::check(&late).unwrap();
        let refused = StateDir::open(&late).unwrap_err().to_string();
        assert!(refused.contains("mode is 0777"), "{refused}");
        assert_eq!(fs::read_dir(&path).unwrap().count(), 0);
    }

    #[test]
    fn the_format_file_is_read_as_it_was_written() {
        let (_root, path) = fresh();
        StateDir::open(&path)
            .unwrap()
            .record_feature_level(FeatureLevel(2), Some("0.1.0"))
            .unwrap();
        let sample =
            muster_compat::check("node/format.txt", &fs::read(path.join("format")).unwrap());
        let newer = String::from_utf8(sample).unwrap() + "a new line\n";
        assert_eq!(
            (check_format(&newer), state_format::feature_level(&newer)),
            (Ok(()), FeatureLevel(2))
        );
    }

    #[test]
    fn a_directory_in_memory_is_recognised_before_it_exists() {
        assert!(StateDir::is_volatile(Path::new("/dev/shm/no/such/state")));
        assert!(!StateDir::is_volatile(Path::new("/proc/no/such/state")));
    }
}
