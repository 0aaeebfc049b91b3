//! `--from-backup`: what a new cluster takes from the backup of a lost one before its machines start.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use muster_config::{BUNDLED, Heirs};
use muster_messages::operator::{BackupDescription, BackupMember};
use muster_types::text::sanitize;
use muster_types::{ClusterId, NodeName, UnixMillis};
use serde::Serialize;
use serde_json::json;
use zeroize::Zeroizing;

use super::NewCluster;
use crate::cli::backup::open::{OpenedBackup, open};
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::parse;
use crate::context::RebuildSource;
use crate::files::FileError;
use crate::local::AddressBlock;
use crate::output::{Printer, non_empty};

/// Options of the commands that can prepare a rebuild.
#[derive(Debug, Default, Args)]
pub(crate) struct FromBackupOptions {
    /// Prepare the rebuild of a lost cluster, which `musterctl restore` finishes. BACKUP is a file, the URL of an
    /// object, or `s3://BUCKET/PREFIX` for the newest backup there
    #[arg(long, value_name = "BACKUP", value_parser = parse::path, requires = "identity",
        conflicts_with_all = ["from", "addons"])]
    from_backup: Option<PathBuf>,
    /// The file with that backup's private key, such as backup.key
    #[arg(long, value_name = "KEY", value_parser = parse::path, requires = "from_backup")]
    identity: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} names no valid cluster; nothing was written\ntry: an earlier backup")]
struct NoCluster(String);

impl CommandError for NoCluster {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl FromBackupOptions {
    /// Reads and checks the whole backup. `None` without the options.
    pub(crate) async fn open(
        &self,
        out: &mut Printer<'_>,
    ) -> Result<Option<LostCluster>, CommandFailure> {
        let Some((backup, key)) = self.from_backup.as_ref().zip(self.identity.as_ref()) else {
            return Ok(None);
        };
        let OpenedBackup { location, backup } =
            Box::pin(open((Some(backup), key), None, out)).await?;
        let description = backup.parts.description.clone();
        let id = ClusterId::try_from(description.cluster_id.as_slice()).ok();
        let named = id.zip(description.cluster_name.parse().ok());
        let (id, name) = named.ok_or_else(|| NoCluster(location.clone()))?;
        let identity = std::path::absolute(key).map_err(|e| FileError::Read(key.clone(), e))?;
        let source = RebuildSource { backup: location, identity, cluster_id: Some(id) };
        Ok(Some(LostCluster { name, source, description }))
    }
}

/// A cluster as its backup describes it.
pub(crate) struct LostCluster {
    pub(crate) name: NodeName,
    pub(super) source: RebuildSource,
    pub(super) description: BackupDescription,
}

/// Returns the first of `name`, `name-2`, `name-3` and so on that is free.
pub(crate) fn free_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    // The number must fit into the longest name.
    let numbered = (2..=u16::MAX).map(|number| format!("{name:.57}-{number}"));
    let free = std::iter::once(name.to_owned()).chain(numbered).find(|name| !is_taken(name));
    free.unwrap_or_else(|| name.to_owned())
}

fn first_address(member: &BackupMember) -> Option<SocketAddr> {
    member.addresses.first()?.parse().ok()
}

impl LostCluster {
    /// The most founders that its control plane had machines for.
    pub(crate) fn founders(&self) -> u8 {
        let count = self.description.members.iter().filter(|it| it.is_control_plane).count();
        [7, 5, 3].into_iter().find(|founders| usize::from(*founders) <= count).unwrap_or(1)
    }

    /// The number of its other members.
    pub(crate) fn workers(&self) -> usize {
        self.description.members.len().saturating_sub(self.founders().into())
    }

    pub(crate) fn has_kubernetes(&self) -> bool {
        !self.description.secrets_keys.is_empty()
    }

