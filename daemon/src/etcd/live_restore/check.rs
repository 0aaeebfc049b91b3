//! Decides whether a backup fits this cluster, and with which revision it continues. Pure.

use muster_backup::{BackupContents, MissingSecretsKey, REVISION_STEP, check_secrets};
use muster_state::ClusterState;
use muster_types::UnixMillis;
use muster_units::units::ProgramVersion;

/// Reason why an intact backup is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnfitBackup {
    #[error(
        "the backup is of another cluster: none of its etcd members was ever one of this cluster; if that is \
         intended, or it is from before `musterd migrate`, add --allow-foreign"
    )]
    Foreign,
    #[error(
        "the backup cannot be used: {0}; take one from after the last `pki rotate secrets`, or restore it into a new \
         cluster: a backup with `musterctl init --from-backup`, a snapshot with its key as \
         cluster.secretboxEncryptionSecret and `musterctl etcd restore --allow-foreign`"
    )]
    Secrets(MissingSecretsKey),
    #[error(
        "the backup is of etcd {}.{}, and a node runs etcd {installed}; upgrade etcd first",
        written.major, written.minor
    )]
    Newer { written: ProgramVersion, installed: ProgramVersion },
}

/// Checks the origin of a backup.
pub(crate) fn check_origin(
    state: &ClusterState,
    backup: &BackupContents,
) -> Result<(), UnfitBackup> {
    let is_own = backup.peer_urls.iter().any(|url| state.is_own_peer_url(url));
    if is_own { Ok(()) } else { Err(UnfitBackup::Foreign) }
}

/// Checks that the cluster's etcd and API servers can read a backup.
pub(crate) fn check_readable(
    state: &ClusterState,
    backup: &BackupContents,
) -> Result<(), UnfitBackup> {
    let keys = state.encryption_keys().into_iter().map(|(name, key)| (name, key.expose_bytes()));
    check_secrets(&backup.encrypted_samples, &keys.collect::<Vec<_>>())
        .map_err(UnfitBackup::Secrets)?;
    let versions = state.members().filter_map(|member| member.etcd.as_ref()?.version.parse());
    let oldest: Option<ProgramVersion> = versions.min();
    match backup.etcd_version.parse::<ProgramVersion>().ok().zip(oldest) {
        Some((written, installed)) if written > installed => {
            Err(UnfitBackup::Newer { written, installed })
        }
        _ => Ok(()),
    }
}

/// Returns a revision above every one that a client has seen. Without the `present` one, it allows for the
/// raises of the bootstrap and of each recovery. A recovery reaches at least the clock's microseconds.
pub(super) fn next_revision(
    state: &ClusterState,
    backup: i64,
    present: Option<i64>,
    now: UnixMillis,
) -> i64 {
    let recoveries = i64::try_from(state.recoveries()).unwrap_or_default();
    let steps = if present.is_some() { 1 } else { 2 + recoveries };
    let present = present.or((recoveries > 0).then(|| now.as_millis().saturating_mul(1_000)));
    backup.max(state.restored_revision()).max(present.unwrap_or(0)) + steps * REVISION_STEP
}
