//! `config upload`: gives a manifest to one control-plane node, and names it in the configuration. The others fetch it.

use std::path::PathBuf;

use clap::Args;
use muster_config::{ClusterConfig, split_manifest};
use muster_messages::operator::UploadManifestRequest;
use muster_release::{CHUNK, ChunkHasher, Digest, ReleaseManifest};
use muster_types::limits::MAX_MANIFEST_FILE;
use serde_json::json;

use super::options::ApplyOptions;
use super::patch::patched;
use super::review::review_and_apply;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::{ApiClient, CallIdempotency};
use crate::files;
use crate::output::Printer;

/// Calls for each chunk. Another node may take over, which lacks those sent so far.
const MAX_ATTEMPTS: usize = 4;

/// Upload a manifest of up to 16 MiB, and add it to the configuration; Muster then applies its objects
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config upload cilium.yaml\n  \
    musterctl config upload flux/install.yaml --name flux    for a file whose name another add-on has\n  \
    helm template web ./chart | musterctl config upload - --name web\n  \
    musterctl config patch -p 'cluster: {uploadedManifests: {web: null}}' --yes   deletes its objects")]
pub(crate) struct Upload {
    /// Objects of Kubernetes as for `kubectl apply`, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Its key in cluster.uploadedManifests; an upload replaces that of the same name [default: FILE without its
    /// extension, unless another add-on has that name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    options: ApplyOptions,
}

#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error("cannot upload {}: it {}", .0.display(), .1)]
    Invalid(PathBuf, String),
    #[error(
        "the manifest needs a name of 1 to 63 letters, digits, `-`, `_` or `.`\ntry: --name NAME"
    )]
    Name,
    #[error("no node has taken the whole manifest; nothing was changed\ntry: musterctl status")]
    Incomplete,
}

impl CommandError for UploadError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Invalid(..) | Self::Name => ExitCode::Config,
            Self::Incomplete => ExitCode::Failed,
        }
    }
}

impl Upload {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { file, name, mut options } = self;
        let is_stdin = file.as_os_str() == "-";
        let text = if is_stdin {
            files::read_stdin(MAX_MANIFEST_FILE)
        } else {
            files::read(&file, MAX_MANIFEST_FILE)
        }?;
        let description = describe(&text).map_err(|why| UploadError::Invalid(file.clone(), why))?;
        let stem =
            file.file_stem().filter(|_| !is_stdin).map(|stem| stem.to_string_lossy().into_owned());
        options.implied_name = stem.clone().filter(|_| name.is_none());
        let name = name.or(stem).ok_or(UploadError::Name)?;
        let digest = Digest::of(&description).to_string();
        let patch = json!({"cluster": {"uploadedManifests": {name: digest}}}).to_string();
        ClusterConfig::parse(&[("a".to_owned(), patch.clone())].into())
            .map_err(|_| UploadError::Name)?;
        send(api, &description, text.as_bytes()).await?;
        let (files, options) = patched(api, &[patch], options).await?;
        review_and_apply(api, files, &options).await?.finish(api, &options, out).await
    }
}

/// Checks a manifest, and returns the digests of its chunks.
fn describe(text: &str) -> Result<Vec<u8>, String> {
    // A failed command leaves a pipe empty, and that would delete the objects.
    if split_manifest(text)?.is_empty() {
        return Err("has no objects".to_owned());
    }
    let mut hasher = ChunkHasher::default();
    hasher.update(text.as_bytes());
    ReleaseManifest::of_objects(hasher)
        .to_bytes()
        .map_err(|error| format!("cannot be described: {error}"))
}

async fn send(api: &mut ApiClient, description: &[u8], bytes: &[u8]) -> Result<(), CommandFailure> {
    let mut number = 0;
    for _ in 0..MAX_ATTEMPTS * bytes.len().div_ceil(CHUNK) {
        let body = bytes.chunks(CHUNK).nth(number as usize).unwrap_or_default().to_vec();
        let request = UploadManifestRequest { description: description.to_vec(), number, body };
        let reply = api
            .call(
                CallIdempotency::Idempotent,
                "upload the manifest",
                request,
                async |client, request| client.upload_manifest(request).await,
            )
            .await?;
        let Some(next) = reply.missing.first() else { return Ok(()) };
        number = *next;
    }
    Err(UploadError::Incomplete.into())
}
