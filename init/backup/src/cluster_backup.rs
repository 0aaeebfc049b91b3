//! A backup of a whole cluster: a tar archive, compressed with zstd and encrypted with age. The stock programs open it
//! too. It is a stored format, which docs/design/21-backups.md describes.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufRead, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use muster_age::{DecryptError, Recipients};
use muster_messages::operator::BackupDescription;
use muster_types::text::sanitize;
use prost::Message as _;
use semver::Version;

use crate::backup::{ChecksumRule, EtcdBackup};
use crate::compression::compressor;
use crate::error::BackupError;
use crate::secrets::{MissingSecretsKey, check_secrets};
use crate::unpack::Unpacker;

/// The names in the archive. The description is first, and the snapshot last.
const DESCRIPTION: &str = "description.pb";
const UPLOADS: &str = "uploads/";
const SNAPSHOT: &str = "etcd.snapshot";

/// The ending of the entry with an upload's description. The upload follows it.
const UPLOAD_DESCRIPTION: &str = ".description";

/// The first bytes of a frame of zstd (RFC 8878).
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Bytes of either kind of description. Each travels in one message.
const MAX_DESCRIPTION: u64 = muster_types::limits::MAX_MESSAGE as u64;

/// An uploaded manifest or chart.
#[derive(Debug)]
pub struct BackupUpload {
    /// The digests of its chunks. The configuration names it by the digest of these bytes.
    pub description: Vec<u8>,
    pub file: File,
}

/// All of a backup but etcd's data.
#[derive(Debug)]
pub struct BackupParts {
    pub description: BackupDescription,
    pub uploads: Vec<BackupUpload>,
}

/// A backup that was read completely, without a fault.
#[derive(Debug)]
pub struct ClusterBackup {
    pub parts: BackupParts,
    pub etcd: EtcdBackup,
}

/// Reason why a file is no usable backup of a cluster.
#[derive(Debug, thiserror::Error)]
pub enum OpenBackupError {
    #[error("the file of the key has no intact line that begins with AGE-SECRET-KEY-")]
    NoKey,
    #[error("it is sealed for other keys")]
    OtherKeys,
    #[error("it is not encrypted with age, so it is no backup of `musterctl backup`")]
    NotSealed,
    #[error("it has only a snapshot of etcd, without the keys and the configuration")]
    OnlySnapshot,
    #[error("it is cut off or altered")]
    Damaged(#[source] io::Error),
    #[error("it is of Muster {0}, which is newer than this program")]
    Newer(String),
    #[error(transparent)]
    Etcd(BackupError),
    #[error(transparent)]
    Secrets(#[from] MissingSecretsKey),
}

impl From<DecryptError> for OpenBackupError {
    fn from(error: DecryptError) -> Self {
        match error {
            DecryptError::NoKey => Self::NoKey,
            DecryptError::OtherKeys => Self::OtherKeys,
            DecryptError::Data(error) => Self::Damaged(error),
        }
    }
}

impl From<io::Error> for OpenBackupError {
    fn from(error: io::Error) -> Self {
        Self::Damaged(error)
    }
}

impl From<BackupError> for OpenBackupError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Unpack { source, .. } => Self::Damaged(source),
            other => Self::Etcd(other),
        }
    }
}

/// Returns true unless a program of the version `own` may restore a backup of the version `written`.
pub fn is_newer(written: &str, own: &str) -> bool {
    let versions = written.parse::<Version>().ok().zip(own.parse::<Version>().ok());
    versions.is_none_or(|(written, own)| written.cmp_precedence(&own).is_gt())
}

impl BackupParts {
    /// Writes the backup. `snapshot` must have exactly `size` bytes. Needs about 20 MiB of memory for any size.
    pub fn seal(
        &self,
        (size, snapshot): (u64, impl Read),
        recipients: &[String],
        to: impl Write,
    ) -> io::Result<()> {
        let recipients = Recipients::parse(recipients).map_err(io::Error::other)?;
        let encrypted = recipients.writer(BufWriter::new(to))?;
        let mut archive = tar::Builder::new(compressor(encrypted)?);
        let description = self.description.encode_to_vec();
        append(&mut archive, DESCRIPTION, description.len() as u64, &description[..])?;
        for (number, BackupUpload { description, file }) in self.uploads.iter().enumerate() {
            let name = format!("{UPLOADS}{number}{UPLOAD_DESCRIPTION}");
            append(&mut archive, &name, description.len() as u64, &description[..])?;
            append(&mut archive, &format!("{UPLOADS}{number}"), file.metadata()?.len(), file)?;
        }
        append(&mut archive, SNAPSHOT, size, snapshot)?;
        archive.into_inner()?.finish()?.finish()?.flush()
    }

