//! Restore of an etcd snapshot, from the command line to the first start of etcd.
//!
//! All founders agree on the snapshot before they promise a birth. From then on the snapshot is
//! part of the birth. A founder that started from anything else would be a member of the same etcd
//! with other data. Therefore a marker file is written before the node can promise anything. It
//! survives a start without the option, and is removed only when this node's etcd has started.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

pub use muster_backup::ChecksumRule;
use muster_backup::{EtcdBackup, REVISION_STEP, check_secrets};
use muster_config::NodeConfig;
use muster_formation::birth::{BirthCommitment, BirthRecord};
use muster_pki::encryption_key::EncryptionKey;
use muster_state::rotation::FIRST_ENCRYPTION_KEY;
use muster_types::etcd::{EtcdGeneration, InitialClusterState};
use muster_units::units::etcd::EtcdSpec;
use muster_units::units::etcd::client::snapshot::SnapshotDigest;
use muster_units::units::etcd::dir::EtcdDir;
use muster_units::units::etcd::restore::{RestoreError, restore};
use tracing::{info, warn};

use crate::machine::identity;
use crate::machine::state_dir::StateDir;
use crate::process::fatal::FatalError;
use muster_types::error::chain;

/// Second line of the marker file, if the founders raise the revision.
const RAISED: &str = "raised";

/// The etcd snapshot that a new cluster is restored from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdRestoreSource {
    /// Must be equal on all founders: it is one of the birth fields that they compare.
    pub digest: SnapshotDigest,
    /// False if an older `musterd` has promised the birth. A birth field too: members must not differ in it.
    pub raises_revision: bool,
    /// Samples of the file's encrypted values.
    encrypted_samples: Vec<Vec<u8>>,
    /// `None` if only an earlier start was given the file.
    file: Option<PathBuf>,
    /// Path of the marker file.
    marker: PathBuf,
}

/// Progress of this node's birth, as far as it matters here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BirthProgress {
    /// Nothing is promised; any snapshot may still be chosen.
    Free,
    /// The node has signed a birth that is not settled.
    Promised,
    /// The node belongs to a cluster.
    Member,
}

/// Decision that follows from the option, the marker file and the birth progress.
#[derive(Debug, PartialEq, Eq)]
enum DesiredRestore {
    None,
    Restore(SnapshotDigest),
    /// The marker file holds the first digest, the given file has the second.
    Mismatch(SnapshotDigest, SnapshotDigest),
    /// A snapshot was given after a birth without one was promised.
    TooLate,
}

fn desired_restore(
    birth_progress: BirthProgress,
    written: Option<SnapshotDigest>,
    given: Option<SnapshotDigest>,
) -> DesiredRestore {
    match (birth_progress, written, given) {
        (BirthProgress::Free, _, Some(given)) => DesiredRestore::Restore(given),
        // A member's etcd started long ago, or the member was no founder.
        (BirthProgress::Free, _, None)
        | (BirthProgress::Promised, None, None)
        | (BirthProgress::Member, None, _) => DesiredRestore::None,
        (BirthProgress::Promised, None, Some(_)) => DesiredRestore::TooLate,
        (BirthProgress::Promised | BirthProgress::Member, Some(written), None) => {
            DesiredRestore::Restore(written)
        }
        (BirthProgress::Promised | BirthProgress::Member, Some(written), Some(given)) => {
            if written == given {
                DesiredRestore::Restore(written)
            } else {
                DesiredRestore::Mismatch(written, given)
            }
        }
    }
}

