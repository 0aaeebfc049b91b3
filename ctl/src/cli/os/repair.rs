//! Requests to a machine in maintenance mode that take the place of a shell.

use std::net::SocketAddr;

use clap::{Args, Subcommand};
use muster_os::maintenance::messages::MaintenanceAction;
use muster_types::OperatorKey;

use super::machine::{MachineAccessOptions, MachineOutcome, MaintainedMachine, parse_address};
use crate::cli::confirm::confirm;
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::ClusterContext;
use crate::output::Printer;

#[derive(Debug, Args)]
pub(crate) struct TargetMachine {
    /// Address of the machine, as `musterctl discover` shows it
    #[arg(value_name = "ADDRESS", value_parser = parse_address)]
    address: SocketAddr,
    #[command(flatten)]
    access: MachineAccessOptions,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RepairCommand {
    /// Show the end of the journal of a machine in maintenance mode
    #[command(after_help = "Examples:\n  musterctl os logs 10.0.0.11 --previous")]
    Logs {
        #[command(flatten)]
        machine: TargetMachine,
        /// That of the boot before
        #[arg(long, short)]
        previous: bool,
    },
    /// Reboot a machine in maintenance mode; a medium starts the installed node
    #[command(after_help = "Examples:\n  musterctl os reboot 10.0.0.11")]
    Reboot(TargetMachine),
    /// Erase the state and the configuration of a machine in maintenance mode; its OS stays
    #[command(after_help = "Examples:\n  musterctl os wipe 10.0.0.11")]
    Wipe {
        #[command(flatten)]
        machine: TargetMachine,
        /// Do it without a question
        #[arg(long)]
        yes: bool,
    },
    /// Add an admin when all keys are lost: boot a medium on a majority of the control plane, one after the other
    #[command(
        after_help = "Examples:\n  musterctl os recover-admin 10.0.0.11 --code --public-key ecdsa-p256:A…"
    )]
    RecoverAdmin {
        #[command(flatten)]
        machine: TargetMachine,
        /// Public key of the new admin, the same for every machine; `musterctl operator keygen FILE` makes one
        #[arg(long, value_name = "PUBLIC")]
        public_key: OperatorKey,
        /// Name of the new admin, the same for every machine
        #[arg(long, value_name = "NAME", default_value = "recovered-admin", value_parser = parse::operator)]
        operator: String,
    },
}

impl RepairCommand {
    pub(super) fn run(
        self,
        context: &ClusterContext,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (TargetMachine { address, access }, action) = match self {
            Self::Logs { machine, previous } => (machine, MaintenanceAction::Logs { previous }),
            Self::Reboot(machine) => (machine, MaintenanceAction::Reboot),
            Self::Wipe { machine, yes } => {
                let question = format!(
                    "Erase the keys, etcd's data and the volumes of {}?",
                    machine.address.ip()
                );
                confirm(yes, "its keys and data are erased", &question)?;
                (machine, MaintenanceAction::Wipe)
            }
            Self::RecoverAdmin { machine, public_key, operator } => {
                (machine, MaintenanceAction::RecoverAdmin { key: public_key, name: operator })
            }
        };
        let is_log = matches!(action, MaintenanceAction::Logs { .. });
        let outcome =
            MaintainedMachine::new(address, access, context)?.request(action, |_| Ok(()))?;
        if is_log {
            return Ok(out.raw(format!("{outcome}\n").as_bytes())?);
        }
        Ok(out.show(&MachineOutcome { address: address.ip(), outcome })?)
    }
}
