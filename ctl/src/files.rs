//! Private files of a user, written atomically: each is either complete or absent.
//!
//! `muster_files` does the writing. This module adds the errors for a user, and sets of files. Knows no file's
//! content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use muster_files::concurrent::TemporaryFile;
use muster_files::{PRIVATE_MODE, WriteError, parent};

/// Bytes of a file with keys of age.
pub(crate) const MAX_KEY_FILE: usize = 64 << 10;

/// Error of a file operation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error("{} already exists; nothing was written\ntry: remove it, or use another path", .0.display())]
    Exists(PathBuf),
    #[error(
        "{} is a device or a pipe, not a regular file; nothing was written\n\
         try: a path of a new file, or `-` for standard output where the command takes it",
        .0.display()
    )]
    NotRegular(PathBuf),
    #[error("the directory {} does not exist; nothing was written", .0.display())]
    NoDirectory(PathBuf),
    #[error(transparent)]
    CreateDirectory(#[from] WriteError),
    #[error("cannot write {}", .0.display())]
    Write(PathBuf, #[source] io::Error),
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error(
        "{} is too large: {}more than {max} bytes",
        path.display(), size.map_or_default(|size| format!("it has {size} bytes, which is "))
    )]
    TooLarge { path: PathBuf, size: Option<usize>, max: usize },
    #[error("cannot remove {}", .0.display())]
    Remove(PathBuf, #[source] io::Error),
    /// One of several files could not be written, and some of the others could not be removed again.
    #[error(
        "write {} ({why})\n\
         files that were written before it and could not be removed: {}\n\
         try: remove them, then run the command again",
        target.display(),
        list(left)
    )]
    LeftBehind { target: PathBuf, why: String, left: Vec<PathBuf> },
}

impl FileError {
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Read(_, error) if error.kind() == io::ErrorKind::NotFound)
    }
}

const STDIN: &str = "the standard input";

/// Creates a directory and its parents, with access for this user only.
pub(crate) fn create_private_directory(path: &Path) -> Result<(), FileError> {
    Ok(muster_files::create_private_directory(path)?)
}

/// Copies the files below a directory into one that only this user can enter.
pub(crate) fn copy_directory(from: &Path, to: &Path) -> Result<(), FileError> {
    create_private_directory(to)?;
    for entry in from.read_dir().map_err(|error| FileError::Read(from.to_owned(), error))? {
        let entry = entry.map_err(|error| FileError::Read(from.to_owned(), error))?;
        let (path, copy) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            copy_directory(&path, &copy)?;
        } else {
            fs::copy(path, &copy).map_err(|error| FileError::Write(copy, error))?;
        }
    }
    Ok(())
}

/// Reads a text file of at most `max` bytes.
pub(crate) fn read(path: &Path, max: usize) -> Result<zeroize::Zeroizing<String>, FileError> {
    decode(&read_bytes(Some(path), max)?, path)
}

/// Like [`read`], for the standard input.
pub(crate) fn read_stdin(max: usize) -> Result<zeroize::Zeroizing<String>, FileError> {
    decode(&read_bytes(None, max)?, Path::new(STDIN))
}

fn decode(bytes: &[u8], path: &Path) -> Result<zeroize::Zeroizing<String>, FileError> {
    let text = muster_config::decode_text(bytes).map(zeroize::Zeroizing::new);
    text.map_err(|error| FileError::Read(path.to_owned(), error.into()))
}

/// Reads at most `max` bytes of a file, or of the standard input.
pub(crate) fn read_bytes(
    path: Option<&Path>,
    max: usize,
) -> Result<zeroize::Zeroizing<Vec<u8>>, FileError> {
    let Some(path) = path else { return read_from(io::stdin(), None, Path::new(STDIN), max) };
    let file = File::open(path).map_err(|error| FileError::Read(path.to_owned(), error))?;
    let size = file.metadata().ok().and_then(|found| usize::try_from(found.len()).ok());
    read_from(file, size, path, max)
}

/// Reads an input whose `size` in bytes may be known. `path` is its name in errors.
fn read_from(
    file: impl Read,
    size: Option<usize>,
    path: &Path,
    max: usize,
) -> Result<zeroize::Zeroizing<Vec<u8>>, FileError> {
    let failed = |e| FileError::Read(path.to_owned(), e);
    let limit = u64::try_from(max).unwrap_or(u64::MAX).saturating_add(1);
    // A buffer that grows leaves copies of a secret behind. A pipe has no size.
    let capacity = size.filter(|size| *size > 0).unwrap_or(64 << 10).min(max);
    let mut bytes = zeroize::Zeroizing::new(Vec::with_capacity(capacity));
    file.take(limit).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() > max {
        let size = size.filter(|size| *size > max);
        return Err(FileError::TooLarge { path: path.to_owned(), size, max });
    }
    Ok(bytes)
}