/// Reads and checks the requested restore, and changes nothing. The file is read only while it
/// matters: once this node's etcd has started, it need not exist any more.
pub fn check(
    dir: &Path,
    given: Option<(&Path, ChecksumRule)>,
    is_member: bool,
) -> Result<Option<EtcdRestoreSource>, FatalError> {
    let marker = StateDir::restore_in(dir);
    let written = read(dir, &marker)?;
    let is_raised = written.is_some_and(|(_, is_raised)| is_raised);
    let written = written.map(|(digest, _)| digest);
    let birth_progress = if is_member { BirthProgress::Member } else { birth_progress(dir)? };
    let given = given.filter(|_| birth_progress != BirthProgress::Member || written.is_some());
    let verified = given.map(|(file, rule)| {
        // The digest of the promise takes the place of the checksum.
        let is_promised = birth_progress != BirthProgress::Free;
        open(file, dir, if is_promised { ChecksumRule::Optional } else { rule })
    });
    let verified = verified.transpose().map_err(FatalError::Machine)?;
    let file = given.map(|(file, _)| file);
    let shown = file.map_or_default(|file| file.display().to_string());
    match desired_restore(
        birth_progress,
        written,
        verified.as_ref().map(|it| SnapshotDigest(it.digest)),
    ) {
        DesiredRestore::None => Ok(None),
        DesiredRestore::Restore(digest) => {
            let raises_revision = birth_progress == BirthProgress::Free || is_raised;
            let encrypted_samples = verified.map_or_default(|it| it.contents.encrypted_samples);
            let file = file.map(Path::to_owned);
            Ok(Some(EtcdRestoreSource { digest, raises_revision, encrypted_samples, file, marker }))
        }
        DesiredRestore::Mismatch(written, given) => Err(FatalError::Machine(format!(
            "--restore-etcd: this node agreed to a birth with the snapshot of SHA-256 {written}, \
             but {shown} has {given}; give the same file as on the other founders"
        ))),
        DesiredRestore::TooLate => Err(FatalError::Machine(
            "--restore-etcd: this node has already promised a birth without a snapshot; start it \
             without the option"
                .to_owned(),
        )),
    }
}

/// Verifies a backup. A packed one is unpacked on the disk of `dir`, which need not exist.
fn open(file: &Path, dir: &Path, rule: ChecksumRule) -> Result<EtcdBackup, String> {
    let scratch = dir.ancestors().find(|above| above.is_dir()).unwrap_or(dir);
    EtcdBackup::open(file, scratch, rule).map_err(|error| {
        format!("--restore-etcd: cannot use snapshot {}: {}", file.display(), chain(&error))
    })
}

/// Logs that the option has no effect on this node. No error: it may stay in the service file of every node.
pub(crate) fn warn_unused() {
    warn!(
        "--restore-etcd is ignored, because only the founders of a new cluster read it; \
         `musterctl etcd restore FILE` restores a running cluster"
    );
}

/// Persists the requested restore of a node that has promised nothing, before it can promise.
pub fn persist(
    state: &StateDir,
    promises: &BirthRecord,
    restore: Option<&EtcdRestoreSource>,
) -> Result<(), FatalError> {
    if !promises.is_uncommitted() {
        return Ok(());
    }
    let marker = StateDir::restore_in(state.path());
    match restore {
        Some(EtcdRestoreSource { digest, .. }) => muster_files::replace_if_changed(
            &marker,
            format!("{digest}\n{RAISED}\n").as_bytes(),
            muster_files::PRIVATE_MODE,
        )
        .map_err(|error| FatalError::state(state.path(), chain(&error), &error)),
        None => remove_marker(&marker).map_err(|error| {
            let problem = format!("cannot remove {}: {}", marker.display(), chain(&error));
            FatalError::state(state.path(), problem, &error)
        }),
    }
}

/// Returns the birth progress of a node that is no member by its membership file. Unreadable files
/// are an error: the node may have promised a birth.
fn birth_progress(dir: &Path) -> Result<BirthProgress, FatalError> {
    let Some((_, promises)) = identity::load(dir, false)? else { return Ok(BirthProgress::Free) };
    Ok(match promises.record.commitment {
        BirthCommitment::None => BirthProgress::Free,
        BirthCommitment::Promised(_) => BirthProgress::Promised,
        BirthCommitment::Born(_) | BirthCommitment::Joined(_) => BirthProgress::Member,
    })
}

