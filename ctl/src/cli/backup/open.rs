//! Opens a backup of a whole cluster, for every command that reads one.

use std::io::BufReader;
use std::path::Path;

use muster_backup::ClusterBackup;

use super::error::UnusableBackup;
use super::source;
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::files;
use crate::output::Printer;

/// A backup that was read and checked completely.
#[derive(Debug)]
pub(crate) struct OpenedBackup {
    /// The absolute path of the file, or the URL of this one object.
    pub(crate) location: String,
    pub(crate) backup: ClusterBackup,
}

/// Opens a file, an object, or the newest backup below a URL or in the bucket of the cluster of `api`. Needs no cluster.
pub(crate) async fn open(
    (object, identity): (Option<&Path>, &Path),
    api: Option<&mut ApiClient>,
    out: &mut Printer<'_>,
) -> Result<OpenedBackup, CommandFailure> {
    let keys = files::read(identity, files::MAX_KEY_FILE)?;
    let (location, file) = Box::pin(source::fetch_backup((object, &keys), api)).await?;
    out.note(&format!("Checking {location}"));
    match ClusterBackup::open(BufReader::new(file), &keys, &std::env::temp_dir()) {
        Ok(backup) => Ok(OpenedBackup { location, backup }),
        Err(cause) => Err(UnusableBackup { location, cause }.into()),
    }
}
