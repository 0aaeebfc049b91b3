//! The keys with which a cluster verifies releases. The owner's first import also writes the keys that `init` chose into
//! the configuration: a cluster below feature level 7, and a machine of 0.2.0 that joins later, know no others.

use muster_config::ReleaseTrust;
use muster_release::{MinisignKey, SignedManifest, TrustedKeys, VerifyError};

use crate::cli::config;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::output::print_notice;

/// Message of the version of the configuration that adds these keys. They are added once: their removal is final.
const MESSAGE: &str = "release keys of `musterctl init`";

/// Reason why the cluster would not take a release.
#[derive(Debug, thiserror::Error)]
pub(super) enum TrustError {
    #[error(
        "the cluster trusts no release key\n\
         try: musterctl config patch -p 'cluster: {{releases: {{keys: [{0}]}}}}'"
    )]
    NoKeys(String),
    #[error(
        "{0}\n\
         try: if you built it, `musterctl upgrade --image FILE --sign`; if you trust its signer, add that key to \
         cluster.releases.keys"
    )]
    NotSigned(VerifyError),
    #[error("{0}\ntry: get the release again from its publisher")]
    WrongSignature(VerifyError),
}

impl CommandError for TrustError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

/// The keys that the cluster trusts, or will trust after [`Self::establish`].
pub(super) struct ClusterKeys {
    trust: ReleaseTrust,
    /// They are not in the cluster's configuration yet.
    pub(super) is_pending: bool,
    /// The cluster has them from `init`, outside of its configuration.
    is_trusted: bool,
    /// Those of the context.
    initial: Vec<String>,
}

impl ClusterKeys {
    pub(super) async fn fetch(api: &mut ApiClient) -> Result<Self, CommandFailure> {
        let initial = api.context().description.release_keys.iter();
        let initial: Vec<_> = initial.map(MinisignKey::to_string).collect();
        let mut trust = config::release_trust(api).await?;
        let mut takes_initial = false;
        if trust.keys.is_empty() {
            let listed = super::list::list_releases(api).await?;
            takes_initial = !listed.first_keys_have_ended;
            trust.keys = listed.trusted_keys;
        }
        let is_trusted = trust.keys == initial;
        let is_pending = takes_initial
            && !initial.is_empty()
            && !config::has_version_with_message(api, MESSAGE).await?;
        if is_pending {
            trust = ReleaseTrust { keys: initial.clone(), threshold: 1 };
        }
        Ok(Self { trust, is_pending, is_trusted, initial })
    }

    pub(super) fn verify(&self, signed: &SignedManifest) -> Result<(), TrustError> {
        let keys = self.trust.keys.iter().filter_map(|key| key.parse().ok()).collect();
        let keys = TrustedKeys::new(keys, self.trust.threshold).map_err(|_| {
            let known = Some(self.initial.join(", ")).filter(|keys| !keys.is_empty());
            TrustError::NoKeys(known.unwrap_or_else(|| "PUBLIC_KEY".to_owned()))
        })?;
        signed.verify(&keys).map_err(|error| match error {
            VerifyError::WrongSignature(_) => TrustError::WrongSignature(error),
            _ => TrustError::NotSigned(error),
        })
    }

    /// Writes pending keys into the cluster's configuration.
    pub(super) async fn establish(&self, api: &mut ApiClient) -> Result<(), CommandFailure> {
        if self.is_pending {
            let keys = &self.trust.keys;
            let patch = serde_json::json!({ "cluster": { "releases": { "keys": keys } } });
            match config::patch_with_message(api, &patch.to_string(), MESSAGE).await {
                // Only an admin may write them, and the import does not need that.
                Err(error) if self.is_trusted && error.exit_code() == ExitCode::Refused => {
                    return Ok(());
                }
                result => result?,
            }
            print_notice(&format!(
                "cluster.releases.keys now has the keys that `musterctl init` chose: [{}]\n\
                 if you keep the configuration in files, add them there",
                keys.join(", ")
            ));
        }
        Ok(())
    }
}