/// A file being written, until [`PendingUserFile::commit`].
pub(crate) struct PendingUserFile {
    file: TemporaryFile,
    target: PathBuf,
}

impl PendingUserFile {
    /// Creates the temporary file with mode 0600. Fails if the target exists.
    pub(crate) fn create(target: &Path) -> Result<Self, FileError> {
        if target.symlink_metadata().is_ok() {
            let is_special = target.metadata().is_ok_and(|m| !m.is_file() && !m.is_dir());
            let error = if is_special { FileError::NotRegular } else { FileError::Exists };
            return Err(error(target.to_owned()));
        }
        Self::create_temporary(target)
    }

    /// Creates the temporary file with mode 0600, for [`Self::replace`].
    pub(crate) fn create_temporary(target: &Path) -> Result<Self, FileError> {
        let file = TemporaryFile::next_to(target).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => FileError::NoDirectory(parent(target).to_owned()),
            // The error's own text has the temporary name.
            kind => FileError::Write(target.to_owned(), kind.into()),
        })?;
        Ok(Self { file, target: target.to_owned() })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), FileError> {
        self.file.as_file().write_all(bytes).map_err(|e| FileError::Write(self.target.clone(), e))
    }

    /// Lets everybody read the file, which has no secret.
    pub(crate) fn public(self) -> Result<Self, FileError> {
        let opened = self.as_file().set_permissions(fs::Permissions::from_mode(0o644));
        opened.map_err(|error| FileError::Write(self.target.clone(), error))?;
        Ok(self)
    }

    /// Syncs the file and renames it to its target. Fails if the target exists by now.
    pub(crate) fn commit(self) -> Result<(), FileError> {
        let target = self.target.clone();
        self.persist().map_err(|error| create_error(target, error))
    }

    fn persist(self) -> io::Result<()> {
        self.file.commit_new(&self.target)
    }

    /// Returns the temporary file, for a writer that needs one.
    pub(crate) fn as_file(&self) -> &File {
        self.file.as_file()
    }

    /// Syncs the file and renames it to its target, in place of an existing file.
    pub(crate) fn replace(self) -> Result<(), FileError> {
        let Self { file, target } = self;
        file.commit(&target).map_err(|error| FileError::Write(target, error))
    }
}

/// Error of creating a file that must not exist yet.
fn create_error(target: PathBuf, error: io::Error) -> FileError {
    match error.kind() {
        io::ErrorKind::AlreadyExists => FileError::Exists(target),
        _ => FileError::Write(target, error),
    }
}

/// Writes a file with mode 0600, replacing an existing one.
pub(crate) fn replace(target: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let mut pending = PendingUserFile::create_temporary(target)?;
    pending.write(bytes)?;
    pending.replace()
}

/// Replaces several files, each atomically, after all of them could be written.
pub(crate) fn replace_all(files: &[(PathBuf, &[u8])]) -> Result<(), FileError> {
    let mut pending = Vec::with_capacity(files.len());
    for (target, bytes) in files {
        let mut file = PendingUserFile::create_temporary(target)?;
        file.write(bytes)?;
        pending.push(file);
    }
    pending.into_iter().try_for_each(PendingUserFile::replace)
}

/// Creates several files with mode 0600: all of them or none. None may exist yet.
pub(crate) fn create_all(files: &[(PathBuf, &[u8])]) -> Result<(), FileError> {
    let mut pending = Vec::with_capacity(files.len());
    for (target, bytes) in files {
        let mut file = PendingUserFile::create(target)?;
        file.write(bytes)?;
        pending.push(file);
    }
    let mut written: Vec<PathBuf> = Vec::new();
    for file in pending {
        let target = file.target.clone();
        if let Err(error) = file.persist() {
            return Err(undo(written, target, error));
        }
        written.push(target);
    }
    Ok(())
}

