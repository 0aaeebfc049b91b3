//! `image import`: sends an archive once. The node that takes a chunk passes it on to all selected nodes.
//! Without `--node` they also store it, and the other nodes fetch it from them.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use clap::Args;
use muster_messages::operator::{
    AddImageArchiveRequest, ImagesReply, ImportImagesRequest, UploadImageChunkRequest,
};
use muster_release::{ChunkHasher, MAX_SIZE, ReleaseManifest};
use muster_types::kubernetes::IMPORT_TIMEOUT;
use muster_types::limits::{MAX_IMAGE_ARCHIVE, MAX_IMAGE_CHUNK};

use super::view::ImagesView;
use crate::cli::answers::show_answers;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode, Incomplete};
use crate::cli::parse;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::output::{Printer, ProgressDisplay, format_size};

/// Time limit for each hundred nodes to take one chunk. `musterd` serves 16 at a time, for up to 15 s.
const CHUNK_WAIT: Duration = Duration::from_mins(2);

/// Time limit for an import. The node's own error comes before it.
const IMPORT_WAIT: Duration = IMPORT_TIMEOUT.saturating_add(CALL_TIMEOUT);

/// Advice after an import that is not kept.
const OLDER_ARCHIVES: &str = "Later nodes may get an older image of the same name: see `musterctl image archives`, \
    and remove that archive.";

/// The first bytes of files of gzip and zstd.
const COMPRESSED: [&[u8]; 2] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd"];

/// Give the images of an archive to the nodes, without a registry; without -n also to later nodes
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl image import web.tar                   after: docker save -o web.tar web:1\n  \
    musterctl image import web.tar -n role=worker")]
pub(crate) struct Import {
    /// A tar file in the format of OCI or of `docker save`
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
}

#[derive(Debug, thiserror::Error)]
enum ArchiveError {
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error("cannot import {}: it is empty, or no regular file\ntry: `docker save -o FILE IMAGE`", .0.display())]
    NoFile(PathBuf),
    #[error(
        "cannot import {}: it has more than {}\ntry: an archive for each image",
        .0.display(), format_size(MAX_IMAGE_ARCHIVE)
    )]
    TooLarge(PathBuf),
    #[error("cannot import {}: it is compressed\ntry: decompress it first", .0.display())]
    Compressed(PathBuf),
}

impl CommandError for ArchiveError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// An archive on this machine.
#[derive(Debug)]
struct Archive {
    path: PathBuf,
    file: File,
    size: u64,
    digest: Vec<u8>,
    /// The digests by which nodes fetch it from each other. Empty if it is too large for that.
    manifest: Vec<u8>,
}

impl Archive {
    /// Opens the file, and reads it once for its digests.
    fn open(path: &Path) -> Result<Self, ArchiveError> {
        let unreadable = |error| ArchiveError::Read(path.to_owned(), error);
        let found = path.metadata().map_err(unreadable)?;
        if !found.is_file() || found.len() == 0 {
            return Err(ArchiveError::NoFile(path.to_owned()));
        }
        if found.len() > MAX_IMAGE_ARCHIVE {
            return Err(ArchiveError::TooLarge(path.to_owned()));
        }
        let file = File::open(path).map_err(unreadable)?;
        let mut archive = Self {
            path: path.to_owned(),
            file,
            size: found.len(),
            digest: Vec::new(),
            manifest: Vec::new(),
        };
        let (mut hash, mut chunks) = (Context::new(&SHA256), ChunkHasher::default());
        for offset in archive.offsets() {
            let chunk = archive.read(offset)?;
            if offset == 0 && COMPRESSED.iter().any(|start| chunk.starts_with(start)) {
                return Err(ArchiveError::Compressed(archive.path));
            }
            hash.update(&chunk);
            chunks.update(&chunk);
        }
        archive.file.rewind().map_err(unreadable)?;
        archive.digest = hash.finish().as_ref().to_vec();
        archive.manifest = ReleaseManifest::of_images(chunks).to_bytes().unwrap_or_default();
        Ok(archive)
    }

    fn offsets(&self) -> impl Iterator<Item = u64> + use<> {
        (0..self.size).step_by(MAX_IMAGE_CHUNK)
    }

    /// Reads the next chunk, which has this offset.
    fn read(&mut self, offset: u64) -> Result<Vec<u8>, ArchiveError> {
        let left = usize::try_from(self.size - offset).unwrap_or(usize::MAX);
        let mut chunk = vec![0; left.min(MAX_IMAGE_CHUNK)];
        let read = self.file.read_exact(&mut chunk);
        read.map(|()| chunk).map_err(|error| ArchiveError::Read(self.path.clone(), error))
    }

    /// Sends it to the nodes. Removes those that fail from the list, and returns their errors.
    async fn upload(
        &mut self,
        api: &mut ApiClient,
        nodes: &mut Vec<String>,
        progress: &mut ProgressDisplay,
    ) -> Result<Vec<(String, CallError)>, CommandFailure> {
        let (size, mut failures) = (self.size, Vec::new());
        for offset in self.offsets() {
            let (archive, body) = (self.digest.clone(), self.read(offset)?);
            let sent = offset + body.len() as u64;
            let chunk = UploadImageChunkRequest { archive, size, offset, body, nodes: Vec::new() };
            failures.extend(send_chunk(api, chunk.clone(), nodes).await?);
            // The wait for many nodes that are off can outlast the uploads on the others. A first chunk begins those again.
            if offset == 0 && !failures.is_empty() && !nodes.is_empty() {
                failures.extend(send_chunk(api, chunk, nodes).await?);
            }
            if nodes.is_empty() {
                break;
            }
            // One plain line for each tenth.
            let text = format!("{} of {} sent", format_size(sent), format_size(size));
            progress.update_keyed("archive", &(sent * 10 / size).to_string(), &text);
        }
        Ok(failures)
    }
}

