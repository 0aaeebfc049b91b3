//! Overwrites a file before its deletion, which alone would leave the content readable on the disk.

use std::ffi::CStr;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;
use std::{fs, io};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, SeekFrom, Stat, fstat, openat2, seek, statat,
};
use rustix::io::{Errno, pwrite};

/// Bytes of one write.
const PIECE: u32 = 256 << 10;

/// With another name, a file is somebody's copy.
fn is_own_file(about: &Stat) -> bool {
    FileType::from_raw_mode(about.st_mode) == FileType::RegularFile && about.st_nlink == 1
}

/// Writes zeros over an entry of a directory, if it is a regular file. Follows no link, and does not sync.
pub(crate) fn with_zeros(directory: BorrowedFd<'_>, name: &CStr) -> Result<(), Errno> {
    // To open a device may have effects.
    if !is_own_file(&statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?) {
        return Ok(());
    }
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match openat2(directory, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        // A program that runs.
        Err(Errno::TXTBSY) => return Ok(()),
        opened => opened?,
    };
    // A container may have replaced it meanwhile.
    if !is_own_file(&fstat(&file)?) {
        return Ok(());
    }
    fill(file.as_fd())
}

/// Deletes a file, and then overwrites it. So no reader finds zeros after a crash.
pub(crate) fn erase_file(path: &Path) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    fs::remove_file(path)?;
    muster_files::sync_parent(path)?;
    wipe_unlinked(&file)
}

/// Overwrites a file that has lost its last name.
pub(crate) fn wipe_unlinked(file: &fs::File) -> io::Result<()> {
    if fstat(file)?.st_nlink == 0 {
        fill(file.as_fd())?;
        file.sync_data()?;
    }
    Ok(())
}

fn fill(file: BorrowedFd<'_>) -> Result<(), Errno> {
    let size = seek(file, SeekFrom::End(0))?;
    let zeros = vec![0; PIECE as usize];
    let mut at = 0;
    while at < size {
        // Holes are skipped: a sparse file may be larger than its disk.
        at = match seek(file, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => break,
            found => found?,
        };
        let end = seek(file, SeekFrom::Hole(at))?;
        while at < end {
            let length =
                usize::try_from(end - at).map_or(zeros.len(), |left| left.min(zeros.len()));
            at += pwrite(file, &zeros[..length], at)? as u64;
        }
    }
    Ok(())
}
