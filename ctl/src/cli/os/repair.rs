//! Requests to a machine in maintenance mode that take the place of a shell.

use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use muster_backup::{ChecksumRule, EtcdBackup};
use muster_os::disk_wipe::DiskWipe;
use muster_os::maintenance::messages::{MaintenanceAction, Transfer};
use muster_types::OperatorKey;
use muster_types::error::chain;

use super::machine::{MachineAccessOptions, MachineOutcome, MaintainedMachine, parse_address};
use super::recovery::identify;
use crate::cli::failure::{CommandFailure, ExitCode, Incomplete};
use crate::cli::parse;
use crate::context::ClusterContext;
use crate::files::PendingUserFile;
use crate::output::Printer;

#[derive(Debug, Args)]
pub(crate) struct TargetMachine {
    /// Address of the machine, as `musterctl discover` shows it
    #[arg(value_name = "ADDRESS", value_parser = parse_address)]
    address: SocketAddr,
    #[command(flatten)]
    access: MachineAccessOptions,
}

impl TargetMachine {
    pub(super) fn reach(
        self,
        context: &ClusterContext,
    ) -> Result<MaintainedMachine, CommandFailure> {
        MaintainedMachine::new(self.address, self.access, context)
    }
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
    #[command(
        after_help = "Examples:\n  musterctl os wipe 10.0.0.11\n  musterctl os wipe 10.0.0.11 --disk sdb"
    )]
    Wipe {
        #[command(flatten)]
        machine: TargetMachine,
        /// Make this other disk empty instead: its name, serial or WWID
        #[arg(long, value_name = "DISK")]
        disk: Option<String>,
        /// Do it without a question
        #[arg(long)]
        yes: bool,
    },
    /// Let a node start that a recovery has fenced; read docs/guide/recovery.md first
    #[command(after_help = "Examples:\n  musterctl os unblock 10.0.0.11")]
    Unblock {
        #[command(flatten)]
        machine: TargetMachine,
        /// Do it without a question
        #[arg(long)]
        yes: bool,
    },
    /// Copy etcd's database from a control-plane node, which is stopped meanwhile; needs both an admin's key and --code
    #[command(after_help = "Examples:\n  musterctl os backup 10.0.0.11 etcd.db --code")]
    Backup {
        #[command(flatten)]
        machine: TargetMachine,
        /// Path of the new file
        #[arg(value_name = "FILE", value_parser = parse::path)]
        file: PathBuf,
        /// Its newest scheduled snapshot instead
        #[arg(long)]
        snapshot: bool,
    },
    /// Add an admin when all keys are lost: boot the medium of `os image --rescue` on a majority of the control plane, one after the other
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
        /// The node whose disk you expect, if the machine cannot prove its TPM
        #[arg(long, value_name = "NODE", requires_all = ["code", "recovery_key"])]
        disk_of: Option<String>,
    },
}

impl RepairCommand {
    pub(super) fn run(
        self,
        context: &ClusterContext,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (mut target, mut saved) = (None, None);
        let reach = |target: TargetMachine| target.reach(context);
        let (machine, action) = match self {
            Self::Unblock { machine, yes } => {
                let machine = reach(machine)?;
                machine.confirm(yes, "its data may conflict with that of other nodes", |name| {
                    format!("Start {name}, although other nodes may have gone on without it?")
                })?;
                (machine, MaintenanceAction::Unblock)
            }
            Self::Backup { machine, file, snapshot } => {
                target = Some(PendingUserFile::create(&file)?);
                saved = Some((file, snapshot));
                (reach(machine)?, MaintenanceAction::Backup { snapshot })
            }
            Self::Logs { machine, previous } => {
                (reach(machine)?, MaintenanceAction::Logs { previous })
            }
            Self::Reboot(machine) => {
                let machine = reach(machine)?;
                machine.introduce()?;
                (machine, MaintenanceAction::Reboot)
            }
            Self::Wipe { machine, disk: Some(disk), yes } => {
                return Ok(out.show(&wipe_disk(&reach(machine)?, &disk, yes)?)?);
            }
            Self::Wipe { machine, disk: None, yes } => {
                let machine = reach(machine)?;
                machine.confirm(yes, "its keys, data and snapshots are erased", |name| {
                    format!("Erase the keys, etcd's data and snapshots, and the volumes of {name}?")
                })?;
                (machine, MaintenanceAction::Wipe)
            }
            Self::RecoverAdmin { machine, public_key: key, operator: name, disk_of } => {
                let machine = reach(machine)?;
                let (session, passphrase) = match &machine.recovery_key {
                    Some(file) => identify(&machine, file, disk_of.as_deref())
                        .map(|(session, found)| (session, Some(found)))?,
                    None => (machine.open()?, None),
                };
                let action = MaintenanceAction::RecoverAdmin { key, name, passphrase };
                let outcome = machine.request_in(session, action, |_| Ok(()))?;
                return Ok(out.show(&MachineOutcome { address: machine.address.ip(), outcome })?);
            }
        };
        let is_log = matches!(action, MaintenanceAction::Logs { .. });
        let transfer =
            |from: &mut dyn Transfer| target.iter().try_for_each(|file| download(from, file));
        let outcome = machine.request(action, transfer)?;
        target.map(PendingUserFile::commit).transpose()?;
        if let Some((file, is_snapshot)) = saved {
            check_backup(&file, is_snapshot)?;
        }
        if is_log {
            return Ok(out.raw(format!("{outcome}\n").as_bytes())?);
        }
        Ok(out.show(&MachineOutcome { address: machine.address.ip(), outcome })?)
    }
}

fn wipe_disk(
    machine: &MaintainedMachine,
    disk: &str,
    yes: bool,
) -> Result<MachineOutcome, CommandFailure> {
    let request = |fingerprint| {
        let action = MaintenanceAction::WipeDisk { disk: disk.to_owned(), fingerprint };
        machine.request_json::<DiskWipe>(action)
    };
    let DiskWipe { disk, content, fingerprint, .. } = request(None)?;
    machine.confirm(yes, &format!("this erases {disk}, which has {content}"), |name| {
        format!("Erase {disk} of {name}, which has {content}?")
    })?;
    request(Some(fingerprint))?;
    Ok(MachineOutcome { address: machine.address.ip(), outcome: format!("has wiped {disk}") })
}

/// A damaged file is kept: it may be all that is left.
fn check_backup(file: &Path, is_snapshot: bool) -> Result<(), CommandFailure> {
    let opened = if is_snapshot {
        EtcdBackup::open(file, &std::env::temp_dir(), ChecksumRule::Required)
    } else {
        EtcdBackup::open_database(file)
    };
    let damage = opened.err().map(|error| {
        format!("{} is written, but cannot be restored: {}", file.display(), chain(&error))
    });
    Incomplete::check(damage.as_slice(), ExitCode::Failed)
}

fn download(from: &mut dyn Transfer, to: &PendingUserFile) -> io::Result<()> {
    let mut size = [0; 8];
    from.read_exact(&mut size)?;
    // If it is short, the reply after it is missing too.
    io::copy(&mut from.take(u64::from_be_bytes(size)), &mut to.as_file()).map(drop)
}
