//! A snapshot from the `db` file of this node's etcd. A member that has started without a quorum serves no client.

use std::fs::Metadata;
use std::io;
use std::path::PathBuf;

use aws_lc_rs::digest::{Context, SHA256};
use futures::stream::{self, BoxStream};
use muster_backup::{BackupError, read_revision};
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;
use tokio::task::spawn_blocking;

/// Bytes of one piece, as etcd sends them.
const PIECE: usize = 32 << 10;

/// The reason not to rely on such a snapshot.
pub(crate) const PROBLEM: &str =
    "no member of etcd answers, so this is its file, and it may lack writes";

/// The revision of a snapshot, and its pieces.
pub(crate) type FileSnapshot = (i64, BoxStream<'static, io::Result<Vec<u8>>>);

/// Reads a database, and appends its checksum. The stream fails instead if etcd has written meanwhile.
pub(crate) async fn stream(database: PathBuf) -> Result<FileSnapshot, BackupError> {
    let file = File::open(&database).await?;
    let before = file.metadata().await?;
    let revision =
        spawn_blocking(move || read_revision(&database)).await.map_err(io::Error::other)??;
    let reader = Reader { file, before, hash: Context::new(&SHA256) };
    Ok((revision, Box::pin(stream::try_unfold(Some(reader), next_piece))))
}

struct Reader {
    file: File,
    before: Metadata,
    hash: Context,
}

async fn next_piece(reader: Option<Reader>) -> io::Result<Option<(Vec<u8>, Option<Reader>)>> {
    let Some(mut reader) = reader else { return Ok(None) };
    let mut piece = Vec::with_capacity(PIECE);
    if reader.file.read_buf(&mut piece).await? > 0 {
        reader.hash.update(&piece);
        return Ok(Some((piece, Some(reader))));
    }
    if reader.file.metadata().await?.modified()? != reader.before.modified()? {
        return Err(io::Error::other("etcd has written to its file meanwhile"));
    }
    Ok(Some((reader.hash.finish().as_ref().to_vec(), None)))
}
