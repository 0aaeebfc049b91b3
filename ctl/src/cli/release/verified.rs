//! A release that is checked on this machine, before anything in the cluster changes.

use std::path::Path;

use muster_release::{Architecture, SignedManifest};

use super::error::ReleaseError;
use super::source::{LocalRelease, ReleaseSource};
use super::trust::ClusterKeys;
use super::{file, import, sign};
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;

/// A complete release with signatures that the cluster accepts.
pub(crate) struct VerifiedRelease {
    local: LocalRelease,
    pub(crate) signed: SignedManifest,
    keys: ClusterKeys,
}

impl VerifiedRelease {
    /// Gets a release and verifies every byte. `key` adds a signature, which is not written to the file.
    pub(crate) async fn fetch(
        source: ReleaseSource<'_>,
        key: Option<&Path>,
        api: &mut ApiClient,
    ) -> Result<Self, CommandFailure> {
        if key.is_some() && !source.is_local() {
            return Err(ReleaseError::SignsDownload.into());
        }
        let keys = ClusterKeys::fetch(api).await?;
        let local = source.fetch().await?;
        let mut release = local.open()?;
        let mut signed = release.signed().clone();
        if let Some(key) = key {
            sign::add_signature(key, &mut signed)?;
        }
        keys.verify(&signed)?;
        file::check_contents(&mut release).map_err(ReleaseError::archive(&local.name))?;
        Ok(Self { local, signed, keys })
    }

    pub(crate) fn architecture(&self) -> Architecture {
        self.signed.manifest().architecture
    }

    /// Gives it to one node, from which the others fetch it.
    pub(crate) async fn import(&self, api: &mut ApiClient) -> Result<(), CommandFailure> {
        self.keys.establish(api).await?;
        import::send(&self.local, &self.signed, api).await.map(drop)
    }
}
