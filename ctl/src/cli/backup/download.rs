//! Chooses an object of a bucket, and downloads it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Seek as _;
use std::path::Path;

use muster_age::DecryptError;
use muster_backup::{BACKUP_SUFFIX, Bucket, BucketError, SEALED_SUFFIX, StoredSnapshot};
use muster_config::BucketPath;
use muster_types::ClusterId;
use muster_types::text::{counted, sanitize};

use super::credentials::{ADVICE, BucketCredentials};
use crate::cli::failure::{CommandError, ExitCode};
use crate::output::{ProgressDisplay, format_size, print_notice};

#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("cannot read {0}; nothing was changed\n{1}\ntry: {ADVICE}")]
    Unreadable(BucketPath, String),
    #[error(
        "{0} has no backup and no snapshot\ntry: `musterctl backup list s3://{bucket}` shows what the bucket has",
        bucket = .0.bucket
    )]
    Empty(BucketPath),
    #[error(
        "{0} has no backup of this cluster\ntry: `musterctl backup` takes one, and `musterctl backup list` shows those of others"
    )]
    NoneOfCluster(BucketPath),
    #[error(
        "{0} has only snapshots of etcd, without the keys and the configuration\n\
         try: musterctl etcd restore {0} --identity KEY --dry-run"
    )]
    OnlySnapshots(BucketPath),
    #[error("there are uploads of several clusters; these are the newest\n  {}\ntry: one of these URLs", .0.join("\n  "))]
    Several(Vec<String>),
    #[error(
        "uploads are encrypted\ntry: --identity FILE, with the private key of one of the recipients"
    )]
    NoIdentity,
    #[error(
        "cannot use {0}: it is sealed for other keys\nnothing was changed\n\
         try: the key that the cluster had at the time of the backup"
    )]
    OtherKeys(String),
    #[error("{}\ntry: the file backup.key that `musterctl init` has written", DecryptError::NoKey)]
    NoKey,
    #[error("cannot write a temporary file: {0}\ntry: another directory in TMPDIR")]
    Temporary(#[from] std::io::Error),
}

impl CommandError for DownloadError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NoIdentity | Self::Several(_) => ExitCode::Usage,
            _ => ExitCode::Failed,
        }
    }
}

/// The objects that a command can use.
#[derive(Debug, Clone, Copy)]
pub(super) struct WantedObject<'a> {
    /// True for the newest backup of a whole cluster; false for the newest object of either kind that `keys` open.
    pub(super) only_backups: bool,
    pub(super) cluster: Option<ClusterId>,
    /// The text of a file with private keys.
    pub(super) keys: Option<&'a str>,
}

pub(super) fn url(place: &BucketPath, key: &str) -> String {
    sanitize(&format!("s3://{}/{key}", place.bucket))
}

/// Does `work` with each of the credentials, until it finds something.
pub(super) async fn with_bucket<T>(
    credentials: &BucketCredentials,
    work: impl AsyncFn(&Bucket) -> Result<T, DownloadError>,
) -> Result<T, DownloadError> {
    let (place, mut failures, mut empty) = (&credentials.place, Vec::new(), None);
    for (origin, access) in &credentials.candidates {
        let done = match Bucket::open(place, access) {
            Ok(bucket) => work(&bucket).await,
            Err(error) => Err(error.into()),
        };
        match done {
            Err(DownloadError::Bucket(BucketError::File(error))) => return Err(error.into()),
            Err(DownloadError::Bucket(error)) => {
                let server = sanitize(access.endpoint.as_deref().unwrap_or("AWS"));
                let server = server.rsplit('@').next().unwrap_or_default();
                failures.push(format!("  with the credentials of {origin}, at {server}: {error}"));
            }
            Err(error @ DownloadError::Empty(_)) if failures.is_empty() => empty = Some(error),
            // This may be another server than the one that has failed.
            Err(DownloadError::Empty(_)) => {
                failures.push(format!("  with the credentials of {origin}: nothing is there"));
            }
            done => return done,
        }
    }
    failures.extend(credentials.not_of_cluster.iter().map(|why| format!("  {why}")));
    Err(empty.unwrap_or_else(|| DownloadError::Unreadable(place.clone(), failures.join("\n"))))
}

/// Returns the URL of the chosen object, and its copy in a file without a name.
pub(super) async fn download(
    credentials: &BucketCredentials,
    wanted: WantedObject<'_>,
) -> Result<(String, File), DownloadError> {
    let place = &credentials.place;
    with_bucket(credentials, async |bucket| {
        let key = first_that_opens(bucket, place, wanted).await?;
        let (url, mut file) = (url(place, &key), tempfile::tempfile()?);
        let mut display = ProgressDisplay::new();
        let show = |done: u64, size: u64| {
            let text = format!("{url}, {} of {}", format_size(done), format_size(size));
            display.update_keyed("downloading", "", &text);
        };
        let downloaded = bucket.get(&key, file.try_clone()?, show).await;
        display.finish();
        downloaded?;
        file.rewind()?;
        Ok((url, file))
    })
    .await
}

