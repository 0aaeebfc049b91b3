//! Gets the file that `etcd restore` names: from a bucket, and decrypted.

use std::env;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use muster_age::DecryptError;
use muster_backup::{Bucket, BucketError, SEALED_SUFFIX, StoredSnapshot};
use muster_config::{BucketAccess, BucketPath, SecretText};
use tempfile::NamedTempFile;

use crate::cli::config;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::files;
use crate::output::Printer;

/// Bytes of a file with keys of age.
const MAX_IDENTITIES: usize = 64 << 10;

#[derive(Debug, thiserror::Error)]
enum SourceError {
    #[error("the URL {0}")]
    Url(String),
    #[error(
        "uploads are encrypted\ntry: --identity FILE, with the private key of one of the recipients"
    )]
    NoIdentity,
    #[error(
        "the cluster's configuration has no credentials for this bucket\n\
         try: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL"
    )]
    NoCredentials,
    #[error("cannot read {0}: {1}; nothing was changed")]
    Bucket(BucketPath, BucketError),
    #[error(
        "{0} has no snapshot\ntry: the URL in cluster.etcd.snapshots.s3, or that of one object"
    )]
    Empty(BucketPath),
    #[error("there are snapshots of several clusters; these are the newest\n  {}\ntry: one of these URLs", .0.join("\n  "))]
    Several(Vec<String>),
    #[error("cannot decrypt {}: {}; nothing was changed\ntry: the key of another recipient", .0.display(), .1)]
    Decrypt(PathBuf, DecryptError),
    #[error("cannot write a temporary file: {0}\ntry: another directory in TMPDIR")]
    Temporary(#[from] std::io::Error),
}

impl CommandError for SourceError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Url(_) | Self::NoIdentity | Self::Several(_) => ExitCode::Usage,
            _ => ExitCode::Failed,
        }
    }
}

/// Returns a plain copy of the backup; `None` if `path` is one.
pub(crate) async fn fetch(
    (path, identity): (&Path, Option<&Path>),
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<Option<NamedTempFile>, CommandFailure> {
    let identities = identity.map(|file| files::read(file, MAX_IDENTITIES)).transpose()?;
    let mut copy = None;
    if let Some(url) = path.to_str().filter(|text| text.starts_with("s3:")) {
        let mut place: BucketPath = url.parse().map_err(SourceError::Url)?;
        let bucket = Bucket::open(&place, &access(&place, api).await?);
        let failed = |place: &BucketPath, error| SourceError::Bucket(place.clone(), error);
        let bucket = bucket.map_err(|error| failed(&place, error))?;
        if !place.key.ends_with(SEALED_SUFFIX) {
            let all = bucket.list(&place.key).await.map_err(|error| failed(&place, error))?;
            // It may be one object of another tool.
            if !all.is_empty() || Path::new(&place.key).extension().is_none() {
                place.key = newest(&place, &all)?;
            }
        }
        if place.key.ends_with(SEALED_SUFFIX) && identities.is_none() {
            return Err(SourceError::NoIdentity.into());
        }
        out.note(&format!("Downloading {place}"));
        let file = NamedTempFile::new().map_err(SourceError::from)?;
        let writer = file.reopen().map_err(SourceError::from)?;
        bucket.get(&place.key, writer).await.map_err(|error| failed(&place, error))?;
        copy = Some(file);
    }
    let Some(identities) = identities else { return Ok(copy) };
    let plain = NamedTempFile::new().map_err(SourceError::from)?;
    File::open(copy.as_ref().map_or(path, NamedTempFile::path))
        .map_err(DecryptError::from)
        .and_then(|sealed| {
            muster_age::decrypt(BufReader::new(sealed), &identities, plain.as_file())
        })
        .map_err(|error| SourceError::Decrypt(path.to_owned(), error))?;
    Ok(Some(plain))
}

/// Returns the location and the sealed bytes of a backup of a whole cluster.
pub(super) async fn fetch_backup(
    object: Option<&Path>,
    _api: Option<&mut ApiClient>,
    _out: &mut Printer<'_>,
) -> Result<(String, File), CommandFailure> {
    let path = object.ok_or(SourceError::NoCredentials)?;
    let unreadable = |error| files::FileError::Read(path.to_owned(), error);
    let location = std::path::absolute(path).map_err(unreadable)?.display().to_string();
    Ok((location, File::open(path).map_err(unreadable)?))
}

/// Returns the key of the newest snapshot. That of a rebuilt, empty cluster must not be taken by mistake.
fn newest(place: &BucketPath, all: &[StoredSnapshot]) -> Result<String, SourceError> {
    // A name begins with the snapshot's time. Nodes upload in any order after an outage.
    let mut all: Vec<_> = all.iter().collect();
    all.sort_by_key(|one| &one.key);
    let by_cluster: std::collections::BTreeMap<_, _> =
        all.iter().map(|one| (one.directory(), &one.key)).collect();
    if by_cluster.len() > 1 {
        let url =
            |key: &String| muster_types::text::sanitize(&format!("s3://{}/{key}", place.bucket));
        return Err(SourceError::Several(by_cluster.into_values().map(url).collect()));
    }
    all.last().map(|one| one.key.clone()).ok_or_else(|| SourceError::Empty(place.clone()))
}

/// The cluster's credentials come first: those in the environment may be meant for another server.
async fn access(place: &BucketPath, api: &mut ApiClient) -> Result<BucketAccess, CommandFailure> {
    let store = config::snapshot_store(api).await?;
    if let Some(store) = store.filter(|store| store.path.bucket == place.bucket) {
        return Ok(store.access);
    }
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let secret = |name| variable(name).map(SecretText::new);
    Ok(BucketAccess {
        endpoint: variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")),
        region: variable("AWS_REGION")
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| "us-east-1".to_owned()),
        key_id: secret("AWS_ACCESS_KEY_ID").ok_or(SourceError::NoCredentials)?,
        secret: secret("AWS_SECRET_ACCESS_KEY").ok_or(SourceError::NoCredentials)?,
        session_token: secret("AWS_SESSION_TOKEN"),
        authorities: None,
    })
}
