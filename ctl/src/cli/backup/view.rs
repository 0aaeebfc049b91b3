//! The summary of a backup, for `backup verify` and for the plan of `restore`.

use muster_messages::operator::BackupDescription;
use muster_types::text::{counted, sanitize, short_list};
use muster_types::{ClusterId, UnixMillis};
use serde::Serialize;

use super::open::OpenedBackup;
use crate::output::{format_size, non_empty};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupView {
    location: String,
    cluster_name: String,
    cluster_id: String,
    time: String,
    muster_version: String,
    kubernetes_version: Option<String>,
    pub(crate) nodes: Vec<String>,
    operators: Vec<String>,
    config_files: Vec<String>,
    uploads: usize,
    /// The images that the cluster had imported. They are not in the backup.
    pub(crate) missing_images: Vec<String>,
    etcd_bytes: u64,
    etcd_revision: i64,
    etcd_keys: u64,
    /// Reason not to rely on it.
    pub(crate) problem: Option<String>,
}

fn sanitized<'a>(texts: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut all: Vec<_> = texts.into_iter().map(|text| sanitize(text)).collect();
    all.sort();
    all
}

impl BackupView {
    pub(crate) fn new(OpenedBackup { location, backup }: &OpenedBackup) -> Self {
        let of: &BackupDescription = &backup.parts.description;
        Self {
            location: location.clone(),
            cluster_name: sanitize(&of.cluster_name),
            cluster_id: ClusterId::try_from(&of.cluster_id[..]).map_or_default(|id| id.to_string()),
            time: UnixMillis::from_millis(of.taken_ms).to_rfc3339(),
            muster_version: sanitize(&of.muster_version),
            kubernetes_version: non_empty(sanitize(&of.kubernetes_version)),
            nodes: sanitized(of.members.iter().map(|member| &member.name)),
            operators: sanitized(&of.operator_names),
            config_files: sanitized(of.config_files.keys()),
            uploads: backup.parts.uploads.len(),
            missing_images: sanitized(&of.images),
            etcd_bytes: backup.etcd.size,
            etcd_revision: backup.etcd.contents.revision,
            etcd_keys: backup.etcd.contents.keys,
            problem: non_empty(sanitize(&of.problem)),
        }
    }

    /// Returns a line for each subject.
    pub(crate) fn lines(&self) -> Vec<String> {
        let kubernetes = self.kubernetes_version.as_ref();
        let kubernetes = kubernetes.map_or_default(|version| format!(", Kubernetes {version}"));
        let (files, uploads) = (self.config_files.len(), self.uploads);
        let rows = [
            ("Backup", self.location.clone()),
            ("Cluster", format!("{} ({:.10})", self.cluster_name, self.cluster_id)),
            ("Time", self.time.clone()),
            ("Versions", format!("Muster {}{kubernetes}", self.muster_version)),
            ("Nodes", short_list(&self.nodes)),
            ("Operators", self.operators.join(", ")),
            ("Settings", format!("{}, {}", counted(files, "file"), counted(uploads, "upload"))),
            (
                "etcd",
                format!(
                    "{}, revision {}, keys: {}",
                    format_size(self.etcd_bytes),
                    self.etcd_revision,
                    self.etcd_keys
                ),
            ),
        ];
        let problem = self.problem.clone().map(|problem| ("Problem", problem));
        rows.into_iter().chain(problem).map(|(name, text)| format!("{name:<11}{text}")).collect()
    }
}
