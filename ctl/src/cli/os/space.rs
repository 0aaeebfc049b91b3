//! Commands for a machine in maintenance mode whose disk is full or damaged.

use std::net::SocketAddr;

use clap::{ArgGroup, Args, Subcommand};
use muster_os::maintenance::messages::MaintenanceAction;
use muster_os::repair::{Deletion, RepairAction, SpaceReport};
use muster_os::space::StateRoom;

use super::machine::{MachineAccessOptions, MachineOutcome, MaintainedMachine, parse_address};
use crate::cli::failure::CommandFailure;
use crate::context::ClusterContext;
use crate::output::{Printer, Render, format_size, print_notice, table};

#[derive(Debug, Args)]
pub(crate) struct DiskOwner {
    /// Address of the machine, as `musterctl discover` shows it
    #[arg(value_name = "ADDRESS", value_parser = parse_address)]
    address: SocketAddr,
    #[command(flatten)]
    access: MachineAccessOptions,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SpaceCommand {
    /// Show what uses the disk of a machine in maintenance mode
    #[command(after_help = "Examples:\n  musterctl os space 10.0.0.11")]
    Space {
        #[command(flatten)]
        machine: DiskOwner,
        /// The directory to look into
        #[arg(value_name = "DIRECTORY", default_value = "/var")]
        path: String,
    },
    /// Delete a directory, the logs or the images of a machine in maintenance mode
    #[command(
        group = ArgGroup::new("what").required(true),
        after_help = "Examples:\n  musterctl os free 10.0.0.11 --path /var/mnt/cache"
    )]
    Free {
        #[command(flatten)]
        machine: DiskOwner,
        /// This directory or file in /var, for good
        #[arg(long, value_name = "PATH", group = "what")]
        path: Option<String>,
        /// The logs of pods, and the older journals
        #[arg(long, group = "what")]
        logs: bool,
        /// All images and containers; the machine reboots for it
        #[arg(long, group = "what")]
        images: bool,
        /// Do it without a question
        #[arg(long)]
        yes: bool,
    },
    /// Reboot a machine in maintenance mode, and repair the file systems of its system disk
    #[command(after_help = "Examples:\n  musterctl os fsck 10.0.0.11")]
    Fsck {
        #[command(flatten)]
        machine: DiskOwner,
        /// Do it without a question
        #[arg(long)]
        yes: bool,
    },
}

impl SpaceCommand {
    pub(super) fn run(
        self,
        context: &ClusterContext,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (DiskOwner { address, access }, action, yes) = match self {
            Self::Space { machine, path } => (machine, RepairAction::Measure { path }, true),
            Self::Free { machine, path: Some(path), yes, .. } => {
                (machine, RepairAction::Delete { path }, yes)
            }
            Self::Free { machine, images: true, yes, .. } => {
                (machine, RepairAction::DeleteImages, yes)
            }
            Self::Free { machine, yes, .. } => (machine, RepairAction::DeleteLogs, yes),
            Self::Fsck { machine, yes } => (machine, RepairAction::CheckFileSystems, yes),
        };
        let machine = MaintainedMachine::new(address, access, context)?;
        if let Some(loss) = loss(&action) {
            machine.confirm(yes, &loss, |name| format!("On {name}, {loss}. Go on?"))?;
        }
        let repair = || MaintenanceAction::Repair(action.clone());
        let outcome = match action {
            RepairAction::Measure { .. } => {
                return Ok(out.show(&machine.request_json::<SpaceReport>(repair())?)?);
            }
            RepairAction::Delete { .. } | RepairAction::DeleteLogs => loop {
                let Deletion { room, is_partial } = machine.request_json(repair())?;
                if !is_partial {
                    break after_deletion(room);
                }
                print_notice(&format!("still deleting: {}", describe(room)));
            },
            RepairAction::DeleteImages | RepairAction::CheckFileSystems => {
                machine.request(repair(), |_| Ok(()))?
            }
        };
        Ok(out.show(&MachineOutcome { address: address.ip(), outcome })?)
    }
}

/// Returns what an action costs.
fn loss(action: &RepairAction) -> Option<String> {
    Some(match action {
        RepairAction::Measure { .. } => return None,
        RepairAction::Delete { path } => format!("{path} is deleted with all that is in it"),
        RepairAction::DeleteLogs => {
            "the logs of pods and the older journals are deleted".to_owned()
        }
        RepairAction::DeleteImages => {
            "the machine reboots, and all images and containers are deleted".to_owned()
        }
        RepairAction::CheckFileSystems => {
            "the machine reboots, and the repair may drop damaged files".to_owned()
        }
    })
}

fn describe(room: StateRoom) -> String {
    let StateRoom { size, free, available, inodes, free_inodes } = room;
    let [size, free, available] = [size, free, available].map(format_size);
    format!(
        "{available} of {size} free for pods, {free} for the node, {free_inodes} of {inodes} inodes"
    )
}

fn after_deletion(room: StateRoom) -> String {
    let advice = if room.is_low() {
        "; that is too little, so delete more, or reboot it with `musterctl os reboot` if a pod has the files open"
    } else {
        ""
    };
    format!("now has {}{advice}", describe(room))
}

impl Render for SpaceReport {
    fn text(&self) -> String {
        let rows = self.entries.iter();
        let rows =
            rows.map(|one| [format_size(one.bytes), one.files.to_string(), one.path.clone()]);
        let mut lines =
            vec![table(["SIZE", "FILES", "PATH"], rows), String::new(), describe(self.room)];
        if self.has_paused_pods {
            lines.push("The pods are paused until the disk has room again.".to_owned());
        }
        if self.is_partial {
            lines.push("Not all files could be counted in time; name a directory.".to_owned());
        }
        lines.join("\n")
    }
}