    /// Returns the keys for [`check_secrets`].
    pub fn secrets_keys(&self) -> Vec<(String, &[u8])> {
        let keys = self.description.secrets_keys.iter();
        keys.map(|(name, key)| (name.clone(), key.as_slice())).collect()
    }
}

fn append(
    archive: &mut tar::Builder<impl Write>,
    name: &str,
    size: u64,
    content: impl Read,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o600);
    // tar writes what it gets, whatever the header says.
    let mut limited = content.take(size.saturating_add(1));
    archive.append_data(&mut header, name, &mut limited)?;
    if limited.limit() != 1 {
        return Err(io::Error::other(format!("{name} does not have the announced {size} bytes")));
    }
    Ok(())
}

impl ClusterBackup {
    /// Decrypts a backup with a key in `key_file`, and checks all of it. Its files take space in `scratch`, without names.
    pub fn open(
        mut sealed: impl BufRead,
        key_file: &str,
        scratch: &Path,
    ) -> Result<Self, OpenBackupError> {
        if !sealed.fill_buf()?.starts_with(b"age-") {
            return Err(OpenBackupError::NotSealed);
        }
        let mut compressed = io::BufReader::new(muster_age::reader(sealed, key_file)?);
        // The upload hook does not compress its snapshots.
        if !compressed.fill_buf()?.starts_with(&ZSTD_MAGIC) {
            return Err(OpenBackupError::OnlySnapshot);
        }
        let mut plain = zstd::Decoder::with_buffer(compressed)?;
        let mut start = Vec::new();
        plain.by_ref().take(DESCRIPTION.len() as u64).read_to_end(&mut start)?;
        if start != DESCRIPTION.as_bytes() {
            return Err(OpenBackupError::OnlySnapshot);
        }
        let mut archive = tar::Archive::new(start.as_slice().chain(plain));
        let (parts, snapshot) = read_entries(&mut archive, scratch)?;
        // age authenticates the end of a file only when that is read.
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        let etcd = EtcdBackup::verify(snapshot, ChecksumRule::Required)?;
        check_secrets(&etcd.contents.encrypted_samples, &parts.secrets_keys())?;
        Ok(Self { parts, etcd })
    }
}

fn read_entries(
    archive: &mut tar::Archive<impl Read>,
    scratch: &Path,
) -> Result<(BackupParts, File), OpenBackupError> {
    let unpacker = Unpacker { format: "tar", scratch };
    let mut parts = BackupParts { description: BackupDescription::default(), uploads: Vec::new() };
    let mut of_upload = Vec::new();
    for entry in archive.entries()? {
        let entry = entry?;
        let path: PathBuf = entry.path()?.into_owned();
        match path.to_str().unwrap_or_default() {
            DESCRIPTION => parts.description = read_description(entry)?,
            SNAPSHOT => return Ok((parts, unpacker.copy(entry)?)),
            name if name.ends_with(UPLOAD_DESCRIPTION) => of_upload = read_small(entry)?,
            name if name.starts_with(UPLOADS) => {
                let description = std::mem::take(&mut of_upload);
                parts.uploads.push(BackupUpload { description, file: unpacker.copy(entry)? });
            }
            _ => return Err(io::Error::other("it has an unknown file").into()),
        }
    }
    Err(io::Error::other("it has no snapshot of etcd").into())
}

fn read_description(entry: impl Read) -> Result<BackupDescription, OpenBackupError> {
    let description =
        BackupDescription::decode(&read_small(entry)?[..]).map_err(io::Error::from)?;
    if is_newer(&description.muster_version, muster_types::VERSION) {
        return Err(OpenBackupError::Newer(sanitize(&description.muster_version)));
    }
    Ok(description)
}

fn read_small(entry: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if entry.take(MAX_DESCRIPTION).read_to_end(&mut bytes)? as u64 == MAX_DESCRIPTION {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}