/// Returns the digest in the marker file, and whether the revision is raised.
fn read(dir: &Path, marker: &Path) -> Result<Option<(SnapshotDigest, bool)>, FatalError> {
    let problem = |problem: String| FatalError::StateDir { path: dir.to_owned(), problem };
    match fs::read_to_string(marker) {
        // A later version may add lines.
        Ok(text) => parse_marker(&text).map(Some).map_err(|()| {
            problem(format!(
                "its file `{}` contains no SHA-256 of a snapshot; it is written atomically, so a \
                 power cut cannot explain this; restore the file",
                marker.file_name().unwrap_or_default().display()
            ))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(FatalError::state(
            dir,
            format!("cannot read {}: {error}", marker.display()),
            &error,
        )),
    }
}

fn parse_marker(text: &str) -> Result<(SnapshotDigest, bool), ()> {
    let mut lines = text.lines().map(str::trim);
    Ok((lines.next().unwrap_or_default().parse()?, lines.next() == Some(RAISED)))
}

fn remove_marker(marker: &Path) -> io::Result<()> {
    match fs::remove_file(marker) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        removed => removed?,
    }
    Ok(muster_files::sync_parent(marker)?)
}

impl EtcdRestoreSource {
    /// Refuses a backup whose Secrets the Kubernetes of this configuration could not read.
    pub(crate) fn check_secrets(&self, config: &NodeConfig) -> Result<(), FatalError> {
        let given = config.kubernetes.as_ref().and_then(|it| it.encryption_key.as_ref());
        let Some(key) = given.and_then(|text| text.expose().parse::<EncryptionKey>().ok()) else {
            return Ok(());
        };
        let names = [FIRST_ENCRYPTION_KEY.to_owned(), key.fingerprint()];
        let keys = names.map(|name| (name, key.expose_bytes()));
        check_secrets(&self.encrypted_samples, &keys).map_err(|error| {
            FatalError::Machine(format!(
                "--restore-etcd: {error}; set cluster.secretboxEncryptionSecret to the key that the old \
                 cluster had at the time of the snapshot"
            ))
        })
    }

    async fn restore_file(&self, etcd_dir: &EtcdDir, spec: &EtcdSpec) -> Result<(), String> {
        let Self { digest, raises_revision, .. } = *self;
        let missing = format!(
            "the founders agreed on the snapshot of SHA-256 {digest}, but this node has not \
             restored it; stop musterd and start it with `--restore-etcd FILE`, giving \
             the same file as on the other founders"
        );
        let Some(file) = self.file.clone() else { return Err(missing) };
        let (root, input) = (etcd_dir.root().to_owned(), etcd_dir.root().join("restore.snapshot"));
        let prepared = tokio::task::spawn_blocking(move || {
            muster_files::create_private_directory(&root).map_err(|error| chain(&error))?;
            let mut backup = open(&file, &root, ChecksumRule::Optional)?;
            if backup.digest != digest.0 {
                return Err(missing);
            }
            let revision = raises_revision.then_some(backup.contents.revision + REVISION_STEP);
            backup.write_snapshot(&input, revision).map_err(|error| chain(&error))?;
            Ok(input)
        });
        let input = prepared.await.map_err(|error| chain(&error))??;
        let restored = restore(etcd_dir, spec, Some(&input), None).await;
        tokio::fs::remove_file(&input).await.ok();
        restored.map_err(|error| chain(&error))?;
        info!(%digest, "etcd restored from the given snapshot");
        Ok(())
    }

    /// Restores a founder's first generation, unless that was done before. etcd must not start
    /// earlier. Does nothing for any other member, which gets its data from its peers.
    pub async fn run(&self, etcd_dir: &EtcdDir, spec: &EtcdSpec) -> Result<(), String> {
        let is_founder = spec.initial.state == InitialClusterState::New;
        if spec.generation == EtcdGeneration::FIRST && is_founder {
            match restore(etcd_dir, spec, None, None).await {
                // A crash came between the restore and the removal of the marker; or this member
                // has run before, and the snapshot was only for its first start.
                Ok(_) | Err(RestoreError::DataExists { .. }) => {}
                Err(RestoreError::NoFile) => self.restore_file(etcd_dir, spec).await?,
                Err(error) => return Err(chain(&error)),
            }
        } else {
            warn_unused();
        }
        let marker = self.marker.clone();
        let removed = tokio::task::spawn_blocking(move || remove_marker(&marker)).await;
        if let Ok(Err(error)) = removed {
            // Harmless: the next start finds that etcd has data.
            warn!(error = chain(&error), "cannot remove restore marker");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Option<SnapshotDigest> = Some(SnapshotDigest([1; 32]));
    const B: Option<SnapshotDigest> = Some(SnapshotDigest([2; 32]));

    #[test]
    fn a_free_node_begins_with_what_it_is_given_now() {
        let begin = |digest: Option<SnapshotDigest>| {
            digest.map_or(DesiredRestore::None, DesiredRestore::Restore)
        };
        for written in [None, A, B] {
            for given in [None, A, B] {
                assert_eq!(desired_restore(BirthProgress::Free, written, given), begin(given));
            }
        }
    }

    #[test]
    fn a_bound_founder_keeps_to_what_was_agreed_also_without_the_option() {
        for birth_progress in [BirthProgress::Promised, BirthProgress::Member] {
            assert_eq!(
                desired_restore(birth_progress, A, None),
                DesiredRestore::Restore(SnapshotDigest([1; 32]))
            );
            assert_eq!(
                desired_restore(birth_progress, A, A),
                DesiredRestore::Restore(SnapshotDigest([1; 32]))
            );
            let other = DesiredRestore::Mismatch(SnapshotDigest([1; 32]), SnapshotDigest([2; 32]));
            assert_eq!(desired_restore(birth_progress, A, B), other);
        }
    }

    #[test]
    fn a_promise_without_a_snapshot_is_not_changed_afterwards() {
        assert_eq!(desired_restore(BirthProgress::Promised, None, A), DesiredRestore::TooLate);
        assert_eq!(desired_restore(BirthProgress::Promised, None, None), DesiredRestore::None);
    }

    #[test]
    fn the_option_is_ignored_once_etcd_has_begun() {
        assert_eq!(desired_restore(BirthProgress::Member, None, A), DesiredRestore::None);
        assert_eq!(desired_restore(BirthProgress::Member, None, None), DesiredRestore::None);
        let dir = tempfile::tempdir().unwrap();
        let gone = dir.path().join("gone.db");
        let given = Some((gone.as_path(), ChecksumRule::Required));
        assert_eq!(check(dir.path(), given, true).unwrap(), None);
        check(dir.path(), given, false).unwrap_err();
    }

    /// A later version may write more lines.
    #[test]
    fn the_marker_is_read_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let marker = StateDir::restore_in(dir.path());
        let digest = SnapshotDigest([1; 32]);
        let sample =
            muster_compat::check("daemon/restore-etcd.txt", format!("{digest}\n").as_bytes());
        for text in [sample.clone(), [&sample[..], b"more\n"].concat()] {
            fs::write(&marker, text).unwrap();
            assert_eq!(read(dir.path(), &marker).unwrap(), Some((digest, false)));
        }
    }

    /// The node counted as free, so `--check` reported nothing, and any snapshot was accepted.
    #[test]
    fn damaged_promises_are_not_taken_for_none() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(&dir.path().join("state")).unwrap();
        identity::open(&state, false).unwrap();
        assert_eq!(check(state.path(), None, false).unwrap(), None);
        fs::write(state.path().join("birth"), "damaged").unwrap();
        let refused = check(state.path(), None, false).unwrap_err().to_string();
        assert!(refused.contains("birth"), "{refused}");
    }

    #[test]
    fn the_restore_is_persisted_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(&dir.path().join("state")).unwrap();
        let marker = StateDir::restore_in(state.path());
        let restore = EtcdRestoreSource {
            digest: SnapshotDigest([1; 32]),
            raises_revision: true,
            encrypted_samples: Vec::new(),
            file: None,
            marker: marker.clone(),
        };
        persist(&state, &BirthRecord::NEW, Some(&restore)).unwrap();
        // As a member, and without promises: only the marker file counts.
        assert_eq!(check(state.path(), None, true).unwrap(), Some(restore.clone()));
        assert_eq!(check(state.path(), None, false).unwrap(), None, "a free node restores nothing");
        persist(&state, &BirthRecord::NEW, None).unwrap();
        assert_eq!(check(state.path(), None, true).unwrap(), None);
        fs::write(&marker, "nonsense").unwrap();
        let refused = check(state.path(), None, true).unwrap_err().to_string();
        assert!(refused.contains("restore-etcd"), "{refused}");
        // The bug: a full disk ended the founder with code 78.
        fs::remove_dir_all(state.path()).unwrap();
        let failed = persist(&state, &BirthRecord::NEW, Some(&restore));
        assert!(matches!(failed, Err(FatalError::StateUnavailable { .. })), "{failed:?}");
    }
}
