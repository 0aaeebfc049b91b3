//! A removed control-plane node erases the cluster's keys, if its removal has ordered that. The file `removed` has the
//! order, so an interrupted erasure is repeated at the next start, and no node starts from a part of its state.

use std::path::Path;
use std::{fs, io};

use muster_files::PRIVATE_MODE;
use muster_state::command::DeclareDestroyed;
use muster_state::{AuditActor, ClusterState, Command};
use muster_types::NodeId;
use muster_units::units::etcd::dir::EtcdDir;
use tonic::Status;

use super::node_reset::shred;
use super::role_change::{entry_names, erase_unit_keys};
use crate::machine::kept_settings;
use crate::machine::state_dir::{REMOVED, StateDir};
use crate::process::fatal::FatalError;
use crate::raft::RaftGroup;
use crate::raft::grpc_status::unavailable;

/// First line of the file, until the cluster has the confirmation, and afterwards.
const ORDERED: &str = "erase-keys";
const CONFIRMED: &str = "erased";

/// Entries of the state directory that have keys, besides the stores.
const WITH_KEYS: [&str; 2] = ["before-migration", kept_settings::DIRECTORY];

/// Entries of etcd's directory that go, besides the data of the member.
const OF_ETCD: [&str; 2] = ["tls", "restore"];

/// Records the order. Blocks.
///
/// # Errors
/// [`FatalError::StateUnavailable`] on a full disk. The node then starts again, and gets the order again.
pub(super) fn order(state_dir: &Path) -> Result<(), FatalError> {
    write(state_dir, ORDERED).map_err(|error| {
        FatalError::state(state_dir, format!("cannot begin to erase the keys: {error}"), &error)
    })
}

/// Returns true from the order until [`finish`]. Later lines are ignored.
pub(crate) fn is_ordered(state_dir: &Path) -> io::Result<bool> {
    match fs::read_to_string(state_dir.join(REMOVED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        read => Ok(read?.lines().next() == Some(ORDERED)),
    }
}

pub(crate) fn finish(state_dir: &Path) -> io::Result<()> {
    write(state_dir, CONFIRMED)
}

fn write(state_dir: &Path, line: &str) -> io::Result<()> {
    let text = format!("{line}\n");
    Ok(muster_files::replace(&state_dir.join(REMOVED), text.as_bytes(), PRIVATE_MODE)?)
}

/// Erases Muster's copies of the keys, and the member of etcd. Unlike a demotion, it leaves backups, data that were set
/// aside and an admin's files: no other node may have them. Continues after a failure. Blocks.
pub(crate) fn erase(state_dir: &Path) -> io::Result<()> {
    let raft = erase_entries(&state_dir.join("raft"), |name| name != "lost+found");
    let is_of_member = |name: &str| OF_ETCD.contains(&name) || EtcdDir::is_data(name.as_ref());
    let etcd = erase_entries(&StateDir::etcd_in(state_dir), is_of_member);
    let others = erase_entries(state_dir, |name| WITH_KEYS.contains(&name));
    raft.and(etcd).and(others).and(erase_unit_keys(state_dir))
}

fn erase_entries(directory: &Path, goes: impl Fn(&str) -> bool) -> io::Result<()> {
    let names = entry_names(directory)?;
    let kept: Vec<_> = names.iter().map(String::as_str).filter(|name| !goes(name)).collect();
    shred(directory, &kept)
}

/// On a control-plane node: records the confirmation of a removed node. Only one that got the order is believed.
pub(crate) async fn record(
    group: &RaftGroup,
    state: &ClusterState,
    node: NodeId,
) -> Result<(), Status> {
    if state.member(&node).is_some() {
        // This node may not have applied the removal yet.
        return Err(Status::unavailable(""));
    }
    if !state.must_erase_keys(&node) {
        return Err(Status::permission_denied(""));
    }
    if !state.is_key_holder(&node) {
        return Ok(());
    }
    let command = Command::DeclareDestroyed(DeclareDestroyed { node, by: AuditActor::Node(node) });
    let outcome = group.propose(command).await.map_err(|error| unavailable(&error))?;
    outcome.into_result().map(drop).map_err(|refusal| Status::failed_precondition(refusal.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_go_and_data_that_no_other_node_may_have_stay() {
        let root = tempfile::tempdir().unwrap();
        let state = root.path();
        let erased = [
            "raft/data/db",
            "raft/set-aside-1/data/db",
            "etcd/tls/server.key",
            "etcd/g0/wal",
            "before-migration/raft/db",
        ];
        let kept = ["backup.db", "snapshots/1.db", "etcd/set-aside/db", "etcd/set-aside-1/g0/db"];
        for file in erased.iter().chain(&kept) {
            fs::create_dir_all(state.join(file).parent().unwrap()).unwrap();
            fs::write(state.join(file), "1").unwrap();
        }
        assert!(!is_ordered(state).unwrap());
        order(state).unwrap();
        erase(state).unwrap();
        assert_eq!(erased.map(|file| state.join(file).exists()), [false; 5]);
        assert_eq!(kept.map(|file| fs::read(state.join(file)).unwrap()), [b"1"; 4]);
        assert!(is_ordered(state).unwrap(), "a power cut repeats it");
        finish(state).unwrap();
        assert!(!is_ordered(state).unwrap());
        assert!(matches!(StateDir::check(state), Err(FatalError::Removed(_))));
    }
}
