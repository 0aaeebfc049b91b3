//! Fetches a version of the configuration, and the nodes that it is for.

use muster_config::{ClusterConfig, ListRule, SnapshotStore};
use muster_messages::hello::NodeRole;
use muster_messages::operator::{ConfigRevision, GetConfigRequest, Member};
use muster_types::{ConfigFiles, NodeName, Role};

use crate::client::{ApiClient, CallError};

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

/// The files of a version, and the rule by which the cluster reads their lists.
#[derive(Clone)]
pub(super) struct StoredFiles {
    pub(super) files: ConfigFiles,
    pub(super) rule: ListRule,
}

impl From<ConfigRevision> for StoredFiles {
    fn from(revision: ConfigRevision) -> Self {
        let files = revision.files.into_iter().map(|file| (file.name, file.text)).collect();
        Self { files, rule: ListRule::from_flag(revision.merges_lists) }
    }
}

/// Fetches a version with its files; 0 for the current one. `what` completes "cannot …".
pub(super) async fn fetch(
    api: &mut ApiClient,
    what: &'static str,
    version: u64,
    secrets: Secrets,
) -> Result<ConfigRevision, CallError> {
    let message =
        GetConfigRequest { version, show_secrets: secrets == Secrets::Shown, compare_with: 0 };
    get(api, what, message).await
}

/// Fetches a redacted version in which the values that differ from version `other` are marked.
pub(super) async fn fetch_compared(
    api: &mut ApiClient,
    what: &'static str,
    version: u64,
    other: u64,
) -> Result<ConfigRevision, CallError> {
    let message = GetConfigRequest { version, show_secrets: false, compare_with: other };
    get(api, what, message).await
}

async fn get(
    api: &mut ApiClient,
    what: &'static str,
    message: GetConfigRequest,
) -> Result<ConfigRevision, CallError> {
    let reply = api.get_config(what, message).await?;
    reply.revision.ok_or_else(|| api.invalid_reply("it has no configuration"))
}

/// Returns the name and the role of every member.
pub(super) async fn members(api: &mut ApiClient) -> Result<Vec<(NodeName, Role)>, CallError> {
    let members = api.list_members_for("find the nodes").await?.members;
    let nodes: Option<_> = members.iter().map(name_and_role).collect();
    nodes.ok_or_else(|| api.invalid_reply("a member has no name or no role"))
}

pub(super) fn name_and_role(member: &Member) -> Option<(NodeName, Role)> {
    Some((member.name.parse().ok()?, NodeRole::role_of(member.role)?))
}

/// Returns `cluster.etcd.snapshots.s3`, with its secret.
pub(crate) async fn snapshot_store(
    api: &mut ApiClient,
) -> Result<Option<SnapshotStore>, CallError> {
    let current = fetch(api, "read the credentials for S3", 0, Secrets::Shown).await?;
    let files = current.files.into_iter().map(|file| (file.name, file.text)).collect();
    Ok(ClusterConfig::parse(&files).ok().and_then(|config| config.snapshot_store()))
}