/// Removes the files that were written before `target` failed. Returns the error to report.
fn undo(mut written: Vec<PathBuf>, target: PathBuf, error: io::Error) -> FileError {
    // The target itself may be in place, without its directory being synced.
    if error.kind() != io::ErrorKind::AlreadyExists {
        written.push(target.clone());
    }
    written.retain(|path| remove(path).is_err());
    if written.is_empty() {
        return create_error(target, error);
    }
    FileError::LeftBehind { target, why: error.to_string(), left: written }
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), FileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(FileError::Remove(path.to_owned(), error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Size in bytes from which a log is set aside at the next start of its node.
const MAX_LOG: u64 = 8 << 20;

/// Returns the path to which a log is set aside.
pub(crate) fn earlier_log(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

/// Opens the log of a node that starts, to append to it. A large one is set aside, in place of the one
/// before.
pub(crate) fn open_log(path: &Path) -> Result<File, FileError> {
    let failed = |error| FileError::Write(path.to_owned(), error);
    if fs::metadata(path).is_ok_and(|log| log.len() > MAX_LOG) {
        fs::rename(path, earlier_log(path)).map_err(failed)?;
    }
    OpenOptions::new().create(true).append(true).mode(PRIVATE_MODE).open(path).map_err(failed)
}

#[cfg(test)]
mod tests {

    use super::*;

    /// The logs of local clusters grew without bound.
    #[test]
    fn a_large_log_is_set_aside_at_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("musterd.log");
        open_log(&path).unwrap().set_len(MAX_LOG).unwrap();
        assert_eq!(open_log(&path).unwrap().metadata().unwrap().len(), MAX_LOG);
        for _ in 0..2 {
            open_log(&path).unwrap().set_len(MAX_LOG + 1).unwrap();
            assert_eq!(open_log(&path).unwrap().metadata().unwrap().len(), 0);
        }
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
    }

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn of_several_files_all_are_written_or_none() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("b"), "mine").unwrap();
        let error = create_all(&[(at("a"), b"1".as_slice()), (at("b"), b"2"), (at("c"), b"3")])
            .unwrap_err();
        assert!(matches!(&error, FileError::Exists(path) if path == &at("b")), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "something was left behind");
        assert_eq!(fs::read(at("b")).unwrap(), b"mine");

        create_all(&[(at("a"), b"1".as_slice()), (at("c"), b"3")]).unwrap();
        assert_eq!((mode(&at("a")), mode(&at("c"))), (0o600, 0o600));
    }

    #[test]
    fn files_that_were_written_before_another_failed_are_removed_or_named() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        // Both are absent at first, so the second one fails only when the first is in place.
        let error = create_all(&[(at("a"), b"1".as_slice()), (at("a"), b"2")]).unwrap_err();
        assert!(error.to_string().contains("a already exists; nothing was written"), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        // Regression: the error said that nothing was written, though the clean-up had failed.
        fs::create_dir(at("stays")).unwrap();
        fs::write(at("goes"), "1").unwrap();
        let full = io::Error::from(io::ErrorKind::StorageFull);
        let error = undo(vec![at("stays"), at("goes")], at("b"), full);
        assert!(matches!(&error, FileError::LeftBehind { left, .. } if *left == [at("stays")]));
        let text = error.to_string();
        assert!(!text.contains("nothing was written"), "{text}");
        assert!(text.contains("b (no storage space)") && text.contains("stays\ntry: "), "{text}");
    }

    #[test]
    fn a_file_in_an_unmarked_encoding_is_refused_with_the_next_step() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        fs::write(&path, [0xFF, 0xFE, b'a', 0]).unwrap();
        assert_eq!(*read(&path, 10).unwrap(), "a");
        fs::write(&path, b"caf\xE9").unwrap();
        let error = muster_types::error::chain(&read(&path, 10).unwrap_err());
        assert!(error.contains("save the file as UTF-8"), "{error}");
    }

    #[test]
    fn a_file_that_is_too_large_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        fs::write(&path, [b'x'; 11]).unwrap();
        assert!(matches!(read(&path, 10), Err(FileError::TooLarge { .. })));
        assert_eq!(read(&path, 11).unwrap().len(), 11);
        fs::write(&path, "\u{feff}a key").unwrap();
        assert_eq!(*read(&path, 11).unwrap(), "a key");
        assert!(read(&dir.path().join("y"), 1).unwrap_err().is_missing());
    }

    #[test]
    fn replacing_keeps_the_mode_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        fs::write(&path, "old").unwrap();
        replace(&path, b"new").unwrap();
        assert_eq!((fs::read(&path).unwrap().as_slice(), mode(&path)), (&b"new"[..], 0o600));
    }

    /// Every `members` may save what it learned, and a script may run several at once.
    #[test]
    fn writers_at_the_same_time_leave_one_complete_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("context.yaml");
        let texts: Vec<String> = ('a'..='d').map(|c| c.to_string().repeat(50_000)).collect();
        std::thread::scope(|scope| {
            for text in &texts {
                let path = &path;
                scope.spawn(move || {
                    for _ in 0..20 {
                        replace(path, text.as_bytes()).unwrap();
                        let found = fs::read_to_string(path).unwrap();
                        assert!(found.len() == 50_000 && found.starts_with(&found[49_999..]));
                    }
                });
            }
        });
        assert!(texts.contains(&fs::read_to_string(&path).unwrap()));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
