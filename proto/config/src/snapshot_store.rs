//! The S3 bucket that gets the snapshots of etcd.

use std::collections::BTreeMap;

use super::SecretText;
use super::age_keys::abbreviated;
use super::bucket_values::BucketPath;
use super::fields::snapshot_store::{
    S3_CA, S3_ENDPOINT, S3_KEY_ID, S3_RECIPIENTS, S3_REGION, S3_RETENTION, S3_SECRET, S3_URL,
};
use super::tree::YamlNode;
use super::value::REDACTED;

/// The server of a bucket, and the credentials for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketAccess {
    /// `None` for AWS.
    pub endpoint: Option<String>,
    pub region: String,
    pub key_id: SecretText,
    pub secret: SecretText,
    /// That of temporary credentials.
    pub session_token: Option<SecretText>,
    /// Certificates as PEM.
    pub authorities: Option<SecretText>,
}

/// `cluster.etcd.snapshots.s3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotStore {
    pub path: BucketPath,
    pub access: BucketAccess,
    /// They get snapshots of etcd alone.
    pub recipients: Vec<String>,
    /// `None`: nothing is deleted.
    pub retention_days: Option<u16>,
}

impl SnapshotStore {
    pub(super) fn read(root: &YamlNode) -> Option<Self> {
        let access = BucketAccess {
            endpoint: S3_ENDPOINT.find(root).flatten(),
            region: S3_REGION.find(root)?,
            key_id: S3_KEY_ID.find(root)??,
            secret: S3_SECRET.find(root)??,
            session_token: None,
            authorities: S3_CA.find(root).flatten(),
        };
        let recipients = S3_RECIPIENTS.find(root).unwrap_or_default();
        let retention_days = S3_RETENTION.find(root)?;
        Some(Self { path: S3_URL.find(root)??, access, recipients, retention_days })
    }

    /// Every setting as text, by its path in the document.
    pub(super) fn values(&self) -> BTreeMap<String, String> {
        let BucketAccess { endpoint, region, key_id, secret, authorities, .. } = &self.access;
        let exposed = |text: &SecretText| text.expose().to_owned();
        let retention =
            self.retention_days.map_or_else(|| "off".to_owned(), |days| format!("{days}d"));
        let recipients: Vec<_> = self.recipients.iter().map(|key| abbreviated(key)).collect();
        let all = [
            (S3_URL.path(), Some(self.path.to_string())),
            (S3_ENDPOINT.path(), endpoint.clone()),
            (S3_REGION.path(), Some(region.clone())),
            (S3_KEY_ID.path(), Some(exposed(key_id))),
            (S3_SECRET.path(), Some(exposed(secret))),
            (S3_CA.path(), authorities.as_ref().map(exposed)),
            (S3_RECIPIENTS.path(), Some(recipients.join("\n"))),
            (S3_RETENTION.path(), Some(retention)),
        ];
        all.into_iter().filter_map(|(path, text)| Some((path.to_owned(), text?))).collect()
    }

    pub(super) fn redact(&mut self) {
        self.access.secret = SecretText::new(REDACTED.to_owned());
    }
}
