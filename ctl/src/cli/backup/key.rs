//! `backup key`: sets the key that backups are sealed for.

use std::path::PathBuf;

use clap::Args;
use muster_messages::operator::SetBackupKeyRequest;
use serde::Serialize;
use zeroize::Zeroizing;

use crate::cli::confirm::confirm;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::parse;
use crate::client::ApiClient;
use crate::files;
use crate::output::{Printer, Render};

/// Seal all further backups for the key in FILE; writes a new key if FILE does not exist
///
/// Only the public part reaches the cluster. Whoever has the private part and a backup has all rights in Kubernetes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl backup key backup.key")]
pub(super) struct Key {
    /// A private key of age, or only its public key
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
    /// Do not ask before another key is replaced
    #[arg(long, short = 'y')]
    yes: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{} has no intact key of age\ntry: name a file that does not exist yet", .0.display())]
struct NoKey(PathBuf);

impl CommandError for NoKey {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl Key {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        const WHAT: &str = "set the key for backups";
        let (new_key, recipient) = match files::read(&self.file, files::MAX_KEY_FILE) {
            Err(error) if error.is_missing() => {
                let (private, public) = muster_age::generate_key();
                (Some(Zeroizing::new(private)), public)
            }
            read => {
                let text = read?;
                let public = muster_age::public_key_of(&text)
                    .or_else(|| muster_config::parse_age_key(text.trim()).ok());
                (None, public.ok_or_else(|| NoKey(self.file.clone()))?)
            }
        };
        let request = SetBackupKeyRequest { recipient, only_as_first: false, dry_run: false };
        let dry_run = SetBackupKeyRequest { dry_run: true, ..request.clone() };
        let plan = api.set_backup_key(WHAT, dry_run).await?;
        if plan.replaces_key {
            let reason = "the present key will not open further backups";
            confirm(self.yes, reason, "The cluster has another key for backups. Replace it?")?;
        }
        // It is on the disk before any backup needs it.
        if let Some(key) = &new_key {
            files::create_all(&[(self.file.clone(), key.as_bytes())])?;
        }
        let reply = api.set_backup_key(WHAT, request).await?;
        Ok(out.show(&KeyView {
            file: self.file,
            created: new_key.is_some(),
            replaced: plan.replaces_key,
            has_bucket: reply.has_bucket,
            uploads_snapshots: reply.has_snapshot_recipients,
        })?)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "fields of the output")]
struct KeyView {
    file: PathBuf,
    created: bool,
    replaced: bool,
    has_bucket: bool,
    uploads_snapshots: bool,
}

impl Render for KeyView {
    fn prose(&self) -> String {
        let first = format!("Backups are now sealed for the key in {}.", self.file.display());
        let lines = [
            (true, first.as_str()),
            (
                self.created,
                "Keep a copy of that file away from the cluster: nothing else opens them.",
            ),
            (self.replaced, "Keep the former key for as long as its backups."),
            (
                self.has_bucket,
                "Each scheduled upload is now such a backup; `musterctl backup` makes one at once.",
            ),
            (
                self.uploads_snapshots,
                "It also gets snapshots, until you remove cluster.etcd.snapshots.s3.recipients.",
            ),
        ];
        let shown = lines.into_iter().filter_map(|(is_shown, line)| is_shown.then_some(line));
        shown.collect::<Vec<_>>().join("\n")
    }
}
