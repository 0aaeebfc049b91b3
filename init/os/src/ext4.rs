//! The care of an ext4 file system before it is mounted: its check, its size, and its reserved blocks.

use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, anyhow, bail};
use muster_types::text::sanitize;

use crate::luks::Volume;
use crate::paths::RUN;
use crate::report::{DiskStep, DiskWork};
use crate::run::{mount, run};
use crate::space;

/// Lines at the end of a check's output that are kept.
const MAX_LINES: usize = 40;

/// Bytes of a block group. `resize2fs` may leave a part of one unused.
const GROUP: u64 = 128 << 20;

/// Checks a file system. With `is_thorough` it repairs all that it finds, and otherwise only what is safe.
/// Returns what it has repaired. The error has what is left.
pub(crate) fn check(device: &str, is_thorough: bool) -> Result<Option<String>> {
    // It would find an old copy of a superblock, and write over the encrypted data.
    if Volume(device).exists() {
        bail!("{device} is encrypted and not open, so it was not checked");
    }
    let _step = DiskStep::begin(&format!("checks {device}"), DiskWork::Read, device, None);
    let mut command = Command::new("/usr/sbin/e2fsck");
    command.args([if is_thorough { "-fy" } else { "-p" }, device]).stdin(Stdio::null());
    let output = command.output().context("cannot run e2fsck")?;
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    let lines: Vec<_> = text.lines().filter(|line| !line.is_empty()).map(sanitize).collect();
    let end = lines[lines.len().saturating_sub(MAX_LINES)..].join("\n");
    match output.status.code() {
        Some(0) => Ok(is_thorough.then(|| format!("e2fsck has found no fault on {device}"))),
        Some(1..=3) => Ok(Some(format!("e2fsck has repaired {device}:\n{end}"))),
        _ => Err(anyhow!("e2fsck has left faults on {device}:\n{end}")),
    }
}

/// Sizes from the superblock, in bytes.
struct Sizes {
    block: u64,
    total: u64,
    free: u64,
    reserved: u64,
}

impl Sizes {
    fn read(device: &str) -> Result<Self> {
        let listing = run("tune2fs", &["-l", device])?;
        let number = |name: &str| {
            let value = listing.lines().find_map(|line| line.strip_prefix(name));
            let number = value.and_then(|value| value.trim().parse::<u64>().ok());
            number.with_context(|| format!("tune2fs shows no \"{name}\" for {device}"))
        };
        let block = number("Block size:")?;
        let bytes = |name| number(name).map(|blocks| blocks.saturating_mul(block));
        Ok(Self {
            block,
            total: bytes("Block count:")?,
            free: bytes("Free blocks:")?,
            reserved: bytes("Reserved block count:")?,
        })
    }
}

/// Grows a file system into its device.
pub(crate) fn grow(device: &str) -> Result<()> {
    let end = File::open(device).and_then(|mut file| file.seek(SeekFrom::End(0)));
    if end.with_context(|| format!("cannot measure {device}"))? < Sizes::read(device)?.total + GROUP
    {
        return Ok(());
    }
    // The kernel journals the growth of a mounted one, so that survives a power cut.
    let point = format!("{RUN}/growing");
    mount(device, &point, "ext4", "nodev,nosuid,noexec")?;
    let grown = run("resize2fs", &[device]);
    grown.and(run("umount", &[&point])).map(drop)
}

/// Sets the reserved blocks of the state's file system. It adds no feature, so every older image still mounts it.
pub(crate) fn reserve(device: &str) -> Result<()> {
    let Sizes { block, total, free, reserved } = Sizes::read(device)?;
    let blocks = space::reserve(total, free, reserved) / block;
    if blocks * block != reserved {
        run("tune2fs", &["-r", &blocks.to_string(), device])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn only_a_thorough_check_repairs_a_lost_superblock_and_never_over_encrypted_data() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (disk, device) = (file.as_file(), file.path().to_str().unwrap());
        disk.set_len(1 << 30).unwrap();
        run("mkfs.ext4", &["-q", "-m", "0", device]).unwrap();
        assert_eq!(check(device, false).unwrap(), None);
        disk.write_all_at(&[0; 4096], 0).unwrap();
        check(device, false).unwrap_err();

        disk.write_all_at(b"LUKS\xba\xbe", 0).unwrap();
        check(device, true).unwrap_err();
        assert!(Sizes::read(device).is_err());

        disk.write_all_at(&[0; 6], 0).unwrap();
        check(device, true).unwrap();
        reserve(device).unwrap();
        assert_eq!(Sizes::read(device).unwrap().reserved, 256 << 20);
    }
}
