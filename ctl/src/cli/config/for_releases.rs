//! What the commands about releases read and change in the configuration.

use muster_config::ReleaseTrust;
use serde_json::Value;

use super::fetch::{Secrets, fetch};
use super::options::ApplyOptions;
use super::review::review_and_apply;
use super::{history, patch};
use crate::cli::failure::CommandFailure;
use crate::client::{ApiClient, CallError};

/// Returns `cluster.releases`. The other fields are not checked: they are redacted, and may be of a later version.
pub(crate) async fn release_trust(api: &mut ApiClient) -> Result<ReleaseTrust, CallError> {
    let current = fetch(api, "read the trusted release keys", 0, Secrets::Redacted).await?;
    let files: Vec<Value> =
        current.files.iter().filter_map(|file| serde_saphyr::from_str(&file.text).ok()).collect();
    let field = |name: &str| {
        files.iter().map(|file| &file["cluster"]["releases"][name]).find(|value| !value.is_null())
    };
    let keys = field("keys").and_then(Value::as_array).into_iter().flatten();
    let threshold = field("threshold").and_then(|n| n.to_string().trim_matches('"').parse().ok());
    Ok(ReleaseTrust {
        keys: keys.filter_map(Value::as_str).map(str::to_owned).collect(),
        threshold: threshold.unwrap_or(1),
    })
}

pub(crate) async fn has_version_with_message(
    api: &mut ApiClient,
    message: &str,
) -> Result<bool, CallError> {
    Ok(history::fetch(api).await?.iter().any(|version| version.message == message))
}

/// Like `config patch --message --no-preview`, without output.
pub(crate) async fn patch_with_message(
    api: &mut ApiClient,
    values: &str,
    message: &str,
) -> Result<(), CommandFailure> {
    let message = message.to_owned();
    let mut options = ApplyOptions { message, ..ApplyOptions::default() };
    options.safety.no_preview = true;
    let (files, options) = patch::patched(api, &[values.to_owned()], options).await?;
    review_and_apply(api, files, &options).await?;
    Ok(())
}
