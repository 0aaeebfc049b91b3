//! `restore`: gives a new cluster the backup of a lost one. Each step may be repeated, so the same command continues
//! after any interruption.

mod applied;
mod view;

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use muster_backup::ClusterBackup;
use muster_messages::operator::{self as wire, RebuildStage};
use muster_transport::hello::former_members;
use muster_types::error::chain;
use muster_types::text::{sanitize, short_list};
use zeroize::Zeroizing;

use self::view::{PlanView, RestoredView};
use super::backup::open::{OpenedBackup, open};
use super::config::send_upload;
use super::confirm::{ConfirmError, confirm};
use super::etcd::restore::restore_for_rebuild;
use super::etcd::restored_nodes;
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::kubeconfig::wait_until_restorable;
use super::parse;
use crate::client::ApiClient;
use crate::files::FileError;
use crate::output::{Printer, ProgressDisplay, Render as _, print_notice};

/// Least timeout of a call. The plan waits for the silent machines.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);

/// Time that the members have to be ready in Kubernetes, without `--timeout`.
const NODES_WAIT: Duration = Duration::from_mins(5);

/// Rebuild a lost cluster from its backup, on the machines of `init --from-backup`
///
/// Waits for the machines, shows a plan and asks. Kubernetes starts only once its data are back. After an interruption,
/// run the same command again. To return a running cluster to a backup, use `etcd restore`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl restore                       the backup that `init --from-backup` has read\n  \
    musterctl restore --no-start            to copy the data of volumes back first\n  \
    musterctl restore prod.backup --identity backup.key --dry-run")]
pub(crate) struct Restore {
    /// A file, the URL of an object, or `s3://BUCKET/PREFIX` for the newest backup there [default: that of `init`]
    #[arg(value_name = "BACKUP", value_parser = parse::path)]
    backup: Option<PathBuf>,
    /// The file with the backup's private key [default: that of `init`]
    #[arg(long, value_name = "KEY", value_parser = parse::path)]
    identity: Option<PathBuf>,
    /// Whether the machines follow the restored MusterConfig object [default: ask; with --yes, wait]
    #[arg(long, value_enum, value_name = "CHOICE", conflicts_with = "no_start")]
    gitops: Option<GitOpsChoice>,
    /// Restore everything, but start no Kubernetes; another `restore` starts it
    #[arg(long)]
    no_start: bool,
    /// Check the backup and the machines, show the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask: you confirm that all old machines are off
    #[arg(long, short = 'y')]
    yes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum GitOpsChoice {
    /// Follow the object at once
    Continue,
    /// Follow no object until `config resume`
    Wait,
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error(
        "the context {0} knows of no backup\n\
         try: name the backup and --identity KEY; a lost cluster needs `musterctl init --from-backup` first"
    )]
    NoBackup(String),
    #[error(
        "the old cluster still runs on {0}, whose pods could write to the same volumes\n\
         Kubernetes was not started\n\
         try: switch those machines off; if a control-plane node has survived, `musterctl recover` loses less"
    )]
    OldMachines(String),
    #[error("the cluster is rebuilt, but {0}\ntry: musterctl kubernetes status")]
    Unready(String),
}

impl CommandError for RestoreError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NoBackup(_) => ExitCode::Usage,
            Self::OldMachines(_) => ExitCode::Failed,
            Self::Unready(_) => ExitCode::NotReady,
        }
    }
}

