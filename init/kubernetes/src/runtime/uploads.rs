//! Archives of images while they arrive. Their files have no name, so a crash leaves nothing. The methods block.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use muster_files::PRIVATE_MODE;
use muster_types::kubernetes::IMPORT_TIMEOUT;
use muster_types::kubernetes::kubelet_reserve;
use muster_types::limits::{MAX_IMAGE_ARCHIVE, MAX_IMAGE_CHUNK};
use rustix::fs::statvfs;

use crate::host::failed;

/// Uploads at a time.
const MAX_UPLOADS: usize = 4;

/// Time without a chunk after which an upload is discarded.
const MAX_IDLE: Duration = Duration::from_mins(5);

/// Copies of an archive that an import needs room for: the upload, containerd's own, and the unpacked layers.
const COPIES: u64 = 3;

/// The SHA-256 of an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchiveDigest([u8; 32]);

impl TryFrom<&[u8]> for ArchiveDigest {
    type Error = &'static str;

    fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
        bytes.try_into().map(Self).map_err(|_| "the digest of an archive has 32 bytes")
    }
}

impl fmt::Display for ArchiveDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

/// A part of an archive.
#[derive(Debug)]
pub struct UploadChunk {
    pub archive: ArchiveDigest,
    /// Bytes of the whole archive.
    pub size: u64,
    pub offset: u64,
    pub body: Vec<u8>,
}

struct Upload {
    file: File,
    size: u64,
    written: u64,
    hash: Context,
    used_at: Instant,
}

/// The uploads to this node.
pub(super) struct Uploads {
    directory: PathBuf,
    open: BTreeMap<ArchiveDigest, Upload>,
}

impl fmt::Debug for Uploads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.open.keys()).finish()
    }
}

impl Uploads {
    pub(super) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), open: BTreeMap::new() }
    }

    /// Adds a chunk. A repeated one has no effect, and a failure discards the upload.
    pub(super) fn write(&mut self, chunk: &UploadChunk, now: Instant) -> io::Result<()> {
        let UploadChunk { archive, size, offset, body } = chunk;
        let end = offset.saturating_add(body.len() as u64);
        if *size > MAX_IMAGE_ARCHIVE || body.len() > MAX_IMAGE_CHUNK || end > *size {
            return Err(io::Error::other("the archive or its chunk is too large"));
        }
        let mut upload = match self.open.remove(archive) {
            Some(upload) if upload.size == *size && *offset <= upload.written => upload,
            _ if *offset == 0 => self.create(*size, now)?,
            _ => return Err(incomplete()),
        };
        let known = usize::try_from(upload.written - offset).unwrap_or(usize::MAX);
        let new = body.get(known..).unwrap_or_default();
        upload.file.write_all_at(new, upload.written).map_err(failed("store the archive"))?;
        upload.hash.update(new);
        (upload.written, upload.used_at) = (upload.written.max(end), now);
        self.open.insert(*archive, upload);
        Ok(())
    }

    fn create(&self, size: u64, now: Instant) -> io::Result<Upload> {
        if self.open.len() >= MAX_UPLOADS {
            return Err(io::Error::other(format!(
                "it has {MAX_UPLOADS} other uploads; an abandoned one ends after {MAX_IDLE:?}"
            )));
        }
        let [free, total] = space(&self.directory)?;
        let promised: u64 =
            self.open.values().map(|other| COPIES * other.size - other.written).sum();
        check_room(size, free.saturating_sub(promised), total)?;
        let path = self.directory.join("upload");
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true).mode(PRIVATE_MODE);
        let file = options.open(&path).and_then(|file| fs::remove_file(&path).map(|()| file));
        let file = file.map_err(failed(format!("create {}", path.display())))?;
        Ok(Upload { file, size, written: 0, hash: Context::new(&SHA256), used_at: now })
    }

    /// Ends an upload. Returns its file if that is complete and has the digest.
    pub(super) fn take(&mut self, archive: ArchiveDigest) -> io::Result<File> {
        let upload = self.open.remove(&archive).filter(|upload| upload.written == upload.size);
        let Upload { file, hash, .. } = upload.ok_or_else(incomplete)?;
        if hash.finish().as_ref() != archive.0 {
            return Err(io::Error::other(
                "the archive has changed during the upload; import it again",
            ));
        }
        Ok(file)
    }

    /// Discards the abandoned uploads.
    pub(super) fn expire(&mut self, now: Instant) {
        self.open.retain(|_, upload| {
            // A complete one waits for the imports on other nodes.
            let limit = if upload.written == upload.size { IMPORT_TIMEOUT } else { MAX_IDLE };
            now.saturating_duration_since(upload.used_at) < limit
        });
    }
}