    /// Also for a file that is not valid, so that a doubt ends in encryption.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.description.node_file.contains("recoveryKeys")
    }

    /// Returns true if the names of all its members begin like this.
    pub(crate) fn has_only_names(&self, prefixes: &[&str]) -> bool {
        let mut members = self.description.members.iter();
        members.all(|member| prefixes.iter().any(|prefix| member.name.starts_with(prefix)))
    }

    /// Returns its addresses if it looks like a cluster of `cluster create`.
    pub(crate) fn local_block(&self) -> Option<AddressBlock> {
        let addresses = self.description.members.iter().filter_map(first_address);
        let block = AddressBlock::of_nodes(&addresses.map(|at| at.ip()).collect::<Vec<_>>())?;
        let has_own_peers = self.description.node_file.contains(&format!(
            "{}:{}",
            block.control_plane(1),
            muster_types::DEFAULT_PORT
        ));
        (has_own_peers && self.has_only_names(&["cp-", "worker-", "node-"])).then_some(block)
    }

    pub(super) fn control_plane_addresses(&self) -> Vec<String> {
        let control_plane = self.description.members.iter().filter(|it| it.is_control_plane);
        control_plane.filter_map(first_address).map(|address| address.to_string()).collect()
    }

    /// Makes `plan` the replacement of this cluster, with the fields of the old `node.yaml` that hold for `heirs`.
    pub(crate) fn bequeath(&self, plan: &mut NewCluster, heirs: Heirs) -> RebuildView {
        let of = &self.description;
        (plan.template.rebuild_of, plan.rebuild) =
            (self.source.cluster_id, Some(self.source.clone()));
        // Both keys return with the restore.
        plan.backup_key = None;
        plan.template.encryption_key.take_if(|_| self.has_kubernetes());
        let operator = &mut plan.template.operators[0].name;
        *operator = free_name(operator, |name| of.operator_names.iter().any(|old| old == name));
        let mut view = RebuildView {
            backup: self.source.backup.clone(),
            time: UnixMillis::from_millis(of.taken_ms).to_rfc3339(),
            muster_version: sanitize(&of.muster_version),
            kubernetes_version: non_empty(sanitize(&of.kubernetes_version)),
            operator: operator.clone(),
            left_out: Vec::new(),
            notes: Vec::new(),
        };
        if !of.problem.is_empty() {
            view.notes.push(format!("The backup has a problem: {}", sanitize(&of.problem)));
        }
        let (private, public) = muster_age::generate_key();
        if let Some(fields) = muster_config::inherit(&of.node_file, heirs, &public) {
            plan.recovery_key = fields.patch.contains(&public).then(|| Zeroizing::new(private));
            plan.changes.push(fields.patch);
            view.left_out = fields.left_out.iter().map(|line| sanitize(line)).collect();
            view.notes.extend(fields.is_for_control_plane.then(|| {
                "node.yaml is only for control-plane machines. Workers need the file of \
                 `musterctl token create --role worker --node-config FILE`."
                    .to_owned()
            }));
        } else if heirs != Heirs::OtherKind {
            view.notes.push(
                "The backup has no usable node.yaml, so the new one has no settings of the old machines. If their \
                 disks were encrypted, repeat this with --encrypt."
                    .to_owned(),
            );
        }
        view
    }

    /// Like [`Self::bequeath`] for real machines, which also inherit Kubernetes and encryption.
    pub(super) fn bequeath_to_machines(
        &self,
        plan: &mut NewCluster,
        encrypts: bool,
    ) -> RebuildView {
        let heirs = match (self.description.members.len(), plan.template.expect) {
            _ if self.local_block().is_some() => Heirs::OtherKind,
            (1, 1) => Heirs::OneMachine,
            _ => Heirs::Machines,
        };
        if self.has_kubernetes() {
            plan.template.kubernetes.get_or_insert_with(|| BUNDLED.into());
        }
        let mut view = self.bequeath(plan, heirs);
        if heirs == Heirs::OtherKind {
            let note =
                "The backup is of a local cluster, so node.yaml has no settings of its machines.";
            view.notes.push(note.to_owned());
        }
        if encrypts || self.is_encrypted() && plan.recovery_key.is_none() {
            let key = plan.recovery_key.get_or_insert_with(|| muster_age::generate_key().0.into());
            let encryption = json!({"recoveryKeys": [muster_age::public_key_of(key)]});
            plan.changes.push(json!({"machine": {"systemDiskEncryption": encryption}}).to_string());
        }
        if plan.recovery_key.is_some() {
            let note = "The disks get encrypted, and the new recovery.key unlocks them.";
            view.notes.push(note.to_owned());
        }
        view
    }
}

/// The part of a command's output that is about the backup.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RebuildView {
    backup: String,
    time: String,
    /// The oldest version that the machines may run.
    muster_version: String,
    kubernetes_version: Option<String>,
    /// The name of the new admin.
    operator: String,
    /// Fields of the old `node.yaml` that the new one lacks.
    left_out: Vec<String>,
    pub(crate) notes: Vec<String>,
}

impl RebuildView {
    pub(crate) fn lines(&self) -> String {
        let Self { backup, time, muster_version, operator, .. } = self;
        let kubernetes = self.kubernetes_version.as_ref();
        let kubernetes = kubernetes.map_or_default(|version| format!(" and Kubernetes {version}"));
        let mut lines = vec![
            format!("It waits for the backup of {time}, {backup}."),
            format!("Its machines need Muster {muster_version} or later{kubernetes}."),
            format!(
                "You are its admin {operator}. The old operators, and the key for backups, return with the restore."
            ),
        ];
        lines.extend(self.notes.iter().cloned());
        if !self.left_out.is_empty() {
            lines.push(
                "These fields of the old node.yaml may not fit the new machines, and were left out. Add those that \
                 you need, in `patches` if they are for one machine:"
                    .to_owned(),
            );
            lines.extend(self.left_out.iter().map(|field| format!("  {field}")));
        }
        lines.join("\n")
    }
}
