//! Replaces a member's log by that of a new cluster, as `etcdutl snapshot restore` writes it.
//!
//! That tool also gives the member a new id. The etcd plan would take that for the removal of the member, and
//! give up its data.

use std::fs;
use std::io;
use std::path::Path;

use muster_files::PRIVATE_MODE;
use muster_types::etcd::EtcdPeer;
use prost::Message;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{
    ENTRY, HARD_STATE, HardState, METADATA, Metadata, PREVIOUS_CRC, SNAPSHOT, SnapshotMarker,
    WalEnd, WalError, frames,
};

const FIRST_FILE: &str = "0000000000000000-0000000000000000.wal";

/// `raftpb.EntryConfChange`.
const CHANGE_OF_MEMBERS: i32 = 1;

/// `raftpb.ConfChangeAddNode`.
const ADD_VOTER: i32 = 0;

/// `raftpb.Entry` that changes the members.
#[derive(Clone, PartialEq, Message)]
struct ChangeEntry {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(uint64, required, tag = "2")]
    term: u64,
    #[prost(uint64, required, tag = "3")]
    index: u64,
    #[prost(message, required, tag = "4")]
    change: Change,
}

/// `raftpb.ConfChange`.
#[derive(Clone, PartialEq, Message)]
struct Change {
    #[prost(int32, required, tag = "2")]
    kind: i32,
    #[prost(uint64, required, tag = "3")]
    member_id: u64,
    /// etcd's `membership.Member`, in JSON.
    #[prost(string, required, tag = "4")]
    member: String,
}

impl WalEnd {
    /// Replaces the log in this data directory by one entry of this term, which makes the member the only one. A
    /// power cut leaves the old log or the new one. etcd must not run.
    pub(in crate::units::etcd) fn start_over(
        &self,
        data: &Path,
        own: &EtcdPeer,
        term: u64,
    ) -> Result<(), WalError> {
        let write = || {
            let old =
                self.records.metadata.ok_or_else(|| io::Error::other("it names no member"))?;
            // The new log does not say that the other members are removed. etcd refuses those of another cluster.
            let metadata = Metadata { member_id: old.member_id, cluster_id: rand::random() };
            replace_log(data, &first_file(metadata, own, term))?;
            remove_snapshots(&data.join("member/snap"))
        };
        write().map_err(|source| WalError { path: self.path.clone(), source })
    }
}

fn first_file(metadata: Metadata, own: &EtcdPeer, term: u64) -> Vec<u8> {
    let member_id = metadata.member_id;
    let member = serde_json::json!({ "id": member_id, "peerURLs": [own.url], "name": own.name });
    let change = Change { kind: ADD_VOTER, member_id, member: member.to_string() };
    let entry = ChangeEntry { kind: CHANGE_OF_MEMBERS, term, index: 1, change };
    let records = [
        (PREVIOUS_CRC, Vec::new()),
        (METADATA, metadata.encode_to_vec()),
        (SNAPSHOT, SnapshotMarker::default().encode_to_vec()),
        (ENTRY, entry.encode_to_vec()),
        (HARD_STATE, HardState { term, vote: 0, commit: 1 }.encode_to_vec()),
    ];
    frames(0, records)
}

/// Exchanges the directories: a member that is without a log for a moment would count as lost.
fn replace_log(data: &Path, file: &[u8]) -> io::Result<()> {
    let log = data.join("member/wal");
    let other = muster_files::temporary_path(&log);
    if other.try_exists()? {
        fs::remove_dir_all(&other)?;
    }
    muster_files::create_private_directory(&other)?;
    muster_files::replace(&other.join(FIRST_FILE), file, PRIVATE_MODE)?;
    renameat_with(CWD, &other, CWD, &log, RenameFlags::EXCHANGE)?;
    muster_files::sync_parent(&log)?;
    fs::remove_dir_all(&other)
}

/// Removes the Raft snapshots of the old log. etcd finds them by indices, which the new log uses again.
fn remove_snapshots(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.as_os_str().as_encoded_bytes();
        if name.ends_with(b".snap") || name.ends_with(b".snap.db") {
            fs::remove_file(path)?;
        }
    }
    Ok(muster_files::sync_directory(directory)?)
}
