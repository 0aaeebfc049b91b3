//! Snapshots in an S3 bucket. Each cluster has a directory of its own there, so none deletes those of another.

use std::fs::File;
use std::time::Duration;

use futures::TryStreamExt as _;
use muster_config::{BucketAccess, BucketPath};
use muster_types::UnixMillis;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use object_store::{
    Certificate, ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig,
};
use tokio::io::AsyncWriteExt as _;

/// The ending of the names of snapshots.
pub const SEALED_SUFFIX: &str = ".db.zst.age";

/// The ending of the names of backups of a whole cluster.
pub const BACKUP_SUFFIX: &str = ".backup.tar.zst.age";

/// Bytes of a part of an upload. S3 takes 10,000 parts.
const PART: usize = 8 << 20;

/// Time limit for the request with one part, or for a pause of a download.
const TIMEOUT: Duration = Duration::from_mins(2);

/// A request to a bucket has failed.
#[derive(Debug, thiserror::Error)]
pub enum BucketError {
    #[error("{}", root_cause(.0))]
    Store(#[from] object_store::Error),
    #[error("{}", root_cause(.0))]
    File(#[from] std::io::Error),
}

impl BucketError {
    /// Returns true if the credentials lack a right.
    pub fn is_denied(&self) -> bool {
        self.to_string().contains("AccessDenied")
    }
}

/// The outer errors repeat it with the URL and the number of attempts.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let last = std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error);
    let text = last.to_string();
    // The rest of an error of S3 may repeat the request with its signature.
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    muster_types::text::sanitize(
        &code.map_or(text.clone(), |(code, _)| format!("the server answers {code}")),
    )
}

/// A snapshot in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredSnapshot {
    /// Seconds since 1970, by the server's clock.
    pub stored_at: i64,
    pub key: String,
    pub bytes: u64,
}

impl StoredSnapshot {
    /// Returns true for a backup of a whole cluster.
    pub fn is_backup(&self) -> bool {
        self.key.ends_with(BACKUP_SUFFIX)
    }

    /// Returns the time at which it was taken, and by which node, if its name has them.
    pub fn time_and_node(&self) -> Option<(UnixMillis, &str)> {
        let name = self.key.rsplit('/').next()?;
        let name = name.strip_suffix(BACKUP_SUFFIX).or_else(|| name.strip_suffix(SEALED_SUFFIX))?;
        let (time, node) = name.split_once('-')?;
        let time: jiff::Timestamp = time.parse().ok()?;
        Some((UnixMillis::from_millis(time.as_millisecond()), node))
    }

    /// Returns the directory of its cluster.
    pub fn directory(&self) -> &str {
        self.key.rsplit_once('/').map_or("", |(directory, _)| directory)
    }
}

/// Returns those of the snapshots, oldest first, that are more than `days` older than the newest.
pub fn expired(all: &[StoredSnapshot], days: u16) -> &[StoredSnapshot] {
    let limit = all.last().map_or(0, |newest| newest.stored_at) - i64::from(days) * 24 * 60 * 60;
    &all[..all.partition_point(|one| one.stored_at < limit)]
}

/// A connection to one bucket.
#[derive(Debug, Clone)]
pub struct Bucket(AmazonS3);

impl Bucket {
    pub fn open(path: &BucketPath, access: &BucketAccess) -> Result<Self, BucketError> {
        let mut options = ClientOptions::new()
            .with_allow_http(true)
            .with_timeout_disabled()
            .with_read_timeout(TIMEOUT);
        if let Some(pem) = &access.authorities {
            let authorities = Certificate::from_pem_bundle(pem.expose().as_bytes())?;
            options = authorities.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        let mut builder = AmazonS3Builder::new()
            .with_client_options(options)
            .with_retry(RetryConfig { max_retries: 3, ..RetryConfig::default() })
            // Not every server has the call that deletes several objects.
            .with_disable_bulk_delete(true)
            .with_bucket_name(&path.bucket)
            .with_region(&access.region)
            .with_access_key_id(access.key_id.expose().trim())
            .with_secret_access_key(access.secret.expose().trim());
        if let Some(endpoint) = &access.endpoint {
            builder = builder.with_endpoint(endpoint.trim_end_matches('/'));
        }
        if let Some(token) = &access.session_token {
            builder = builder.with_token(token.expose());
        }
        Ok(Self(builder.build()?))
    }

    /// Stores a file from its present position. The object appears only once it is whole.
    pub async fn put(&self, key: &str, file: File) -> Result<(), BucketError> {
        let store = std::sync::Arc::new(self.0.clone());
        let mut writer = BufWriter::with_capacity(store, parse(key)?, PART).with_max_concurrency(1);
        if let Err(error) = tokio::io::copy(&mut tokio::fs::File::from_std(file), &mut writer).await
        {
            writer.abort().await.ok(); // a lifecycle rule of the bucket can delete the parts
            return Err(error.into());
        }
        Ok(writer.shutdown().await?)
    }

    /// Writes an object into a file. `progress` gets the bytes so far, and their total.
    pub async fn get(
        &self,
        key: &str,
        file: File,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), BucketError> {
        let object = self.0.get(&parse(key)?).await?;
        let (size, mut done) = (object.meta.size, 0);
        let (mut stream, mut file) = (object.into_stream(), tokio::fs::File::from_std(file));
        while let Some(bytes) = stream.try_next().await? {
            file.write_all(&bytes).await?;
            done += bytes.len() as u64;
            progress(done, size);
        }
        Ok(file.flush().await?)
    }

    /// Returns enough of an object to tell which keys of age open it.
    pub async fn header(&self, key: &str) -> Result<Vec<u8>, BucketError> {
        let (mut stream, mut bytes) = (self.0.get(&parse(key)?).await?.into_stream(), Vec::new());
        while bytes.len() < 64 << 10
            && let Some(more) = stream.try_next().await?
        {
            bytes.extend(more);
        }
        Ok(bytes)
    }

    /// Returns the snapshots below a directory, oldest first.
    pub async fn list(&self, directory: &str) -> Result<Vec<StoredSnapshot>, BucketError> {
        let (mut objects, mut found) = (self.0.list(Some(&parse(directory)?)), Vec::new());
        while let Some(object) = objects.try_next().await? {
            let one = StoredSnapshot {
                stored_at: object.last_modified.timestamp(),
                key: object.location.into(),
                bytes: object.size,
            };
            let is_known = [SEALED_SUFFIX, BACKUP_SUFFIX].iter().any(|end| one.key.ends_with(end));
            found.extend(is_known.then_some(one));
        }
        found.sort_unstable();
        Ok(found)
    }

    pub async fn delete(&self, key: &str) -> Result<(), BucketError> {
        match self.0.delete(&parse(key)?).await {
            // Another node has deleted it.
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

fn parse(key: &str) -> Result<Key, object_store::Error> {
    Ok(Key::parse(key)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_snapshot_counts_from_the_newest() {
        let at = |day: i64| StoredSnapshot { stored_at: day * 86_400, key: String::new(), bytes: 0 };
        let all = [at(1), at(9), at(10), at(40)];
        assert_eq!(expired(&all, 30), &all[..2]);
        assert_eq!(expired(&all[..1], 1), []);
    }
}
