//! A release of Muster OS for a machine that is to install it. It has no cluster yet, so the context's keys decide.

use std::io::{self, Write};
use std::path::Path;

use muster_os::image::FILES;
use muster_release::{SignedManifest, TrustedKeys};

use super::error::ReleaseError;
use super::file;
use super::source::{LocalRelease, ReleaseSource};
use crate::cli::failure::CommandFailure;
use crate::context::ClusterContext;

/// A complete release with an image, and with a signature that the context trusts.
pub(crate) struct OsRelease {
    local: LocalRelease,
    signed: SignedManifest,
}

impl OsRelease {
    /// `architecture`: that of the machine.
    pub(crate) async fn fetch(
        location: &Path,
        architecture: &str,
        context: &ClusterContext,
    ) -> Result<Self, CommandFailure> {
        let source =
            ReleaseSource { location, architecture: architecture.parse().ok(), plain_http: false };
        let local = source.fetch().await?;
        let mut release = local.open()?;
        let (signed, path) = (release.signed().clone(), local.name.clone());
        let trusted = TrustedKeys::new(context.description.release_keys.clone(), 1)
            .map_err(ReleaseError::Keys)?;
        signed
            .verify(&trusted)
            .map_err(|reason| ReleaseError::NotTrusted { path: path.clone(), reason })?;
        let manifest = signed.manifest();
        if source.architecture != Some(manifest.architecture)
            || !FILES.iter().all(|name| manifest.has_program(name))
        {
            let expected = muster_types::text::sanitize(architecture);
            return Err(ReleaseError::NoImage { path, expected }.into());
        }
        file::check_contents(&mut release).map_err(ReleaseError::archive(&path))?;
        Ok(Self { local, signed })
    }

    /// Returns the names and sizes of the image's files, in the order of [`Self::send`].
    pub(crate) fn files(&self) -> Vec<(String, u64)> {
        let own = self
            .signed
            .manifest()
            .components()
            .iter()
            .filter(|one| FILES.contains(&one.name.as_str()));
        own.map(|one| (one.name.to_string(), one.size)).collect()
    }

    pub(crate) fn send(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut release = self.local.open().map_err(|error| io::Error::other(error.to_string()))?;
        let mut bytes = Vec::new();
        for chunk in self.signed.manifest().chunks() {
            release.next_chunk(&mut bytes).map_err(io::Error::other)?;
            if !chunk.has(&bytes) {
                return Err(io::Error::other("the release has changed since it was verified"));
            }
            if FILES.contains(&chunk.component.name.as_str()) {
                to.write_all(&bytes)?;
            }
        }
        Ok(())
    }
}
