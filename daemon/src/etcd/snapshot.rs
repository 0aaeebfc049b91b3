//! Saves etcd's data on this node's disk, unless that would leave too little space for etcd itself.

use std::path::{Path, PathBuf};

use muster_state::ClusterState;
use muster_types::NodeId;
use muster_units::units::etcd::client::snapshot::{self, SaveError, VerifiedSnapshot};
use muster_units::units::etcd::client::{AlarmKind, EtcdCallError, MemberClient};

use crate::pki::etcd_clients::{CreateEtcdClientError, EtcdClients};
use crate::process::clock;

/// Free space that a snapshot must leave on the disk.
#[derive(Debug, Clone, Copy)]
pub struct MinFreeSpace {
    /// As a multiple of the snapshot's size.
    pub copies: u64,
    /// In addition to that.
    pub bytes: u64,
}

/// The reserve of the snapshot before a rollout: etcd's growth, and a defragmentation.
pub const ROLLOUT_RESERVE: MinFreeSpace = MinFreeSpace { copies: 2, bytes: 0 };

/// Error of a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Client(#[from] CreateEtcdClientError),
    #[error(transparent)]
    Call(#[from] EtcdCallError),
    #[error("{0}")]
    NoSource(String),
    #[error("etcd has a CORRUPT alarm; see `musterctl etcd alarms`")]
    Corrupt,
    #[error("cannot inspect the disk of {}", path.display())]
    Disk { path: PathBuf, source: rustix::io::Errno },
    #[error("{} needs {needed} bytes of free space and has {free}", path.display())]
    Space { path: PathBuf, needed: u64, free: u64 },
    #[error(transparent)]
    Save(#[from] SaveError),
}

/// Returns this node's member, if its data may displace earlier snapshots: it has a majority, and does not differ from it.
pub(crate) async fn own_sound_member(
    clients: &mut EtcdClients,
    state: &ClusterState,
    me: &NodeId,
) -> Result<MemberClient, SnapshotError> {
    let member = clients.member(state, me, clock::now())?;
    member.get(b"health").await?;
    if member.alarms().await?.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
        return Err(SnapshotError::Corrupt);
    }
    Ok(member)
}

/// Saves and verifies a snapshot.
pub async fn save(
    member: &MemberClient,
    file: &Path,
    reserve: MinFreeSpace,
) -> Result<VerifiedSnapshot, SnapshotError> {
    check_space(member, file.parent().unwrap_or(file), reserve).await?;
    Ok(snapshot::save(member, file).await?)
}

/// Checks that a copy of the member's data in this directory leaves the reserve free.
pub(crate) async fn check_space(
    member: &MemberClient,
    directory: &Path,
    reserve: MinFreeSpace,
) -> Result<(), SnapshotError> {
    let size = member.status().await?.db_size;
    let needed = size.saturating_mul(1 + reserve.copies).saturating_add(reserve.bytes);
    let disk = rustix::fs::statvfs(directory)
        .map_err(|source| SnapshotError::Disk { path: directory.to_owned(), source })?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < needed {
        return Err(SnapshotError::Space { path: directory.to_owned(), needed, free });
    }
    Ok(())
}
