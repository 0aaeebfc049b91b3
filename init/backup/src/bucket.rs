//! Backups and snapshots in an S3 bucket. `object_store` writes the requests and reads the answers, and [`service`]
//! carries them. No call has a time limit, and each ends once the server takes and sends nothing.

mod connection;
mod error;
mod request;
mod route;
mod service;
mod trust;
mod upload;

use std::fs::File;

use futures::TryStreamExt as _;
use muster_config::{BucketAccess, BucketPath};
use muster_types::UnixMillis;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path as Key;
use object_store::{GetOptions, GetRange, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use tokio::io::AsyncWriteExt as _;

pub use self::error::BucketError;
use self::error::RequestFailure;
use self::service::{BucketService, pause};

/// The ending of the names of snapshots.
pub const SEALED_SUFFIX: &str = ".db.zst.age";

/// The ending of the names of backups of a whole cluster.
pub const BACKUP_SUFFIX: &str = ".backup.tar.zst.age";

/// Bytes of a header of age. One post-quantum recipient takes 1.6 KiB.
const MAX_HEADER: usize = 256 << 10;

/// A backup or a snapshot in a bucket.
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

/// A client of one bucket.
#[derive(Debug, Clone)]
pub struct Bucket(AmazonS3);

impl Bucket {
    /// Reads the system's certificates, and sends nothing.
    pub fn open(path: &BucketPath, access: &BucketAccess) -> Result<Self, BucketError> {
        let builder = AmazonS3Builder::new()
            .with_http_connector(BucketService::new(path, access)?)
            // The service replaces the host, and signs. Without any key, the library would ask a metadata service.
            .with_endpoint("https://bucket.invalid")
            .with_virtual_hosted_style_request(true)
            .with_skip_signature(true)
            .with_access_key_id("unused")
            .with_secret_access_key("unused")
            // These are for an answer that breaks off, or that has an error behind the status 200.
            .with_retry(RetryConfig { max_retries: 2, ..RetryConfig::default() })
            // Not every server has the call that deletes several objects.
            .with_disable_bulk_delete(true)
            .with_bucket_name(&path.bucket);
        Ok(Self(builder.build()?))
    }

    /// Stores a file from its present position. The object appears only once it is whole.
    pub async fn put(&self, key: &str, file: File) -> Result<(), BucketError> {
        Box::pin(upload::put(&self.0, parse(key)?, file)).await
    }

    /// Writes an object into a file, and continues after each break that follows progress. `progress` gets the bytes so
    /// far, and their total.
    pub async fn get(
        &self,
        key: &str,
        file: File,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), BucketError> {
        let (key, mut file) = (parse(key)?, tokio::fs::File::from_std(file));
        let (mut done, mut if_match) = (0, None);
        loop {
            let (begun_at, range) = (done, (done > 0).then_some(GetRange::Offset(done)));
            let options = GetOptions { if_match, range, ..GetOptions::default() };
            let object = self.0.get_opts(&key, options).await?;
            let size = object.meta.size;
            if_match = object.meta.e_tag.clone();
            let mut stream = object.into_stream();
            let ended = loop {
                match stream.try_next().await {
                    Ok(Some(bytes)) => {
                        file.write_all(&bytes).await?;
                        done += bytes.len() as u64;
                        progress(done, size);
                    }
                    end => break end,
                }
            };
            match ended {
                Err(error) if done == begun_at => return Err(error.into()),
                Err(_) if done < size => tokio::time::sleep(pause(1)).await,
                _ => return Ok(file.flush().await?),
            }
        }
    }

    /// Returns enough of an object to tell which keys of age open it.
    pub async fn header(&self, key: &str) -> Result<Vec<u8>, BucketError> {
        let (mut stream, mut bytes) = (self.0.get(&parse(key)?).await?.into_stream(), Vec::new());
        // The last line of the header and the nonce take 64 bytes.
        let is_whole = |bytes: &[u8]| bytes.windows(128).any(|it| it.starts_with(b"\n--- "));
        while bytes.len() < MAX_HEADER
            && !is_whole(&bytes)
            && let Some(more) = stream.try_next().await?
        {
            bytes.extend_from_slice(&more);
        }
        Ok(bytes)
    }

    /// Returns the backups and snapshots below a directory, oldest first.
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
        match self.0.delete(&parse(key)?).await.map_err(BucketError::from) {
            // Another node has deleted it.
            Err(BucketError::Request(RequestFailure::Refused(it))) if it.status == 404 => Ok(()),
            deleted => deleted,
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
        let at =
            |day: i64| StoredSnapshot { stored_at: day * 86_400, key: String::new(), bytes: 0 };
        let all = [at(1), at(9), at(10), at(40)];
        assert_eq!(expired(&all, 30), &all[..2]);
        assert_eq!(expired(&all[..1], 1), []);
    }

    #[test]
    fn a_name_has_the_time_and_the_node() {
        let key = format!("p/a-1/20270110T054730Z-cp-1{BACKUP_SUFFIX}");
        let stored = StoredSnapshot { stored_at: 0, key, bytes: 0 };
        let (time, node) = stored.time_and_node().unwrap();
        assert_eq!((time.to_rfc3339().as_str(), node), ("2027-01-10T05:47:30.000Z", "cp-1"));
    }
}
