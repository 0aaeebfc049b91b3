//! Small disks of the lab's hosts and their faults: full, read-only after an error, frozen.
//!
//! A disk is an ext4 file system in a sparse file, mounted in the host's mount namespace.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::mounts::MountNamespace;
use super::{LabHost, run};
use crate::ctl::output_of;
use crate::wait::until;

/// Time for killed processes to end on a loaded machine.
const UNMOUNT_TIMEOUT: Duration = Duration::from_mins(1);

/// Disk at a directory of a host.
#[derive(Debug, Clone)]
pub struct LabDisk {
    host: LabHost,
    image: PathBuf,
    at: PathBuf,
}

impl LabHost {
    /// Mounts a disk of `mib` MiB at a directory of this host. Processes that start later see it.
    pub fn disk(&mut self, at: &Path, mib: u64) -> Result<LabDisk> {
        if self.mounts.is_none() {
            self.mounts = Some(MountNamespace::of(&self.namespace)?);
        }
        LabDisk::create(self, at, mib)
    }
}

impl LabDisk {
    /// Makes a disk of `mib` MiB and mounts it at `at`, accessible to its owner only.
    fn create(host: &LabHost, at: &Path, mib: u64) -> Result<Self> {
        let name = at.strip_prefix(host.dir()).context("a directory of the host")?;
        let name = name.to_string_lossy().replace('/', "-");
        let image = host.dir().join(format!("{name}.ext4"));
        File::create(&image)?.set_len(mib << 20)?;
        let path = image.display().to_string();
        run("mkfs.ext4", &["-q", "-F", "-m", "0", &path])
            .context("make a file system (Debian package e2fsprogs)")?;
        std::fs::create_dir_all(at)?;
        let disk = Self { host: host.clone(), image, at: at.to_owned() };
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<()> {
        self.sh(
            "mount -o loop,errors=remount-ro \"$IMAGE\" \"$DISK\" && chmod 0700 \"$DISK\"",
            "mount a disk",
        )
    }

    /// Fills the disk, as another program would.
    pub fn fill(&self) -> Result<()> {
        // The last blocks go to small files only. Others become free with a sync, or when another
        // writer gives up. So the script repeats.
        self.sh(
            "cd \"$DISK\" && n=0 && for round in $(seq 20); do cat /dev/zero >>ballast 2>/dev/null; \
             while test $n -lt 2000 && dd if=/dev/zero of=ballast.$n bs=4k count=1 conv=fsync \
             2>/dev/null; do n=$((n + 1)); done; sync -f .; \
             test \"$(df --output=avail . | tail -n 1)\" -lt 16 && exit 0; done; df . >&2; exit 1",
            "fill a disk",
        )
    }

    /// Frees the space again.
    pub fn free_space(&self) -> Result<()> {
        self.sh("rm \"$DISK\"/ballast* && sync -f \"$DISK\"", "make room on a disk")
    }

    /// Makes the kernel find an error and remount read-only, as ext4 does on most machines.
    pub fn turn_read_only(&self) -> Result<()> {
        // The command itself may fail: the error that it provokes is intended.
        self.sh(
            "mount -o remount,abort \"$DISK\" 2>/dev/null; ! touch \"$DISK/probe\" 2>/dev/null",
            "turn a disk read-only",
        )
    }

    /// Freezes the disk until the returned value is dropped: no write ends and none fails, as on a
    /// lost path to the disk.
    pub fn freeze(&self) -> Result<FrozenDisk<'_>> {
        self.sh("fsfreeze --freeze \"$DISK\"", "freeze a disk")?;
        Ok(FrozenDisk(self))
    }

    /// Cuts the disk's power: what was not synced is lost, as far as the kernel has not written it yet.
    /// Every later access fails until [`Self::check_and_mount`].
    pub fn cut_power(&self) -> Result<()> {
        // Ioctl EXT4_IOC_SHUTDOWN (linux/ext4.h) with EXT4_GOING_FLAGS_NOLOGFLUSH. Perl is in every Debian.
        self.sh(
            "perl -e 'open(my $at, \"<\", $ENV{DISK}) or die $!; my $flags = pack(\"L\", 2); \
             ioctl($at, 0x8004587d, $flags) or die $!'",
            "cut the power of a disk",
        )
    }

    /// Writes random ranges of half of the files to the disk, as the kernel does at any time.
    pub fn write_back_some(&self) -> Result<()> {
        // A direct read first writes its range back. It fails if the file is gone by then. The sync
        // of the directory commits the journal, which has the new blocks and lengths.
        self.sh(
            "find \"$DISK\" -type f -size +0 -printf '%s %p\\n' | shuf | awk 'NR % 2' | \
             while read -r size file; do shuf -n 4 -i 0-$((size / 4096 + 1)) | sort -n | \
             while read -r from && read -r to; do dd if=\"$file\" of=/dev/null iflag=direct bs=1M \
             iflag=skip_bytes,count_bytes skip=$((from * 4096)) count=$(((to - from) * 4096)) \
             status=none; done; done; touch \"$DISK\" && sync \"$DISK\"",
            "write files back",
        )
    }

    /// Writes a new file without a sync.
    pub fn write_unsynced(&self) -> Result<()> {
        self.sh("cd \"$DISK\" && rm -f unsynced && echo written >unsynced", "write a file")
    }

    /// Fails if the file of [`Self::write_unsynced`] has its content.
    pub fn check_unsynced_is_lost(&self) -> Result<()> {
        self.sh("cd \"$DISK\" && ! grep -qs written unsynced", "find a write lost")
    }

    /// Checks and remounts the disk, as an operator does once nothing uses it.
    pub fn check_and_mount(&self) -> Result<()> {
        // A killed process keeps its files until it has ended.
        until("the disk to be unused", UNMOUNT_TIMEOUT, || {
            self.sh("umount \"$DISK\"", "unmount a disk").map_err(|error| format!("{error:#}"))
        })?;
        // A machine has mounts of its own until its last process has ended. `mount` would take their loop device again.
        until("the disk to be detached", UNMOUNT_TIMEOUT, || {
            self.sh("test -z \"$(losetup --associated \"$IMAGE\")\"", "detach a disk")
                .map_err(|error| format!("{error:#}"))
        })?;
        self.sh("e2fsck -fy \"$IMAGE\"; test $? -lt 4", "check a disk")?;
        self.mount()
    }

    fn sh(&self, script: &str, what: &str) -> Result<()> {
        let mut command = self.host.command("sh");
        command.args(["-c", script]).env("IMAGE", &self.image).env("DISK", &self.at);
        output_of(&mut command)?
            .success()
            .with_context(|| format!("{what} at {} of {}", self.at.display(), self.host.name()))?;
        Ok(())
    }
}

/// Disk on which no write ends.
#[derive(Debug)]
pub struct FrozenDisk<'a>(&'a LabDisk);

impl Drop for FrozenDisk<'_> {
    /// A process that waits for a frozen disk cannot even be killed.
    fn drop(&mut self) {
        self.0.sh("fsfreeze --unfreeze \"$DISK\"", "unfreeze a disk").expect("it was frozen");
    }
}
