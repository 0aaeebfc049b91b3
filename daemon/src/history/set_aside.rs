//! Moves data out of the way, and keeps them. They stay in the directory of their store, which may be a disk of its own.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result};
use muster_storage::SET_ASIDE;
use muster_units::units::etcd::dir::EtcdDir;

/// Directories that one store keeps. Each may be as large as etcd's database.
const KEPT: usize = 3;

/// Moves the data of every member of etcd. Their start records stay, so that none starts again as if it were new.
pub(super) fn etcd(store: &Path, time: &str) -> Result<PathBuf> {
    move_entries(store, time, EtcdDir::is_data)
}

/// Moves Raft's whole store.
pub(super) fn raft(store: &Path, time: &str) -> Result<PathBuf> {
    move_entries(store, time, |name| name != "lost+found" && !is_set_aside(name))
}

fn is_set_aside(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(SET_ASIDE.as_bytes())
}

/// Returns the directory that has them. A repetition completes it. Blocks.
fn move_entries(store: &Path, time: &str, moves: impl Fn(&OsStr) -> bool) -> Result<PathBuf> {
    let kept = store.join(format!("{SET_ASIDE}{time}"));
    let run = || -> io::Result<()> {
        muster_files::create_private_directory(store)?;
        let names = fs::read_dir(store)?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<OsString>>>()?;
        names.sort();
        if !names.iter().any(|name| moves(name)) {
            return Ok(());
        }
        muster_files::create_private_directory(&kept)?;
        for name in names.iter().filter(|name| moves(name)) {
            fs::rename(store.join(name), kept.join(name))?;
        }
        muster_files::sync_directory(&kept)?;
        muster_files::sync_directory(store)?;
        let earlier = names.iter().filter(|name| is_set_aside(name)).map(|name| store.join(name));
        earlier.filter(|path| *path != kept).rev().skip(KEPT - 1).try_for_each(fs::remove_dir_all)
    };
    run().with_context(|| format!("cannot move data to {}", kept.display()))?;
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_data_are_kept_and_the_start_records_stay() {
        let store = tempfile::tempdir().unwrap();
        fs::write(store.path().join("g0.started"), "").unwrap();
        for time in ["1", "2", "3", "4"] {
            fs::create_dir(store.path().join("g0")).unwrap();
            fs::write(store.path().join("g0/db"), time).unwrap();
            etcd(store.path(), time).unwrap();
        }
        // Neither a repetition nor a repair without data takes the place of any.
        etcd(store.path(), "4").unwrap();
        etcd(store.path(), "5").unwrap();
        let names = fs::read_dir(store.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.collect();
        names.sort();
        assert_eq!(names, ["g0.started", "set-aside-2", "set-aside-3", "set-aside-4"]);
        assert_eq!(fs::read_to_string(store.path().join("set-aside-2/g0/db")).unwrap(), "2");
    }
}
