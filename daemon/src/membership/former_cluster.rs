//! How this machine leaves a cluster that has given way. The file `give-way` orders it and blocks the start, so a move that is
//! interrupted is repeated. Once the state is set aside, that file becomes `rejoin`, with which a new identity joins.
//!
//! Both clusters have the token and the imported keys of one file, and any machine may become a worker. So only data is set
//! aside. Every key is deleted, and so is Raft's store, which has the token's verifier and the keys of the CAs.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use muster_files::PRIVATE_MODE;
use muster_pki::Zeroizing;
use muster_state::codec;
use muster_types::error::chain;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::referral::Referral;
use super::{node_reset, role_change};
use crate::machine::state_dir::{FORMER_CLUSTERS, GIVE_WAY, REJOIN, SNAPSHOTS, StateDir};
use crate::process::fatal::FatalError;
use crate::status::StatusWriter;

/// Entries of the state directory that are set aside, besides etcd's data.
const SET_ASIDE: [&str; 3] = ["membership.json", "birth", SNAPSHOTS];

/// Entries that stay, besides those that a reset keeps: the images, and the files of the drivers.
const STAYING: [&str; 5] = [GIVE_WAY, FORMER_CLUSTERS, "kubernetes", "bootc-target", "flatcar"];

/// Interval of the check whether the new membership is on the disk.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Records the order, and stops the member's tasks and its pods. `musterd` then calls [`set_aside`].
pub(crate) async fn leave(
    state_dir: &Path,
    referral: &Referral,
    status: &StatusWriter,
) -> Result<(), FatalError> {
    let (path, bytes) = (state_dir.join(GIVE_WAY), Zeroizing::new(codec::encode(referral)));
    let written = spawn_blocking(move || muster_files::replace(&path, &bytes, PRIVATE_MODE)).await;
    written.map_err(|_| FatalError::TaskPanicked("give-way"))?.map_err(|error| {
        FatalError::state(state_dir, format!("cannot leave the cluster: {}", chain(&error)), &error)
    })?;
    warn!(cluster = %referral.cluster, "this node's cluster has given way; it joins the other one");
    status.set_removed();
    Ok(())
}

/// Returns true if this machine has yet to set its state aside.
pub fn is_leaving(state_dir: &Path) -> bool {
    state_dir.join(GIVE_WAY).exists()
}

/// Returns the referral of a machine that has set its state aside, and has not joined yet. Blocks.
pub(crate) fn pending_referral(state_dir: &Path) -> Result<Option<Referral>, FatalError> {
    match read(&state_dir.join(REJOIN)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| {
            let problem = format!("cannot read its file `{REJOIN}`: {error}; delete that file");
            FatalError::state(state_dir, problem, &error)
        }),
    }
}

fn read(path: &Path) -> io::Result<Referral> {
    codec::decode(&Zeroizing::new(fs::read(path)?), "referral").map_err(io::Error::other)
}

/// Carries out the order. `in_use` has the files that `node.yaml` names. Blocks.
pub(crate) fn set_aside(state_dir: &Path, in_use: Vec<PathBuf>) -> Result<(), FatalError> {
    // Another user may have put the order there.
    StateDir::check_layout(state_dir)?;
    let _lock = StateDir::lock(state_dir)?;
    let aside = replace_state(state_dir, in_use).map_err(|error| FatalError::StateUnavailable {
        path: state_dir.to_owned(),
        problem: format!("cannot set the former cluster's state aside: {}", chain(&error)),
    })?;
    info!(path = %aside.display(), "the former cluster's state is set aside; starting as a new node");
    Ok(())
}

/// Each step can be repeated after any later one.
fn replace_state(state_dir: &Path, mut in_use: Vec<PathBuf>) -> io::Result<PathBuf> {
    let order = state_dir.join(GIVE_WAY);
    let aside = state_dir.join(FORMER_CLUSTERS).join(read(&order)?.cluster.short());
    muster_files::create_private_directory(&state_dir.join(FORMER_CLUSTERS))?;
    muster_files::create_private_directory(&aside)?;
    muster_files::create_private_directory(&aside.join("etcd"))?;
    let etcd = role_change::entry_names(&StateDir::etcd_in(state_dir))?;
    let etcd = etcd.iter().filter(|name| is_etcd_data(name)).map(|name| format!("etcd/{name}"));
    for name in SET_ASIDE.map(str::to_owned).into_iter().chain(etcd) {
        move_or_copy(&state_dir.join(&name), &aside.join(&name))?;
    }
    muster_files::sync_tree(&aside)?;

    in_use.extend(node_reset::KEPT.into_iter().chain(STAYING).map(|name| state_dir.join(name)));
    role_change::erase_for_demotion(state_dir, &in_use)?;
    role_change::erase_unit_keys(state_dir)?;
    node_reset::empty_kubelet_dir(state_dir)?;
    node_reset::forget_feature_level(state_dir)?;
    // Inside the bootstrap window, the same machines would found a cluster again.
    muster_files::replace(&state_dir.join(node_reset::JOIN_ONLY), b"", PRIVATE_MODE)?;
    muster_files::rename_into_place(&order, &state_dir.join(REJOIN))?;
    Ok(aside)
}

