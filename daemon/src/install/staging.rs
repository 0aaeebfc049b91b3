//! Changes of files that are prepared first and take effect together. A full disk shows during the preparation, and
//! dropping it leaves the machine as it was.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use muster_files::{PendingFile, parent, sync_parent, temporary_path};
use rustix::fs::{CWD, RenameFlags, renameat_with};

/// Mode of directories and programs that every user needs.
pub(super) const PUBLIC_MODE: u32 = 0o755;

#[derive(Default)]
pub(super) struct StagedChanges {
    files: Vec<PendingFile>,
    removals: Vec<PathBuf>,
    /// Directories that are replaced by the one at their temporary path.
    trees: Vec<PathBuf>,
    /// New directories, parents first.
    created: Vec<PathBuf>,
}

impl StagedChanges {
    /// Creates a directory and its parents, unless it exists.
    pub(super) fn directory(&mut self, path: &Path, mode: u32) -> io::Result<()> {
        if !path.exists() {
            self.directory(parent(path), PUBLIC_MODE)?;
            fs::create_dir(path).map_err(at(path))?;
            self.created.push(path.to_owned());
            fs::set_permissions(path, Permissions::from_mode(mode)).map_err(at(path))?;
        }
        Ok(())
    }

    /// Prepares the content of a file, or with `None` its removal. Returns false if it is so already.
    pub(super) fn file(&mut self, path: &Path, text: Option<&str>, mode: u32) -> io::Result<bool> {
        let Some(text) = text else {
            self.removals.extend(path.exists().then(|| path.to_owned()));
            return Ok(path.exists());
        };
        let is_equal = fs::read(path).is_ok_and(|found| found == text.as_bytes());
        let me = rustix::process::geteuid().as_raw();
        let has_mode = |found: fs::Metadata| found.mode() & 0o777 == mode && found.uid() == me;
        if !is_equal || !path.metadata().is_ok_and(has_mode) {
            self.directory(parent(path), PUBLIC_MODE)?;
            let mut file = PendingFile::create(path, mode)?;
            file.write(text.as_bytes())?;
            file.handle()?.sync_all().map_err(at(path))?;
            self.files.push(file);
        }
        Ok(!is_equal)
    }

    /// Prepares the replacement of a directory. Returns the path at which the caller builds the new one.
    pub(super) fn tree(&mut self, path: &Path) -> io::Result<PathBuf> {
        self.directory(parent(path), PUBLIC_MODE)?;
        let temporary = temporary_path(path);
        ignore_missing(fs::remove_dir_all(&temporary)).map_err(at(&temporary))?;
        self.trees.push(path.to_owned());
        Ok(temporary)
    }

    pub(super) fn commit(mut self) -> io::Result<()> {
        for path in &self.trees {
            let flags = if path.exists() { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
            renameat_with(CWD, temporary_path(path), CWD, path, flags)
                .map_err(|error| at(path)(error.into()))?;
            sync_parent(path)?;
        }
        self.files.drain(..).try_for_each(PendingFile::commit)?;
        self.removals.iter().try_for_each(|path| fs::remove_file(path).map_err(at(path)))?;
        self.created.drain(..).try_for_each(|path| Ok(sync_parent(&path)?))
    }
}

impl Drop for StagedChanges {
    /// The next run removes what cannot be removed now.
    fn drop(&mut self) {
        self.files.clear();
        for path in &self.trees {
            fs::remove_dir_all(temporary_path(path)).ok();
        }
        for path in self.created.iter().rev() {
            fs::remove_dir(path).ok();
        }
    }
}

/// Returns a function that adds the path to an error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(super) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_remains_without_a_commit() {
        let root = tempfile::tempdir().unwrap();
        let (file, tree) = (root.path().join("a/b/file"), root.path().join("c/tree"));
        let stage = |text| {
            let mut changes = StagedChanges::default();
            let is_changed = changes.file(&file, Some("text"), 0o600).unwrap();
            let new = changes.tree(&tree).unwrap();
            fs::create_dir_all(new.join(text)).unwrap();
            (changes, is_changed)
        };
        drop(stage("old"));
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        stage("old").0.commit().unwrap();
        let (changes, is_changed) = stage("new");
        changes.commit().unwrap();
        assert!(!is_changed && tree.join("new").exists() && !tree.join("old").exists());
        assert!(!temporary_path(&tree).exists());
    }
}
