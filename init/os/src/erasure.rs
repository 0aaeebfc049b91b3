//! Makes a device read as zeros, in the quickest way that it supports.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

use crate::report::{DiskStep, DiskWork};
use crate::run::run;

/// Bytes up to which a device is written without trying a discard.
const SMALL: u64 = 256 << 20;

/// Bytes that are read, and written if they are not all zeros.
const PIECE: usize = 4 << 20;

/// Erases the first bytes of a device.
pub(crate) fn zero(device: &str, bytes: u64) -> Result<()> {
    let _step = DiskStep::begin(&format!("erases {device}"), DiskWork::Erase, device, Some(bytes));
    let discard =
        || run("blkdiscard", &["--force", "--length", &bytes.to_string(), device]).is_ok();
    let zeroed = File::options().read(true).write(true).open(device).and_then(|file| {
        let zero = |how| fallocate(&file, how | FallocateFlags::KEEP_SIZE, 0, bytes);
        // A hole needs the disk's command for zeros, which Linux uses with no SATA disk.
        if zero(FallocateFlags::PUNCH_HOLE).is_err() {
            if bytes > SMALL && discard() {
                let text = format!("checks the erasure of {device}");
                let _check = DiskStep::begin(&text, DiskWork::Read, device, Some(bytes));
                overwrite_remains(&file, bytes)?;
            } else {
                zero(FallocateFlags::ZERO_RANGE)?;
            }
        }
        file.sync_all()
    });
    zeroed.with_context(|| format!("cannot erase {device}"))
}

/// Overwrites what a discard has left. A disk may skip any part of one, so all is read. Zeros everywhere would fill a
/// thin disk, and wear an SSD.
fn overwrite_remains(device: &File, bytes: u64) -> io::Result<()> {
    fadvise(device, 0, None, Advice::DontNeed)?;
    let (zeros, mut found) = (vec![0; PIECE], vec![0; PIECE]);
    for at in (0..bytes).step_by(PIECE) {
        let length = usize::try_from(bytes - at).map_or(PIECE, |left| left.min(PIECE));
        let (zeros, found) = (&zeros[..length], &mut found[..length]);
        // A sector that cannot be read now may be readable later.
        if device.read_exact_at(found, at).is_err() || found != zeros {
            device.write_all_at(zeros, at)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    /// The bug: 1,024 samples decided whether the whole disk counted as erased.
    #[test]
    fn every_byte_that_a_discard_has_skipped_is_overwritten_and_nothing_else() {
        let (device, bytes) = (tempfile::tempfile().unwrap(), 2 * SMALL + 512);
        let skipped = [0, SMALL + 4097, bytes - 1];
        for at in skipped.into_iter().chain([bytes]) {
            device.write_all_at(b"k", at).unwrap();
        }
        overwrite_remains(&device, bytes).unwrap();
        let read = |at| {
            let mut byte = [1];
            device.read_exact_at(&mut byte, at).unwrap();
            byte[0]
        };
        assert_eq!(skipped.map(read), [0; 3]);
        assert_eq!(read(bytes), b'k', "beyond the range");
        assert!(device.metadata().unwrap().blocks() * 512 < SMALL / 4, "a thin disk was filled");
    }
}
