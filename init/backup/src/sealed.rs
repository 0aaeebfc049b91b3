//! Snapshots that are compressed with zstd and encrypted with age. The stock programs open them too.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};
use std::path::Path;

use muster_age::Recipients;

use crate::backup::{ChecksumRule, EtcdBackup};
use crate::cluster_backup::{ClusterBackup, OpenBackupError};
use crate::compression::compressor;
use crate::unpack::{Unpacker, seekable};

/// Returns the sealed copy of a snapshot, as a file without a name next to it.
pub fn seal(snapshot: &Path, recipients: &[String]) -> io::Result<File> {
    let recipients = Recipients::parse(recipients).map_err(io::Error::other)?;
    let mut sealed = tempfile::tempfile_in(snapshot.parent().unwrap_or(snapshot))?;
    let mut writer = compressor(recipients.writer(BufWriter::new(&sealed))?)?;
    io::copy(&mut File::open(snapshot)?, &mut writer)?;
    writer.finish()?.finish()?.flush()?;
    sealed.rewind()?;
    Ok(sealed)
}

/// Returns etcd's data from a backup of a whole cluster, or from any file of age with a snapshot.
pub fn open_sealed(
    sealed: File,
    key_file: &str,
    scratch: &Path,
    rule: ChecksumRule,
) -> Result<EtcdBackup, OpenBackupError> {
    let mut sealed = BufReader::new(seekable(sealed, scratch)?);
    let mut plain = BufReader::new(muster_age::reader(&mut sealed, key_file)?);
    let unpacker = Unpacker { format: "encrypted", scratch };
    let copy = if plain.fill_buf()?.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]) {
        drop(plain);
        sealed.rewind()?;
        match ClusterBackup::open(&mut sealed, key_file, scratch) {
            Err(OpenBackupError::OnlySnapshot) => sealed.rewind()?,
            opened => return Ok(opened?.etcd),
        }
        unpacker.copy(zstd::Decoder::new(muster_age::reader(sealed, key_file)?)?)?
    } else {
        unpacker.copy(plain)?
    };
    Ok(EtcdBackup::open_file(copy, scratch, rule)?)
}
