//! Fetches a version of the configuration, and the nodes that it is for.

use muster_config::{ClusterConfig, ListRule, SnapshotStore, has_references};
use muster_messages::hello::NodeRole;
use muster_messages::operator::{ConfigFile, ConfigRevision, GetConfigRequest, Member};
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
    let revision = reply.revision.ok_or_else(|| api.invalid_reply("it has no configuration"))?;
    if revision.files.iter().any(could_read_local_secrets) {
        return Err(
            api.invalid_reply("its configuration refers to a file or a variable of this machine")
        );
    }
    Ok(revision)
}

/// No honest node stores a reference. One in its reply would be resolved if the user saved the text and applied it.
fn could_read_local_secrets(ConfigFile { name, text }: &ConfigFile) -> bool {
    // `config get` may print the name as a comment, and a shell drops NUL bytes.
    has_references(text) || has_references(&format!("# {name}\n{text}").replace('\0', ""))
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

/// Returns `cluster.etcd.snapshots.s3`.
pub(crate) async fn snapshot_store(
    api: &mut ApiClient,
    show_secrets: bool,
) -> Result<Option<SnapshotStore>, CallError> {
    let current =
        fetch(api, "read the bucket's settings", 0, Secrets::of_option(show_secrets)).await?;
    let files = current.files.into_iter().map(|file| (file.name, file.text)).collect();
    Ok(ClusterConfig::parse(&files).ok().and_then(|config| config.snapshot_store()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_that_would_read_a_local_file_once_it_is_saved_is_noticed() {
        let is_noticed = |name: &str, text: &str| {
            could_read_local_secrets(&ConfigFile { name: name.to_owned(), text: text.to_owned() })
        };
        assert!(is_noticed("a.yaml", "a: !file b"));
        assert!(is_noticed("a.yaml", "a: b\n\0c: !env D"));
        assert!(is_noticed("a\nb: !file c", "{}"));
        assert!(!is_noticed("a.yaml", "a: '!file b' # !env C"));
    }
}