impl Restore {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (object, identity) = self.source(api)?;
        // The new cluster has no credentials for the bucket.
        let mut opened = open((Some(&object), &identity), None, out).await?;
        Box::pin(wait_until_restorable(api, timeout)).await?;
        api.set_timeout(api.timeout().max(CALL_TIMEOUT));
        let request = request(&opened.backup);
        let plan = Box::pin(plan(api, &request)).await?;
        let view = PlanView::new(&opened, &plan);
        if self.dry_run {
            return Ok(out.show(&view)?);
        }
        let mut continues_gitops = None;
        if plan.stage() != RebuildStage::Finished {
            out.note(&view.text());
            let unseen = if out.is_table() { String::new() } else { view.text() + "\n" };
            let question = format!("{unseen}Are all machines of the old cluster off?");
            confirm(self.yes, "old machines that still run could damage volumes", &question)?;
            continues_gitops = (plan.has_gitops && !self.no_start).then(|| self.continues_gitops());
            let done = self.restore(api, (&mut opened, request), &plan, continues_gitops, timeout);
            Box::pin(done).await.inspect_err(|_| {
                print_notice("the rebuild is not finished; the same command continues it");
            })?;
        }
        let is_started = !self.no_start || plan.stage() == RebuildStage::Finished;
        let mut unready = None;
        if is_started {
            let mut display = ProgressDisplay::new();
            unready = restored_nodes::wait(api, timeout.unwrap_or(NODES_WAIT), &mut display).await;
            display.finish();
        }
        if is_started {
            // Nobody has confirmed a repeated command, and a rollout would wait for the unready nodes.
            let may_reboot = unready.is_none() && plan.stage() != RebuildStage::Finished;
            let deadline = may_reboot.then(|| timeout.unwrap_or(NODES_WAIT));
            Box::pin(super::rollout::reboot_outdated(api, deadline)).await?;
        }
        out.show_before_verdict(&RestoredView { plan: view, is_started, continues_gitops })?;
        unready.map_or(Ok(()), |what| Err(RestoreError::Unready(what).into()))
    }

    /// Returns the backup and the file of its key.
    fn source(&self, api: &ApiClient) -> Result<(PathBuf, PathBuf), RestoreError> {
        let context = api.context();
        let known = context.description.rebuild.as_ref();
        let of_init = known.map(|known| PathBuf::from(&known.backup));
        let object = self.backup.clone().or(of_init);
        let identity = self.identity.clone().or(known.map(|known| known.identity.clone()));
        object.zip(identity).ok_or_else(|| RestoreError::NoBackup(context.name.clone()))
    }

    fn continues_gitops(&self) -> bool {
        let question = "The old cluster followed its MusterConfig object, whose writers are root on every machine. \
                        Continue with that?";
        let ask = || -> Result<(), ConfirmError> { confirm(false, "", question) };
        self.gitops.map_or_else(|| !self.yes && ask().is_ok(), |it| it == GitOpsChoice::Continue)
    }

    async fn restore(
        &self,
        api: &mut ApiClient,
        (opened, request): (&mut OpenedBackup, wire::PlanRebuildRequest),
        plan: &wire::PlanRebuildReply,
        continues_gitops: Option<bool>,
        timeout: Option<Duration>,
    ) -> Result<(), CommandFailure> {
        let OpenedBackup { location, backup: ClusterBackup { parts, etcd } } = opened;
        // Also when the rebuild has begun: the node that took them may have died since.
        for upload in &mut parts.uploads {
            let mut bytes = Zeroizing::new(Vec::new());
            let read = upload.file.read_to_end(&mut bytes);
            read.map_err(|error| FileError::Read(std::env::temp_dir(), error))?;
            send_upload(api, &upload.description, &bytes).await?;
        }
        let begin = wire::BeginRebuildRequest { backup: Some(request) };
        api.begin_rebuild("restore the keys and the configuration", begin).await?;
        Box::pin(applied::wait(api, timeout.unwrap_or(NODES_WAIT))).await?;
        if plan.stage() != RebuildStage::Restored {
            Box::pin(restore_for_rebuild(api, (etcd, Path::new(location)), timeout)).await?;
        }
        if !self.no_start {
            let continues_gitops = continues_gitops == Some(true);
            let finish =
                wire::FinishRebuildRequest { sha256: etcd.digest.to_vec(), continues_gitops };
            api.finish_rebuild("start Kubernetes", finish).await?;
        }
        Ok(())
    }
}

fn request(backup: &ClusterBackup) -> wire::PlanRebuildRequest {
    wire::PlanRebuildRequest {
        description: Some(backup.parts.description.clone()),
        sha256: backup.etcd.digest.to_vec(),
        etcd_version: backup.etcd.contents.etcd_version.clone(),
    }
}

/// Refuses while an old machine answers a node or this machine: each may reach a network that the other does not.
async fn plan(
    api: &mut ApiClient,
    request: &wire::PlanRebuildRequest,
) -> Result<wire::PlanRebuildReply, CommandFailure> {
    let description = request.description.as_ref();
    let cluster_id = description.map_or_default(|it| it.cluster_id.clone());
    let only_id = Some(wire::BackupDescription { cluster_id, ..Default::default() });
    // The context may be that of another cluster, which must not get the keys.
    let without_keys = wire::PlanRebuildRequest { description: only_id, ..request.clone() };
    api.plan_rebuild("plan the rebuild", without_keys).await?;
    let members = description.map_or(&[][..], |it| &it.members);
    let (plan, seen) = tokio::join!(
        api.plan_rebuild("plan the rebuild", request.clone()),
        former_members::answering(members)
    );
    let plan = plan?;
    let mut answering = seen.unwrap_or_else(|error| {
        print_notice(&format!("only a node has looked for the old machines: {}", chain(&error)));
        Vec::new()
    });
    answering.extend(plan.answering.iter().cloned());
    answering.sort();
    answering.dedup();
    if answering.is_empty() || plan.stage() == RebuildStage::Finished {
        return Ok(plan);
    }
    Err(RestoreError::OldMachines(sanitize(&short_list(&answering))).into())
}
