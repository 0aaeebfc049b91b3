//! This node's promotion or demotion. A process keeps its role. When the directory has another one, `musterd` restarts, and
//! its start prepares the state directory. The membership file records that last, so an interrupted change is repeated.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use muster_config::NodeConfig;
use muster_storage::StoreIdentity;
use muster_transport::endpoint::ClusterTrust;
use muster_types::error::chain;
use muster_types::{NodeId, Role};
use tokio::sync::watch;
use tracing::{info, warn};

use super::node_reset::shred;
use crate::machine::membership_file::NodeMembership;
use crate::machine::node_paths::config_dir;
use crate::machine::state_dir::{StateDir, WORKER_ENTRIES};
use crate::process::fatal::FatalError;

/// The directories of Raft and etcd. They stay, because each may be a disk of its own, or a link to one.
const STORES: [&str; 2] = ["raft", "etcd"];

/// Returns once the cluster has given this node another role than `own`.
pub async fn wait(mut trust: watch::Receiver<Arc<ClusterTrust>>, me: NodeId, own: Role) {
    let has_changed =
        |trust: &Arc<ClusterTrust>| trust.directory.get(&me).is_some_and(|it| it.role != own);
    if trust.wait_for(has_changed).await.is_err() {
        return std::future::pending().await;
    }
    info!(former = %own, "the cluster has given this node another role; restarting musterd");
}

/// Prepares the state directory for the role in `config`, unless it is prepared. Blocks.
pub fn prepare(
    state: &StateDir,
    membership: &mut NodeMembership,
    me: NodeId,
    config: &NodeConfig,
    config_file: &Path,
) -> Result<(), FatalError> {
    let role = config.role;
    if membership.role == role {
        return Ok(());
    }
    let failed = |error: &(dyn std::error::Error + 'static)| {
        let (path, problem) = (state.path().to_owned(), chain(error));
        FatalError::StateUnavailable {
            path,
            problem: format!("cannot become a {role} node: {problem}"),
        }
    };
    crate::process::left_units::stop_unclaimed();
    let in_use = paths_in_use(state.path(), config, config_file);
    if role == Role::ControlPlane {
        erase_for_promotion(state.path(), &in_use).map_err(|error| failed(&error))?;
        let identity = StoreIdentity { node: me, cluster: membership.cluster_id };
        muster_storage::create(&state.raft(), &identity, muster_storage::SLED)
            .map_err(|error| failed(&error))?;
    } else {
        let erased = erase_for_demotion(state.path(), &in_use);
        erased.and(erase_unit_keys(state.path())).map_err(|error| failed(&error))?;
    }
    (membership.role, membership.role_since) = (role, Some(membership.roles_version));
    membership.save(&state.membership()).map_err(|error| failed(&error))?;
    info!(%role, "the state directory is prepared for the new role");
    Ok(())
}

/// Returns the files that the node goes on using. An admin may have put them into the state directory under any name.
fn paths_in_use(state_dir: &Path, config: &NodeConfig, config_file: &Path) -> Vec<PathBuf> {
    let mut paths = WORKER_ENTRIES.map(|name| state_dir.join(name)).to_vec();
    paths.extend(paths_of_config(config, config_file));
    paths
}

/// Returns `node.yaml`, its hooks, and the files that it names.
pub(crate) fn paths_of_config(config: &NodeConfig, config_file: &Path) -> Vec<PathBuf> {
    let mut paths = vec![config_file.to_owned()];
    paths.extend(["driver", "checks"].map(|hook| config_dir(config_file).join(hook)));
    paths.extend(config.audit.file.iter().flat_map(|file| with_rotated_copies(file)));
    paths.extend(config.etcd.binary.clone());
    if let Some(kubernetes) = &config.kubernetes {
        paths.push(kubernetes.binaries.clone());
        paths.extend(kubernetes.cri_socket.clone());
    }
    paths
}

/// Returns a file, and those beside it that have its name with a further ending.
fn with_rotated_copies(file: &Path) -> Vec<PathBuf> {
    let prefix = format!("{}.", file.file_name().unwrap_or_default().display());
    // If it cannot be listed, the erasure fails too, or it is another directory.
    let beside = file.parent().and_then(|directory| entry_names(directory).ok());
    let copies = beside.into_iter().flatten().filter(|name| name.starts_with(&prefix));
    copies.map(|name| file.with_file_name(name)).chain([file.to_owned()]).collect()
}

/// Returns the entries of a directory that lead to one of these paths, as it is written or through its links.
fn entries_leading_to(directory: &Path, paths: &[PathBuf]) -> Vec<String> {
    let resolve = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let real_directory = resolve(directory);
    let mut needed = Vec::new();
    for path in paths {
        let real_path = resolve(path);
        let below = [path.strip_prefix(directory), real_path.strip_prefix(&real_directory)];
        let first = below.into_iter().flatten().filter_map(|below| below.iter().next()?.to_str());
        needed.extend(first.map(str::to_owned));
    }
    needed
}

