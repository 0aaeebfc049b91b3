//! Reading release files, and replacing one by another with more signatures.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

use muster_release::{ArchiveError, ArchiveReader, ReleaseChunk, SignedManifest, write_archive};

use super::error::ReleaseError;
use crate::cli::failure::CommandFailure;
use crate::files::PendingUserFile;

pub(super) type ReleaseFile = ArchiveReader<BufReader<File>>;

/// Opens a release and reads its manifest and signatures.
pub(super) fn open(path: &Path) -> Result<ReleaseFile, ReleaseError> {
    let file = File::open(path).map_err(ReleaseError::read(path))?;
    ArchiveReader::new(BufReader::new(file)).map_err(ReleaseError::archive(path))
}

/// Reads the rest of a release, which compares every byte with the manifest.
pub(super) fn check_contents(release: &mut ReleaseFile) -> Result<(), ArchiveError> {
    let mut chunk = Vec::new();
    while release.next_chunk(&mut chunk)?.is_some() {}
    Ok(())
}

/// Replaces a release by one with these signatures.
pub(super) fn replace(path: &Path, signed: &SignedManifest) -> Result<(), CommandFailure> {
    let mut old = open(path)?;
    let pending = PendingUserFile::create_temporary(path)?;
    let read = |_: &ReleaseChunk<'_>, bytes: &mut Vec<u8>| match old.next_chunk(bytes) {
        Ok(_) => Ok(()),
        Err(error) => Err(io::Error::other(error)),
    };
    write_archive(&mut pending.as_file(), signed, read).map_err(ReleaseError::archive(path))?;
    Ok(pending.public()?.replace()?)
}
