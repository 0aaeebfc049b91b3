//! Snapshots that are compressed with zstd and encrypted with age. The stock programs open them too.

use std::fs::File;
use std::io::{self, BufWriter, Seek as _, Write as _};
use std::path::Path;

use muster_age::Recipients;

/// Returns the sealed copy of a snapshot, as a file without a name next to it.
pub fn seal(snapshot: &Path, recipients: &[String]) -> io::Result<File> {
    let recipients = Recipients::parse(recipients).map_err(io::Error::other)?;
    let mut sealed = tempfile::tempfile_in(snapshot.parent().unwrap_or(snapshot))?;
    let mut writer = recipients.writer(BufWriter::new(&sealed))?;
    zstd::stream::copy_encode(File::open(snapshot)?, &mut writer, 1)?;
    writer.finish()?.flush()?;
    sealed.rewind()?;
    Ok(sealed)
}
