//! Copy of a store's files, for a scrub. The copy is not durable.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_files::PRIVATE_MODE;

use crate::error::{StoreError, io_error};

/// Size of one write, in bytes.
const CHUNK: usize = 512 << 10;

/// Copies files into an existing directory.
pub(crate) fn copy_files(paths: &[PathBuf], to: &Path) -> Result<(), StoreError> {
    paths.iter().try_for_each(|path| {
        let target = to.join(path.file_name().unwrap_or_default());
        copy_file(path, &target).map_err(io_error("copy", path))
    })
}

/// Copies with plain writes. `fs::copy` uses a system call that the model of power cuts cannot follow.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let (mut from, mut buffer) = (File::open(from)?, vec![0; CHUNK]);
    let mut to =
        File::options().write(true).create(true).truncate(true).mode(PRIVATE_MODE).open(to)?;
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            length => to.write_all(&buffer[..length])?,
        }
    }
}

/// Returns the paths in `dir` that are no directories.
pub(crate) fn files_in(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    Ok(entries(dir)?.into_iter().filter(|path| !path.is_dir()).collect())
}

pub(super) fn entries(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let listed = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
    listed.map_err(io_error("list", dir))
}
