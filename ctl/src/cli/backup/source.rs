//! Gets what a command names as its backup: a file, a pipe, or an object of a bucket.

use std::env;
use std::fs::File;
use std::path::Path;

use muster_backup::{BackupError, ChecksumRule, EtcdBackup, OpenBackupError};
use muster_types::error::chain;

use super::credentials;
use super::download::{WantedObject, download};
use super::error::UnusableBackup;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::files::{self, FileError};

#[derive(Debug, thiserror::Error)]
#[error("cannot restore {location}: {}\nnothing was changed", chain(cause))]
struct UnusableDatabase {
    location: String,
    cause: BackupError,
}

impl CommandError for UnusableDatabase {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

fn as_url(path: &Path) -> Option<&str> {
    path.to_str().filter(|text| text.starts_with("s3:"))
}

fn open_file(path: &Path) -> Result<File, FileError> {
    let real = if path.as_os_str() == "-" { Path::new("/dev/stdin") } else { path };
    File::open(real).map_err(|error| FileError::Read(path.to_owned(), error))
}

/// Returns etcd's data from a snapshot in any form, or from a backup of a whole cluster.
pub(crate) async fn fetch_etcd(
    (path, identity): (&Path, Option<&Path>),
    rule: ChecksumRule,
    api: &mut ApiClient,
) -> Result<EtcdBackup, CommandFailure> {
    let keys = identity.map(|file| files::read(file, files::MAX_KEY_FILE)).transpose()?;
    let (keys, scratch) = (keys.as_ref().map(|keys| keys.as_str()), env::temp_dir());
    let (location, file) = if let Some(url) = as_url(path) {
        let wanted = WantedObject { only_backups: false, cluster: None, keys };
        download(&credentials::find(Some(url), Some(api)).await?, wanted).await?
    } else if keys.is_none() && path.as_os_str() != "-" {
        // It may be a directory.
        let unusable = |cause| UnusableDatabase { location: path.display().to_string(), cause };
        return Ok(EtcdBackup::open(path, &scratch, rule).map_err(unusable)?);
    } else {
        (path.display().to_string(), open_file(path)?)
    };
    let opened = match keys {
        Some(keys) => muster_backup::open_sealed(file, keys, &scratch, rule),
        None => EtcdBackup::open_file(file, &scratch, rule).map_err(OpenBackupError::Etcd),
    };
    opened.map_err(|cause| match cause {
        OpenBackupError::Etcd(cause) => UnusableDatabase { location, cause }.into(),
        cause => UnusableBackup { location, cause }.into(),
    })
}

/// Returns the location and the sealed bytes of a backup of a whole cluster. Downloads none that `keys` do not open.
pub(super) async fn fetch_backup(
    (object, keys): (Option<&Path>, &str),
    mut api: Option<&mut ApiClient>,
) -> Result<(String, File), CommandFailure> {
    if let Some(path) = object.filter(|path| as_url(path).is_none()) {
        let absolute = std::path::absolute(path).ok().filter(|_| path.as_os_str() != "-");
        return Ok((absolute.as_deref().unwrap_or(path).display().to_string(), open_file(path)?));
    }
    let found = credentials::find(object.and_then(as_url), api.as_deref_mut()).await?;
    let cluster = api.filter(|_| object.is_none());
    let cluster = cluster.and_then(|api| api.context().description.cluster_id);
    Ok(download(&found, WantedObject { only_backups: true, cluster, keys: Some(keys) }).await?)
}
