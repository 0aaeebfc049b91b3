//! `release import`: sends one node the parts of a release that it lacks; the others fetch theirs from there and from
//! each other.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use muster_messages::operator::{
    ImportReleaseReply, ImportReleaseRequest, UploadReleaseChunkRequest,
};
use muster_release::{Architecture, SignedManifest, compress_chunk};
use serde::Serialize;

use super::error::ReleaseError;
use super::source::{LocalRelease, ReleaseSource};
use super::trust::ClusterKeys;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, ProgressDisplay, Render, format_size};

/// Attempts to send what a node lacks. Each continues the one before, unless another node has to take over.
const MAX_ATTEMPTS: usize = 5;

/// Give the release FILE to the cluster; every node then fetches it
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl release import 0.2.0.release")]
pub(crate) struct Import {
    /// Path of the release, a URL (downloaded with curl), a reference in an OCI registry, or the directory of an OCI
    /// layout that has it as its layer
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
    /// Architecture to take from a reference that has several
    #[arg(long, value_name = "NAME")]
    architecture: Option<Architecture>,
    /// Use HTTP without TLS for the registry
    #[arg(long)]
    plain_http: bool,
}

impl Import {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { file, architecture, plain_http } = self;
        let local = ReleaseSource { location: &file, architecture, plain_http }.fetch().await?;
        let mut release = local.open()?;
        let signed = release.signed().clone();
        // A node would keep the good chunks of a damaged file for a while.
        super::file::check_contents(&mut release).map_err(ReleaseError::archive(&local.name))?;
        // Any refusal is left to the node.
        if !api.context().description.release_keys.is_empty()
            && let keys = ClusterKeys::fetch(api).await?
            && keys.is_pending
            && keys.verify(&signed).is_ok()
        {
            keys.establish(api).await?;
        }
        let node = send(&local, &signed, api).await?;
        let version = signed.manifest().version.to_string();
        Ok(out.show(&Imported { version, digest: signed.digest().to_string(), node })?)
    }
}

/// Sends a release with these signatures. Returns the node that has taken it.
pub(super) async fn send(
    local: &LocalRelease,
    signed: &SignedManifest,
    api: &mut ApiClient,
) -> Result<String, CommandFailure> {
    let mut progress = ProgressDisplay::new();
    for _ in 0..MAX_ATTEMPTS {
        let mut reply = begin(api, signed).await?;
        while reply.is_searching {
            progress.update("release", "the node takes the parts that it has");
            reply = begin(api, signed).await?;
        }
        if reply.missing.is_empty() {
            progress.finish();
            return Ok(reply.node);
        }
        upload(local, api, signed, &reply, &mut progress).await?;
    }
    Err(ReleaseError::NotImported.into())
}

/// Sends the chunks that the node lacks. Ends early if another node has to take the calls: it lacks
/// others.
async fn upload(
    local: &LocalRelease,
    api: &mut ApiClient,
    signed: &SignedManifest,
    reply: &ImportReleaseReply,
    progress: &mut ProgressDisplay,
) -> Result<(), CommandFailure> {
    let endpoint = api.endpoint().to_owned();
    let release = signed.digest().as_bytes().to_vec();
    let mut file = local.open()?;
    let mut missing: BTreeSet<_> = reply.missing.iter().copied().collect();
    let (mut chunk, mut sent) = (Vec::new(), 0);
    let failed = ReleaseError::archive(&local.name);
    while !missing.is_empty()
        && let Some(number) = file.next_chunk(&mut chunk).map_err(&failed)?
    {
        let number = u32::try_from(number).unwrap_or(u32::MAX);
        if !missing.remove(&number) {
            continue;
        }
        let body = compress_chunk(std::mem::take(&mut chunk));
        sent += body.len() as u64;
        let request = UploadReleaseChunkRequest { release: release.clone(), number, body };
        let what = "send the release";
        let uploaded = api.upload_release_chunk(what, request).await;
        match uploaded {
            Err(CallError::Failed { .. }) if api.endpoint() != endpoint => return Ok(()),
            uploaded => drop(uploaded?),
        }
        // One plain line each time the size has doubled.
        let magnitude = sent.checked_ilog2().unwrap_or_default().to_string();
        progress.update_keyed("release", &magnitude, &format_size(sent));
    }
    Ok(())
}

async fn begin(
    api: &mut ApiClient,
    signed: &SignedManifest,
) -> Result<ImportReleaseReply, CallError> {
    let request = ImportReleaseRequest { head: signed.to_head() };
    api.import_release("import the release", request).await
}

#[derive(Debug, Serialize)]
struct Imported {
    version: String,
    digest: String,
    /// The node that took it.
    node: String,
}

impl Render for Imported {
    fn prose(&self) -> String {
        format!(
            "{} has release {}. The other nodes fetch it now: `musterctl release list` shows which do not have \
             it yet.",
            self.node, self.version
        )
    }
}
