//! Makes a device read as zeros, in the quickest way that it supports.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};

use crate::report::{DiskStep, DiskWork};
use crate::run::run;

/// Bytes at each end that are always written. A disk ignores a discard of less than its own unit.
const EDGE: u64 = 64 << 20;

/// Number and size of the blocks that show the effect of a discard.
const SAMPLES: u64 = 1024;
const BLOCK: usize = 4096;

/// Erases the first bytes of a device.
pub(crate) fn zero(device: &str, bytes: u64) -> Result<()> {
    let _step = DiskStep::begin(&format!("erases {device}"), DiskWork::Erase, device, Some(bytes));
    let discard = |bytes: u64| {
        run("blkdiscard", &["--force", "--length", &bytes.to_string(), device]).is_ok()
    };
    let zeroed = File::options().read(true).write(true).open(device).and_then(|file| {
        let zero = |how, at, bytes| fallocate(&file, how | FallocateFlags::KEEP_SIZE, at, bytes);
        // A hole needs the disk's command for zeros, which Linux uses with no SATA disk.
        if zero(FallocateFlags::PUNCH_HOLE, 0, bytes).is_err() {
            if bytes > 4 * EDGE && is_zeroed_by(discard, &file, bytes)? {
                zero(FallocateFlags::ZERO_RANGE, 0, EDGE)?;
                zero(FallocateFlags::ZERO_RANGE, bytes - EDGE, EDGE)?;
            } else {
                zero(FallocateFlags::ZERO_RANGE, 0, bytes)?;
            }
        }
        file.sync_all()
    });
    zeroed.with_context(|| format!("cannot erase {device}"))
}

/// Discards a device, and returns true if that has left zeros. A disk may ignore a discard, and to read all of it would
/// take as long as to write it. So samples are marked before, and read afterwards.
fn is_zeroed_by(discard: impl Fn(u64) -> bool, device: &File, bytes: u64) -> io::Result<bool> {
    if !discard(EDGE) {
        return Ok(false);
    }
    let step = (bytes - 2 * EDGE) / SAMPLES / BLOCK as u64 * BLOCK as u64;
    let samples = (0..SAMPLES).map(|number| EDGE + number * step);
    let mut block = [0xff; BLOCK];
    samples.clone().try_for_each(|at| device.write_all_at(&block, at))?;
    device.sync_all()?;
    if !discard(bytes) {
        return Ok(false);
    }
    fadvise(device, 0, None, Advice::DontNeed)?;
    for at in samples {
        device.read_exact_at(&mut block, at)?;
        if block != [0; BLOCK] {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_discard_is_trusted_only_if_all_of_the_device_reads_as_zeros() {
        let (device, size) = (tempfile::tempfile().unwrap(), 8 * EDGE);
        device.set_len(size).unwrap();
        let punch = |bytes| {
            fallocate(&device, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, bytes)
                .is_ok()
        };
        assert!(is_zeroed_by(punch, &device, size).unwrap());
        assert!(!is_zeroed_by(|_| false, &device, size).unwrap(), "no discard");
        assert!(!is_zeroed_by(|_| true, &device, size).unwrap(), "an ignored one");
        assert!(
            !is_zeroed_by(|bytes| punch(bytes / 4 * 3), &device, size).unwrap(),
            "a partial one"
        );
    }
}
