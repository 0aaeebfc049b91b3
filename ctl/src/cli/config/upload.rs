//! `config upload`: gives a manifest or a chart to one control-plane node, and names it in the configuration. The others
//! fetch it.

use std::path::PathBuf;

use clap::Args;
use muster_messages::operator::UploadManifestRequest;
use muster_release::CHUNK;
use muster_types::NodeName;
use muster_types::kubernetes::ManifestObject;

use super::options::ApplyOptions;
use super::patch::patched;
use super::review::review_and_apply;
use crate::cli::failure::CommandFailure;
use crate::cli::upload_file::{UploadError, UploadFile};
use crate::client::ApiClient;
use crate::output::{Printer, print_notices};

/// Calls for each chunk. Another node may take over, which lacks those sent so far.
const MAX_ATTEMPTS: usize = 4;

/// Upload a manifest or a chart of up to 16 MiB, and add it to the configuration
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl config upload argo.yaml --namespace argocd     Muster then applies its objects\n  \
    musterctl config upload flux/install.yaml --name flux    for a file whose name another add-on has\n  \
    musterctl config upload web-1.2.3.tgz                    for `chart: web` in cluster.helmCharts\n  \
    musterctl config patch -p 'cluster: {uploadedManifests: {argo: null}}' --yes   deletes its objects")]
pub(crate) struct Upload {
    /// Objects of Kubernetes as for `kubectl apply`, the archive of a chart, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Its key in the configuration; an upload replaces that of the same name [default: FILE without its
    /// extension and a chart's version, unless another add-on has that name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Create this namespace, and put the objects into it that name none [default: default]
    #[arg(long, value_name = "NAME", value_parser = namespace)]
    namespace: Option<NodeName>,
    #[command(flatten)]
    options: ApplyOptions,
}

fn namespace(text: &str) -> Result<NodeName, &'static str> {
    text.parse().map_err(|_| "expected 1 to 63 lower-case letters, digits or '-'")
}

impl Upload {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { file, name, namespace, mut options } = self;
        let upload = UploadFile::read(&file, namespace.as_ref().map(NodeName::as_str))?;
        options.implied_name = upload.name.clone().filter(|_| name.is_none());
        let patch = upload.entry(&name.or(upload.name.clone()).ok_or(UploadError::Name)?)?;
        print_notices(upload.notice.clone());
        send(api, &upload).await?;
        let (files, options) = patched(api, &[patch], options).await?;
        review_and_apply(api, files, &options).await?.finish(api, &options, out).await
    }
}

/// Gives the files of a directory to a node.
pub(super) async fn send_all(api: &mut ApiClient, paths: &[PathBuf]) -> Result<(), CommandFailure> {
    for path in paths {
        send(api, &UploadFile::read(path, None)?).await?;
    }
    Ok(())
}

async fn send(api: &mut ApiClient, upload: &UploadFile) -> Result<(), CommandFailure> {
    let UploadFile { description, bytes, needs_level, .. } = upload;
    if *needs_level {
        let levels = api.fetch_version("upload the manifest").await?.feature_levels;
        if levels.unwrap_or_default().current < ManifestObject::LEVEL.into() {
            return Err(UploadError::Level.into());
        }
    }
    send_bytes(api, description, bytes).await
}

/// Gives a node an upload whose chunks have this description.
pub(crate) async fn send_bytes(
    api: &mut ApiClient,
    description: &[u8],
    bytes: &[u8],
) -> Result<(), CommandFailure> {
    let mut number = 0;
    for _ in 0..MAX_ATTEMPTS * bytes.len().div_ceil(CHUNK) {
        let body = bytes.chunks(CHUNK).nth(number as usize).unwrap_or_default().to_vec();
        let request = UploadManifestRequest { description: description.to_vec(), number, body };
        let reply = api.upload_manifest("upload the manifest", request).await?;
        let Some(next) = reply.missing.first() else { return Ok(()) };
        number = *next;
    }
    Err(UploadError::Incomplete.into())
}