/// Sends a chunk to the nodes. Removes those that fail from the list, and returns their errors.
async fn send_chunk(
    api: &mut ApiClient,
    chunk: UploadImageChunkRequest,
    nodes: &mut Vec<String>,
) -> Result<Vec<(String, CallError)>, CallError> {
    let what = "send the archive";
    let request = UploadImageChunkRequest { nodes: nodes.clone(), ..chunk };
    let mut failures = Vec::new();
    for failure in api.upload_image_chunk(what, request).await?.failures {
        let (endpoint, message) = (api.endpoint().to_owned(), failure.reason);
        let error = if failure.silent {
            CallError::SilentNode { what, message }
        } else {
            CallError::Failed { what, code: tonic::Code::FailedPrecondition, endpoint, message }
        };
        nodes.retain(|node| *node != failure.node);
        failures.push((failure.node, error));
    }
    Ok(failures)
}

impl Import {
    pub(super) async fn run(
        self,
        is_for_cluster: bool,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (what, usual_timeout) = ("import the images", api.timeout());
        let mut archive = Archive::open(&self.file)?;
        let mut nodes = api.fix_selected_nodes(what).await?;
        let mut progress = ProgressDisplay::new();
        let hundreds = u32::try_from(nodes.len().div_ceil(100)).unwrap_or(u32::MAX);
        api.set_timeout(usual_timeout.max(CHUNK_WAIT * hundreds));
        let failures = archive.upload(api, &mut nodes, &mut progress).await?;
        if !nodes.is_empty() {
            progress.update("archive", "the nodes import it");
        }
        api.set_timeout(usual_timeout.max(IMPORT_WAIT));
        let manifest = if is_for_cluster { archive.manifest } else { Vec::new() };
        let request = ImportImagesRequest { archive: archive.digest, manifest: manifest.clone() };
        // A node discards the archive with the first call.
        let import = async |api: &mut ApiClient| api.import_images(what, request.clone()).await;
        let mut answered = api.call_nodes(&nodes, false, &import).await?;
        progress.finish();
        answered.failures.extend(failures);
        if !is_for_cluster || answered.answers.is_empty() {
            return show_answers(answered, out, ImagesView::of);
        }
        let images = common_names(&answered.answers);
        let shown = show_answers(answered, out, ImagesView::of);
        if manifest.is_empty() {
            let limit = format_size(MAX_SIZE);
            out.note(OLDER_ARCHIVES);
            shown?;
            let unkept = format!(
                "the present nodes have the images, but the archive has more than {limit}, so later nodes will not\n\
                 try: an archive for each image, or `-n all` if the present nodes are enough"
            );
            return Incomplete::check(&[unkept], ExitCode::Failed);
        }
        api.set_timeout(usual_timeout);
        let what = "keep the imported archive for other nodes";
        let request = AddImageArchiveRequest { manifest, images };
        api.add_image_archive(what, request).await.inspect_err(|_| out.note(OLDER_ARCHIVES))?;
        out.note(
            "Nodes that lack the archive, or join later, fetch it: see `musterctl image archives`.",
        );
        shown
    }
}

/// Returns the names of the images that all nodes have reported. With a name that one has made up, the archive would
/// replace another.
fn common_names(answers: &[(String, ImagesReply)]) -> Vec<String> {
    let has = |reply: &ImagesReply, name: &str| reply.images.iter().any(|image| image.name == name);
    let first = answers.iter().take(1).flat_map(|(_, reply)| &reply.images);
    let common = first.filter(|image| answers.iter().all(|(_, reply)| has(reply, &image.name)));
    common.map(|image| image.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use muster_messages::operator::Image;

    use super::*;

    #[test]
    fn one_node_cannot_add_a_name_to_an_archive() {
        let answer = |names: &str| {
            let image = |name: &str| Image { name: name.to_owned(), ..Image::default() };
            let images = names.split(' ').map(image).collect();
            (String::new(), ImagesReply { images, ..ImagesReply::default() })
        };
        assert_eq!(common_names(&[answer("db web"), answer("cache web")]), ["web"]);
    }

    #[test]
    fn a_file_that_no_node_would_take_is_not_sent() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.tar");
        let open = |start: &[u8], size| {
            std::fs::write(&path, start).unwrap();
            File::options().write(true).open(&path).unwrap().set_len(size).unwrap();
            Archive::open(&path)
        };
        assert!(matches!(open(b"", 0), Err(ArchiveError::NoFile(_))));
        assert!(matches!(open(b"", MAX_IMAGE_ARCHIVE + 1), Err(ArchiveError::TooLarge(_))));
        assert!(matches!(open(b"\x1f\x8b", 512), Err(ArchiveError::Compressed(_))));
        assert!(matches!(Archive::open(directory.path()), Err(ArchiveError::NoFile(_))));
        let archive = open(b"layer.tar", 512).unwrap();
        assert_eq!(
            (archive.size, ReleaseManifest::parse(&archive.manifest).unwrap().size()),
            (512, 512)
        );
    }
}