/// Returns the keys of the objects that come into question, newest first.
async fn candidates(
    bucket: &Bucket,
    place: &BucketPath,
    wanted: WantedObject<'_>,
) -> Result<Vec<String>, DownloadError> {
    if is_sealed(&place.key) {
        return Ok(vec![place.key.clone()]);
    }
    // It may be a renamed object, or one of another tool.
    let may_be_object = wanted.cluster.is_none() && Path::new(&place.key).extension().is_some();
    match bucket.list(&place.key).await {
        Ok(all) if all.is_empty() && may_be_object => Ok(vec![place.key.clone()]),
        Err(error) if may_be_object && error.is_denied() => Ok(vec![place.key.clone()]),
        all => newest_first(place, all?, wanted),
    }
}

fn is_sealed(key: &str) -> bool {
    [SEALED_SUFFIX, BACKUP_SUFFIX].iter().any(|end| key.ends_with(end))
}

/// Reads only the headers of the objects.
async fn first_that_opens(
    bucket: &Bucket,
    place: &BucketPath,
    wanted: WantedObject<'_>,
) -> Result<String, DownloadError> {
    let all = candidates(bucket, place, wanted).await?;
    for (skipped, key) in all.iter().enumerate() {
        match wanted.keys {
            None if is_sealed(key) => return Err(DownloadError::NoIdentity),
            None => {}
            Some(keys) => match muster_age::reader(&bucket.header(key).await?[..], keys) {
                Err(DecryptError::OtherKeys) => continue,
                Err(DecryptError::NoKey) => return Err(DownloadError::NoKey),
                // A damaged object is reported once it is opened. An older one must not replace it unasked.
                Ok(_) | Err(DecryptError::Data(_)) => {}
            },
        }
        if skipped > 0 {
            let (count, newest) = (counted(skipped, "newer upload"), url(place, &all[0]));
            print_notice(&format!("warning: the key does not open {count}, such as {newest}"));
        }
        return Ok(key.clone());
    }
    Err(DownloadError::OtherKeys(url(place, all.first().unwrap_or(&place.key))))
}

/// Refuses a choice between clusters: the newest object of all may be that of a rebuilt, empty one.
fn newest_first(
    place: &BucketPath,
    mut all: Vec<StoredSnapshot>,
    wanted: WantedObject<'_>,
) -> Result<Vec<String>, DownloadError> {
    if let Some(cluster) = wanted.cluster {
        all.retain(|one| one.directory().ends_with(&format!("-{}", cluster.short())));
        if all.is_empty() {
            return Err(DownloadError::NoneOfCluster(place.clone()));
        }
    }
    // Nodes upload in any order after an outage, so the time in the name counts.
    let rank = |one: &StoredSnapshot| {
        let is_preferred = wanted.only_backups && one.is_backup();
        (is_preferred, one.time_and_node().map(|(time, _)| time), one.is_backup(), one.key.clone())
    };
    all.sort_by_cached_key(rank);
    let by_cluster: BTreeMap<_, _> = all.iter().map(|one| (one.directory(), &one.key)).collect();
    if by_cluster.len() > 1 {
        let urls = by_cluster.into_values().map(|key| url(place, key));
        return Err(DownloadError::Several(urls.collect()));
    }
    match all.last() {
        None => Err(DownloadError::Empty(place.clone())),
        Some(_) if !wanted.only_backups => Ok(all.into_iter().rev().map(|one| one.key).collect()),
        Some(newest) if newest.is_backup() => Ok(vec![newest.key.clone()]),
        Some(_) => Err(DownloadError::OnlySnapshots(place.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD_BACKUP: &str = "a-1/20270101T000000Z-cp-2.backup.tar.zst.age";
    const BACKUP: &str = "a-1/20270102T000000Z-cp-1.backup.tar.zst.age";
    const SNAPSHOT: &str = "a-1/20270103T000000Z-cp-1.db.zst.age";

    fn choose(
        keys: &[&str],
        only_backups: bool,
        cluster: Option<ClusterId>,
    ) -> Result<Vec<String>, DownloadError> {
        let stored = |key: &&str| StoredSnapshot { stored_at: 0, key: (*key).to_owned(), bytes: 1 };
        let wanted = WantedObject { only_backups, cluster, keys: None };
        newest_first(&"s3://b".parse().unwrap(), keys.iter().map(stored).collect(), wanted)
    }

    #[test]
    fn the_newest_of_the_wanted_kind_is_taken() {
        let all = [SNAPSHOT, BACKUP, OLD_BACKUP];
        assert_eq!(choose(&all, true, None).unwrap(), [BACKUP]);
        assert_eq!(choose(&all, false, None).unwrap(), all);
        assert!(matches!(choose(&[SNAPSHOT], true, None), Err(DownloadError::OnlySnapshots(_))));
    }

    #[test]
    fn only_the_context_chooses_between_clusters() {
        let id = ClusterId::from_bytes([7; 32]);
        let own = format!("a-{}/20260101T000000Z-cp-1{BACKUP_SUFFIX}", id.short());
        let all = [SNAPSHOT, &own, BACKUP];
        let Err(DownloadError::Several(urls)) = choose(&all, true, None) else { panic!() };
        assert!(urls.len() == 2 && urls.contains(&format!("s3://b/{BACKUP}")), "{urls:?}");
        assert_eq!(choose(&all, true, Some(id)).unwrap(), [own.as_str()]);
        assert!(matches!(choose(&[BACKUP], true, Some(id)), Err(DownloadError::NoneOfCluster(_))));
    }
}
