//! The recovery keys of encrypted disks: `os recovery-key`, `os unlock`, and their part of a new cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_age::generate_key;
use muster_os::maintenance::client::MaintenanceSession;
use muster_os::maintenance::messages::MaintenanceAction;
use muster_pki::operator::OperatorIdentity;
use muster_types::text::sanitize;
use serde::Serialize;
use zeroize::Zeroizing;

use super::error::OsError;
use super::machine::{
    MachineAccessOptions, MachineOutcome, MaintainedMachine, open_envelope, parse_address,
};
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::context::RECOVERY_KEY;
use crate::files;
use crate::output::{Printer, Render};

/// Adds encryption to a new `node.yaml`. Returns the file of its new recovery key.
pub(crate) fn add_encryption(node_file: &mut Zeroizing<String>) -> Zeroizing<String> {
    let (private, public) = generate_key();
    let section = format!(
        "\nmachine:\n  # Muster OS encrypts its disk. If the TPM refuses, {RECOVERY_KEY} unlocks it.\n  \
         systemDiskEncryption:\n    recoveryKeys: [{public}]\n"
    );
    *node_file = node_file.replacen("\nmachine:\n", &section, 1).into();
    private.into()
}

/// Make a post-quantum recovery key for machine.systemDiskEncryption, and print its public key; `age-keygen -pq` makes the same
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl os recovery-key recovery.key")]
pub(crate) struct NewRecoveryKey {
    /// Path of the new file
    #[arg(value_name = "FILE", value_parser = parse::path)]
    file: PathBuf,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct WrittenKey {
    file: PathBuf,
    public_key: String,
}

impl Render for WrittenKey {
    fn text(&self) -> String {
        self.public_key.clone()
    }

    fn prose(&self) -> String {
        format!(
            "Wrote {}. Keep it away from the machines.\n\n\
             Next: add this to machine.systemDiskEncryption.recoveryKeys in node.yaml",
            self.file.display()
        )
    }
}

impl NewRecoveryKey {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let (private, public_key) = generate_key();
        files::create_all(&[(self.file.clone(), Zeroizing::new(private).as_bytes())])?;
        Ok(out.show(&WrittenKey { file: self.file, public_key })?)
    }
}

/// Unlock a machine whose TPM refuses: it seals its disk again, and reboots; needs no cluster and no context
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl os unlock 10.0.0.11 --recovery-key prod/recovery.key\n  \
    musterctl os unlock 10.0.0.11 --recovery-key prod/recovery.key --code --disk-of cp-1    in another machine")]
pub(crate) struct Unlock {
    /// Address of the machine, as `musterctl discover` shows it
    #[arg(value_name = "ADDRESS", value_parser = parse_address)]
    address: SocketAddr,
    /// File with the key. It stays here: only the passphrase of this one disk is sent
    #[arg(long, value_name = "FILE", value_parser = parse::path)]
    recovery_key: PathBuf,
    /// Identify the machine by the code on its console, from standard input, in place of its TPM
    #[arg(long)]
    code: bool,
    /// With --code: the node whose disk you expect in that machine
    #[arg(long, value_name = "NODE", requires = "code")]
    disk_of: Option<String>,
}

impl Unlock {
    pub(super) fn run(self, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let options = MachineAccessOptions { code: self.code, ..MachineAccessOptions::default() };
        let machine = MaintainedMachine::of(self.address, options, OperatorIdentity::generate())?;
        let (session, passphrase) =
            identify(&machine, &self.recovery_key, self.disk_of.as_deref())?;
        let outcome =
            machine.request_in(session, MaintenanceAction::Unlock { passphrase }, |_| Ok(()))?;
        Ok(out.show(&MachineOutcome { address: self.address.ip(), outcome })?)
    }
}

/// Returns the passphrase of a locked machine's disk, and the only session in which that may be sent.
pub(super) fn identify(
    machine: &MaintainedMachine,
    key_file: &Path,
    disk_of: Option<&str>,
) -> Result<(MaintenanceSession, String), CommandFailure> {
    let (session, address) = (machine.connect()?, machine.address);
    let envelope = session
        .envelope()
        .ok_or_else(|| OsError::NotLocked { address, state: sanitize(&session.machine().state) })?;
    let secret = open_envelope(envelope, key_file)?;
    // A console identifies the machine, which may still present the header of another disk.
    let is_expected = machine.has_code() && disk_of == Some(&secret.node);
    if !is_expected && !session.has_tpm_of(&secret) {
        return Err(OsError::OtherTpm { address, node: sanitize(&secret.node) }.into());
    }
    Ok((session, secret.passphrase))
}
