//! Fetches a version of the configuration.

use muster_messages::operator::{ConfigRevision, GetConfigRequest};

use crate::client::{ApiClient, CallError, CallIdempotency};

/// Treatment of the values that may be secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Secrets {
    /// The files as they were written. Only for admins; the audit log has it.
    Shown,
    /// The files without their secrets and comments.
    Redacted,
}

impl Secrets {
    /// Returns the choice of an option `--show-secrets`.
    pub(super) fn of_option(show_secrets: bool) -> Self {
        if show_secrets { Self::Shown } else { Self::Redacted }
    }
}

/// Fetches a version with its files; 0 for the current one. `what` completes "cannot …".
pub(super) async fn fetch(
    api: &mut ApiClient,
    what: &'static str,
    version: u64,
    secrets: Secrets,
) -> Result<ConfigRevision, CallError> {
    let message = GetConfigRequest { version, show_secrets: secrets == Secrets::Shown };
    let reply = api
        .call(CallIdempotency::Idempotent, what, message, async |client, request| {
            client.get_config(request).await
        })
        .await?;
    reply.revision.ok_or_else(|| api.invalid_reply("it has no configuration"))
}
