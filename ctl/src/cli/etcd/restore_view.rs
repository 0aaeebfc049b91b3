//! Output of `etcd restore`: the plan, and the progress.

use data_encoding::HEXLOWER;
use muster_backup::EtcdBackup;
use muster_messages::operator::etcd_restore_reply::Phase;
use muster_messages::operator::{EtcdRestoreReply, PlanEtcdRestoreReply};
use serde::Serialize;

use crate::output::{Render, format_size, non_empty, shell_word};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RestorePlanView {
    backup: BackupView,
    source: String,
    others: Vec<String>,
    silent: Vec<String>,
    saves_present_data: bool,
    restarts_api_servers: bool,
    suspends_object: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct BackupView {
    bytes: u64,
    sha256: String,
    has_checksum: bool,
    revision: i64,
    keys: u64,
}

impl RestorePlanView {
    pub(super) fn new(backup: &EtcdBackup, plan: PlanEtcdRestoreReply) -> Self {
        Self {
            backup: BackupView {
                bytes: backup.size,
                sha256: HEXLOWER.encode(&backup.digest),
                has_checksum: backup.has_checksum,
                revision: backup.contents.revision,
                keys: backup.contents.keys,
            },
            source: plan.source,
            others: plan.others,
            silent: plan.silent,
            saves_present_data: plan.has_data,
            restarts_api_servers: plan.restarts_api_servers,
            suspends_object: plan.suspends_object,
        }
    }
}

impl Render for RestorePlanView {
    fn text(&self) -> String {
        let Self { backup: BackupView { bytes, revision, keys, .. }, source, .. } = self;
        let size = format_size(*bytes);
        let mut lines = vec![format!("The backup: revision {revision}, {size}, keys: {keys}.")];
        if !self.backup.has_checksum {
            lines.push(
                "It is a `db` file, which has no checksum, and may lack its member's last writes."
                    .into(),
            );
        }
        lines.push("The plan:".into());
        lines.push(if self.saves_present_data {
            format!("- Save a snapshot of the present data on {source}, which keeps those of its last three restores.")
        } else {
            format!("- Save no snapshot of the present data: {source} has none.")
        });
        lines.push(format!(
            "- Stop etcd on all nodes, and start it from the backup on {source}.\n  \
             Lost: every write since the backup. Kept: CAs, nodes, operators, tokens and configuration.\n\
             - Raise and compact the revision, so that every watch ends and its client reads again."
        ));
        if !self.others.is_empty() {
            lines.push(format!("- Copy the data to {}.", self.others.join(", ")));
        }
        lines.extend(self.silent.iter().map(|name| {
            format!("  {name} does not answer. It follows when it is back; until then it may serve old data.")
        }));
        if self.restarts_api_servers {
            lines.push("- Restart the API servers. Pods that the backup lacks are stopped.".into());
        }
        if self.suspends_object {
            lines.push(
                "- Follow no MusterConfig object until `musterctl config resume`: it may be that of the other cluster."
                    .into(),
            );
        }
        lines.join("\n")
    }
}

/// The last restore.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RestoreProgressView {
    id: u64,
    phase: &'static str,
    source: Option<String>,
    sha256: Option<String>,
    revision: Option<i64>,
    previous_data: Option<String>,
    problem: Option<String>,
    waiting: Vec<String>,
    #[serde(skip)]
    summary: String,
}

impl From<EtcdRestoreReply> for RestoreProgressView {
    fn from(reply: EtcdRestoreReply) -> Self {
        let EtcdRestoreReply { source, revision, problem, waiting, .. } = &reply;
        let restored = format!("etcd is restored, and continues at revision {revision}");
        let (phase, summary) = match reply.phase() {
            Phase::Unspecified => ("none", "no restore is known".to_owned()),
            Phase::Preparing => {
                ("preparing", format!("{source} checks the backup and saves the present data"))
            }
            Phase::Starting => ("starting", format!("{source} starts etcd from the backup")),
            Phase::Joining => {
                ("joining", format!("{restored}; still to join: {}", waiting.join(", ")))
            }
            Phase::Done => ("done", restored),
            Phase::Failed if *revision == 0 => (
                "failed",
                format!("the restore on {source} has ended with etcd unchanged: {problem}"),
            ),
            Phase::Failed => {
                ("failed", format!("the restore has failed: {problem}; restore again"))
            }
        };
        Self {
            id: reply.id,
            phase,
            source: non_empty(reply.source),
            sha256: non_empty(HEXLOWER.encode(&reply.sha256)),
            revision: (reply.revision != 0).then_some(reply.revision),
            previous_data: non_empty(reply.previous_data),
            problem: non_empty(reply.problem),
            waiting: reply.waiting,
            summary,
        }
    }
}

impl Render for RestoreProgressView {
    fn text(&self) -> String {
        self.summary.clone()
    }

    fn prose(&self) -> String {
        let (Some(source), Some(file)) = (&self.source, &self.previous_data) else {
            return String::new();
        };
        format!(
            "To undo it: musterctl read {} -n {source} > before.db && musterctl etcd restore before.db",
            shell_word(file)
        )
    }
}
