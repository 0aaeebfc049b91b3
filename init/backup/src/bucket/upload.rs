//! Uploads a file in parts, so that memory stays small and a failure costs one part.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path as Key;
use object_store::{ObjectStoreExt as _, PutPayload};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::error::BucketError;

/// The limits of S3.
const MIN_PART: u64 = 5 << 20;
const MAX_PARTS: u64 = 10_000;

/// Parts that travel at once if the first one has taken less than [`FAST`]. On a slow line they would starve each other.
const CONCURRENT: usize = 4;
const FAST: Duration = Duration::from_secs(10);

const ABORT_TIMEOUT: Duration = Duration::from_secs(20);

/// The rest of a file, in parts.
struct Parts {
    file: Arc<File>,
    start: u64,
    size: u64,
    of_part: u64,
}

impl Parts {
    async fn read(&self, number: usize) -> io::Result<PutPayload> {
        let offset = number as u64 * self.of_part;
        let length =
            usize::try_from(self.of_part.min(self.size - offset)).map_err(io::Error::other)?;
        let (file, at, mut bytes) = (Arc::clone(&self.file), self.start + offset, vec![0; length]);
        spawn_blocking(move || file.read_exact_at(&mut bytes, at).map(|()| bytes.into())).await?
    }
}

pub(super) async fn put(store: &AmazonS3, key: Key, mut file: File) -> Result<(), BucketError> {
    let start = file.stream_position()?;
    let size = file.metadata()?.len().saturating_sub(start);
    let of_part = size.div_ceil(MAX_PARTS).max(MIN_PART);
    let parts = Parts { file: Arc::new(file), start, size, of_part };
    if size <= of_part {
        store.put(&key, parts.read(0).await?).await?;
        return Ok(());
    }
    let id = store.create_multipart(&key).await?;
    let upload = Multipart { store: store.clone(), key, id };
    let mut unfinished = AbortOnDrop(Some(upload.clone()));
    let sent = upload.send(&parts).await;
    unfinished.0 = None;
    if sent.is_err() {
        upload.abort().await;
    }
    sent
}

#[derive(Clone)]
struct Multipart {
    store: AmazonS3,
    key: Key,
    id: String,
}

impl Multipart {
    async fn send(&self, parts: &Parts) -> Result<(), BucketError> {
        let begun = Instant::now();
        let mut all = vec![self.send_part(parts, 0).await?];
        let at_once = if begun.elapsed() < FAST { CONCURRENT } else { 1 };
        let count =
            usize::try_from(parts.size.div_ceil(parts.of_part)).map_err(io::Error::other)?;
        let sent = stream::iter(1..count).map(|number| self.send_part(parts, number));
        all.extend(sent.buffered(at_once).try_collect::<Vec<_>>().await?);
        self.store.complete_multipart(&self.key, &self.id, all).await?;
        Ok(())
    }

    async fn send_part(&self, parts: &Parts, number: usize) -> Result<PartId, BucketError> {
        let part = parts.read(number).await?;
        Ok(self.store.put_part(&self.key, &self.id, number, part).await?)
    }

    async fn abort(self) {
        let aborted = timeout(ABORT_TIMEOUT, self.store.abort_multipart(&self.key, &self.id));
        let reason = match aborted.await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => BucketError::from(error).to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        let key = self.key.as_ref();
        warn!(key, reason, "the parts of an upload stay until a lifecycle rule deletes them");
    }
}

/// Aborts an upload whose caller has given up: new settings replace it, or an operator has ended the command.
struct AbortOnDrop(Option<Multipart>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        // The task has no owner any more, but it has a time limit.
        if let Some((upload, runtime)) = self.0.take().zip(Handle::try_current().ok()) {
            runtime.spawn(upload.abort());
        }
    }
}