pub(super) fn entry_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Erases the content of a directory, except for what leads to `in_use`. Returns once that is on the disk.
fn keep_only(directory: &Path, in_use: &[PathBuf]) -> io::Result<()> {
    let kept = entries_leading_to(directory, in_use);
    let kept: Vec<_> = kept.iter().map(String::as_str).chain(["lost+found"]).collect();
    shred(directory, &kept)?;
    for name in entry_names(directory)?.iter().filter(|name| !kept.contains(&name.as_str())) {
        let path = directory.join(name);
        warn!(path = %path.display(), "a mount is not erased; it may have data of the control plane");
    }
    Ok(())
}

/// Empties the directories of Raft and etcd, also if they are disks of their own. Continues after a failure.
fn empty_stores(state_dir: &Path, in_use: &[PathBuf]) -> io::Result<()> {
    let [raft, etcd] = STORES.map(|name| keep_only(&state_dir.join(name), in_use));
    raft.and(etcd)
}

/// A new control-plane node begins without votes and without data.
fn erase_for_promotion(state_dir: &Path, in_use: &[PathBuf]) -> io::Result<()> {
    // A machine that was to found a cluster from a snapshot has this order.
    match fs::remove_file(StateDir::restore_in(state_dir)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => muster_files::sync_directory(state_dir)?,
    }
    empty_stores(state_dir, in_use)
}

/// Deletes all that a worker does not use. Copies of the keys and of etcd's data have many names, and some are an admin's.
pub(super) fn erase_for_demotion(state_dir: &Path, in_use: &[PathBuf]) -> io::Result<()> {
    let emptied = empty_stores(state_dir, in_use);
    let stores = STORES.map(|name| state_dir.join(name));
    emptied.and(keep_only(state_dir, &[in_use, &stores].concat()))
}

/// Deletes the keys of the control plane's units, which are outside of the state directory.
pub(super) fn erase_unit_keys(state_dir: &Path) -> io::Result<()> {
    if !StateDir::kubernetes_in(state_dir).exists() {
        return Ok(());
    }
    muster_kubernetes::units::control_plane_directories()
        .try_for_each(|directory| shred(directory.as_ref(), &[]))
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

    fn existing<'a>(root: &Path, files: &[&'a str]) -> Vec<&'a str> {
        files.iter().copied().filter(|file| root.join(file).exists()).collect()
    }

    #[test]
    fn a_demotion_keeps_what_a_worker_uses_and_follows_only_the_links_of_the_stores() {
        let root = tempfile::tempdir().unwrap();
        let (root, state) = (root.path(), root.path().join("state"));
        let erased = [
            "state/raft/data/db",
            "state/raft.old/data/db",
            "state/etcd-before-recovery.snapshot",
            "state/before-migration/raft/data/db",
            "state/my-copy.db",
            "disk/g0/wal",
        ];
        let kept = [
            "state/identity.key",
            "state/slots/a/musterd",
            "state/audit.jsonl",
            "state/audit.jsonl.1",
            "disk/images/containerd/layer",
            "state/data/releases/a",
            "backups/1.db",
        ];
        create(root, &[&erased[..], &kept].concat());
        symlink(root.join("disk"), state.join("etcd")).unwrap();
        symlink(root.join("disk/images"), state.join("kubernetes")).unwrap();
        symlink("data/releases", state.join("releases")).unwrap();
        for link in ["snapshots", "raft/link"] {
            symlink(root.join("backups"), state.join(link)).unwrap();
        }
        let mut in_use = WORKER_ENTRIES.map(|name| state.join(name)).to_vec();
        in_use.extend(with_rotated_copies(&state.join("audit.jsonl")));
        // After a power cut it is repeated.
        for _ in 0..2 {
            erase_for_demotion(&state, &in_use).unwrap();
            assert_eq!(existing(root, &erased), [""; 0]);
            assert_eq!(existing(root, &kept), kept);
            assert!(state.join("etcd").is_dir() && state.join("releases/a").exists());
        }
    }

    #[test]
    fn a_promotion_deletes_only_the_stores_and_the_order_to_restore() {
        let root = tempfile::tempdir().unwrap();
        let files = ["raft/data/db", "etcd/g0/wal", "restore-etcd", "notes.txt"];
        create(root.path(), &files);
        erase_for_promotion(root.path(), &[]).unwrap();
        assert_eq!(existing(root.path(), &files), ["notes.txt"]);
    }
}
