//! `wipe disk`.

use clap::{Args, Subcommand};
use muster_messages::operator::WipeDiskRequest;
use serde::Serialize;

use super::confirm::confirm;
use super::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::output::{Printer, Render};

const WHAT: &str = "wipe the disk";

/// Erase a disk of a node of Muster OS
#[derive(Debug, Subcommand)]
pub(crate) enum WipeCommand {
    Disk(WipeDisk),
}

/// Make a used disk empty, so that machine.disks can take it
///
/// It erases the partition table and the marks of file systems, and does not overwrite the files. The system disk
/// and a disk in use are refused.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl wipe disk sdb -n worker-1                    shows the disk, and asks\n  \
    musterctl wipe disk S4EVNX0N612345 -n worker-1 --yes   by its serial, in a script")]
pub(crate) struct WipeDisk {
    /// Name, serial or WWID of the disk, as `musterctl disks` lists it
    #[arg(value_name = "DISK")]
    disk: String,
    /// Erase it without a question
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("a disk is wiped on exactly one node; nothing was changed\ntry: the same with -n NODE")]
struct NotOneNode;

impl CommandError for NotOneNode {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct WipedDisk {
    node: String,
    disk: String,
}

impl Render for WipedDisk {
    fn text(&self) -> String {
        format!("Wiped {} of {}.\n", self.disk, self.node)
    }
}

impl WipeCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self::Disk(WipeDisk { disk, yes }) = self;
        if !api.names_one_node() {
            return Err(NotOneNode.into());
        }
        let [node] =
            <[String; 1]>::try_from(api.fix_selected_nodes(WHAT).await?).map_err(|_| NotOneNode)?;
        let mut api = api.about(&node)?;
        let mut request = WipeDiskRequest { disk, fingerprint: String::new() };
        let plan = api.wipe_disk(WHAT, request.clone()).await?;
        let mut loss = format!("this erases {} of {node}, which has {}", plan.disk, plan.content);
        if !plan.mount_points.is_empty() {
            loss = format!("{loss}; {} will start empty", plan.mount_points.join(" and "));
        }
        confirm(yes, &loss, &format!("T{}.\nErase it?", &loss[1..]))?;
        request.fingerprint = plan.fingerprint;
        api.wipe_disk(WHAT, request).await?;
        out.show(&WipedDisk { node, disk: plan.disk })?;
        Ok(())
    }
}