/// Returns true for the data directory of a generation, such as `g0`.
fn is_etcd_data(name: &str) -> bool {
    name.strip_prefix('g').is_some_and(|number| number.parse::<u64>().is_ok())
}

/// What is on a disk of its own is copied, and erased with the rest.
fn move_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let Err(error) = fs::rename(from, to) else { return Ok(()) };
    match error.kind() {
        ErrorKind::NotFound => Ok(()),
        ErrorKind::CrossesDevices | ErrorKind::ResourceBusy | ErrorKind::DirectoryNotEmpty => {
            copy_tree(from, to)
        }
        _ => Err(error),
    }
}

/// Changes no file in `to`: an earlier attempt may have overwritten or deleted a part of `from`.
fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let kind = fs::symlink_metadata(from)?.file_type();
    if kind.is_file() && !to.try_exists()? {
        let incomplete = muster_files::temporary_path(to);
        fs::copy(from, &incomplete)?;
        fs::File::open(&incomplete)?.sync_all()?;
        fs::rename(incomplete, to)?;
    } else if kind.is_dir() {
        muster_files::create_private_directory(to)?;
        for name in role_change::entry_names(from)? {
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

/// Deletes the referral, which proves the token, once this member's membership is on its disk. Returns after `stop`.
pub(crate) async fn delete_referral(state_dir: PathBuf, stop: CancellationToken) {
    let (referral, membership) = (state_dir.join(REJOIN), StateDir::membership_in(&state_dir));
    let delete = async {
        while tokio::fs::try_exists(&referral).await? {
            if tokio::fs::try_exists(&membership).await? {
                // The membership's name must outlast the referral.
                tokio::fs::File::open(&state_dir).await?.sync_all().await?;
                return tokio::fs::remove_file(&referral).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    if let Some(Err(error)) = stop.run_until_cancelled(delete).await {
        warn!(error = chain(&error), path = %referral.display(), "cannot delete a secret; the next start tries again");
    }
    stop.cancelled().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::referral::tests::referral;

    const DATA: [&str; 4] =
        ["membership.json", "birth", "etcd/g0/member/snap/db", "snapshots/1.db"];
    const KEYS: [&str; 6] = [
        "identity.key",
        "kubelet.json",
        "raft/data/db",
        "etcd/tls/peer.key",
        "unit-settings/kubelet",
        "raft.old/data/db",
    ];
    const OF_MACHINE: [&str; 3] = ["slots/a/musterd", "log/musterd.log", "node.yaml"];

    #[test]
    fn the_order_is_read_as_it_was_written() {
        let sample = muster_compat::check("node/give-way.hex", &codec::encode(&referral()));
        assert_eq!(codec::decode::<Referral>(&sample, "referral").unwrap(), referral());
    }

    #[test]
    fn data_is_set_aside_and_keys_are_deleted_also_after_an_interruption() {
        let root = tempfile::tempdir().unwrap();
        let state = root.path().join("state");
        drop(StateDir::open(&state).unwrap());
        for file in [&DATA[..], &KEYS, &OF_MACHINE].concat() {
            fs::create_dir_all(state.join(file).parent().unwrap()).unwrap();
            fs::write(state.join(file), "1").unwrap();
        }
        let aside = state.join(FORMER_CLUSTERS).join(referral().cluster.short());
        fs::write(state.join(GIVE_WAY), codec::encode(&referral())).unwrap();
        for _ in 0..2 {
            assert!(is_leaving(&state) && StateDir::check(&state).is_err());
            set_aside(&state, vec![state.join("node.yaml")]).unwrap();
            StateDir::check(&state).unwrap();
            assert_eq!(DATA.map(|file| aside.join(file).exists()), [true; 4]);
            assert_eq!(DATA.map(|file| state.join(file).exists()), [false; 4]);
            assert_eq!(
                KEYS.map(|key| state.join(key).exists() || aside.join(key).exists()),
                [false; 6]
            );
            assert_eq!(OF_MACHINE.map(|file| state.join(file).exists()), [true; 3]);
            assert!(node_reset::was_reset(&state, &referral().token));
            assert_eq!(pending_referral(&state).unwrap(), Some(referral()));
            // A power cut loses the last step.
            fs::rename(state.join(REJOIN), state.join(GIVE_WAY)).unwrap();
        }
    }

    #[test]
    fn a_second_copy_keeps_what_was_erased_after_the_first() {
        let root = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| root.path().join(name));
        fs::create_dir_all(from.join("wal")).unwrap();
        for file in ["db", "wal/0"] {
            fs::write(from.join(file), file).unwrap();
        }
        copy_tree(&from, &to).unwrap();
        fs::remove_file(from.join("db")).unwrap();
        move_or_copy(&from, &to).unwrap();
        for file in ["db", "wal/0"] {
            assert_eq!(fs::read_to_string(to.join(file)).unwrap(), file);
        }
    }
}