fn incomplete() -> io::Error {
    io::Error::other("it lacks a part of the archive, perhaps after a restart; import it again")
}

/// Returns the free bytes of a file system, and its size.
fn space(directory: &Path) -> io::Result<[u64; 2]> {
    let disk = statvfs(directory)?;
    Ok([disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize)))
}

/// Interval at which the free space is checked while an image is unpacked.
const DISK_INTERVAL: Duration = Duration::from_millis(500);

/// The part of a disk that stays free.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reserve {
    /// Below it kubelet evicts pods.
    OfKubelet,
    /// 512 MiB for etcd and Raft. A debug container is needed on a disk that is too full already.
    Least,
}

/// Returns the bytes that may be written.
fn usable_space(directory: &Path, reserve: Reserve) -> io::Result<u64> {
    space(directory).map(|[free, total]| match reserve {
        Reserve::OfKubelet => usable(free, total),
        Reserve::Least => free.saturating_sub(512 << 20).max(usable(free, total)),
    })
}

/// Ends `work` before it fills the disk, which etcd may need. The size of an unpacked image is not known before.
pub(super) async fn while_there_is_room<T>(
    directory: &Path,
    reserve: Reserve,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let watch = async {
        loop {
            if usable_space(directory, reserve)? == 0 {
                return Err(io::Error::other("the disk is nearly full; see `musterctl df -n all`"));
            }
            tokio::time::sleep(DISK_INTERVAL).await;
        }
    };
    tokio::select! {
        full = watch => full,
        done = Box::pin(work) => done,
    }
}

fn usable(free: u64, total: u64) -> u64 {
    free.saturating_sub(kubelet_reserve(total))
}

fn check_room(size: u64, free: u64, total: u64) -> io::Result<()> {
    let (needed, usable) = (COPIES * size, usable(free, total));
    if needed <= usable {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the import needs {} MiB, and its disk has {} MiB before kubelet evicts pods; see `musterctl df -n all`",
        needed.div_ceil(1 << 20),
        usable >> 20
    )))
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::digest;

    use super::*;

    fn chunk(archive: &str, offset: u64, body: &str) -> UploadChunk {
        let size = archive.len() as u64;
        let archive = digest(&SHA256, archive.as_bytes()).as_ref().try_into().unwrap();
        UploadChunk { archive, size, offset, body: body.into() }
    }

    /// Shared memory is empty on most machines, whatever their disks have.
    fn directory() -> tempfile::TempDir {
        tempfile::tempdir_in("/dev/shm").unwrap()
    }

    #[test]
    fn only_a_complete_archive_with_its_digest_is_given_out() {
        let (directory, now) = (directory(), Instant::now());
        let upload = |chunks: &[(u64, &str)]| {
            let mut uploads = Uploads::new(directory.path());
            for (offset, body) in chunks {
                uploads.write(&chunk("abcdef", *offset, body), now)?;
                assert_eq!(fs::read_dir(directory.path())?.count(), 0, "the file has a name");
            }
            io::read_to_string(uploads.take(chunk("abcdef", 0, "").archive)?)
        };
        assert_eq!(upload(&[(0, "ab"), (2, "cd"), (0, "ab"), (3, "def")]).unwrap(), "abcdef");
        for (chunks, reason) in [
            (&[(0, "abc")][..], "lacks a part"),
            (&[(0, "ab"), (4, "ef")], "lacks a part"),
            (&[(0, "abcdeX")], "has changed"),
            (&[(0, "abcdefg")], "too large"),
        ] {
            let error = upload(chunks).unwrap_err().to_string();
            assert!(error.contains(reason), "{chunks:?}: {error}");
        }
    }

    #[test]
    fn uploads_are_bounded_in_number_age_and_size() {
        let (directory, now) = (directory(), Instant::now());
        let mut uploads = Uploads::new(directory.path());
        for archive in ["a", "b", "c", "d"] {
            uploads.write(&chunk(archive, 0, ""), now).unwrap();
        }
        uploads.expire(now + MAX_IDLE / 2);
        assert!(uploads.write(&chunk("e", 0, ""), now).is_err());
        uploads.expire(now + MAX_IDLE);
        uploads.write(&chunk("e", 0, ""), now).unwrap();
        assert!(check_room(10, 180, 1000).is_ok() && check_room(11, 180, 1000).is_err());
    }
}
